"""Bugs that replace one of the real decisions at a time, to show that the simulator detects them."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple
from unittest.mock import patch

from coordination.leader.snapshots import site_copies
from coordination.scheduling import copies
from coordination.scheduling.copies import Completion, Gap
from p2p.cluster import sites


class Bug(NamedTuple):
    """`violation` is a pattern for the checker's message. `seed` is the first to try."""

    owner: Any
    name: str
    replacement: Any
    violation: str
    seed: int = 0


def wants_only_live_nodes(made, wanted, *, is_refused, **_):
    return Completion.WARNS if is_refused else Completion.COMPLETES


def warns_without_waiting(*args, real=copies.completion, **facts):
    decision = real(*args, **facts)
    return Completion.WARNS if decision is Completion.WAITS else decision


def waits_without_limit(*args, real=copies.completion, **facts):
    return real(*args, **facts | {"patience": float("inf")})


def knows_only_labels(zones, near, far, real=sites.sites_of):
    return real(zones, (), ())


def ignores_the_site_gap(holders, need, fleet, real=copies.gaps_of):
    return real(holders, need._replace(up_to=min(need.up_to, Gap.LASTING)), fleet)


def hides_gaps_without_a_target(holders, need, fleet, real=copies.gaps_of):
    roomy = {name: node for name, node in fleet.nodes.items() if name in holders or not node.shortage}
    return real(holders, need, copies.StorageNodes(roomy, fleet.voters))


def leaves_with_the_only_copy_at_its_site(*args, real=copies.need_of_departure):
    need = real(*args)
    return need if need is not None and need.up_to is Gap.COPIES else None


def forgets_a_site_that_is_away(before, *args, real=site_copies.next_site_copies):
    return real({job: item._replace(arrived=()) for job, item in before.items()}, *args)


def gives_the_definition_two_copies(*args, is_part_of_queue, real=copies.need_of):
    return real(*args, is_part_of_queue=False)


def keeps_copies_at_any_site(root, holders, *args, real=copies.keepers):
    return real(root, {name: node._replace(site="") for name, node in holders.items()}, *args)


def sends_only_the_newest(before, *args, real=site_copies.next_site_copies):
    return real({}, *args)


BUGS = {
    "a job wants only as many copies as there are live nodes": Bug(
        copies, "completion", wants_only_live_nodes, "silent single copy"
    ),
    "a job does not wait for absent nodes": Bug(copies, "completion", warns_without_waiting, "no wait"),
    "a job waits without limit": Bug(copies, "completion", waits_without_limit, "endless wait", 16),
    "only labels make sites": Bug(sites, "sites_of", knows_only_labels, "at one site", 3),
    "no copy follows to another site": Bug(copies, "gaps_of", ignores_the_site_gap, "at one site"),
    "a gap without a target is not reported": Bug(copies, "gaps_of", hides_gaps_without_a_target, "no alert", 35),
    "the definition gets two copies": Bug(copies, "need_of", gives_the_definition_two_copies, "not on every voter"),
    "surplus copies are chosen without sites": Bug(copies, "keepers", keeps_copies_at_any_site, "unsafe deletion", 3),
    "a node leaves with the only copy at its site": Bug(
        copies, "need_of_departure", leaves_with_the_only_copy_at_its_site, "unsafe departure", 28
    ),
    "a snapshot is dropped while its site is away": Bug(
        site_copies, "next_site_copies", forgets_a_site_that_is_away, "snapshot dropped", 137
    ),
    "each snapshot replaces the one that is crossing": Bug(
        site_copies, "next_site_copies", sends_only_the_newest, "snapshots at one site", 15
    ),
}


def planted(name: str) -> AbstractContextManager[Any]:
    """Injects the bug for the duration of the block. An empty name injects nothing."""
    return patch.object(*BUGS[name][:3]) if name else nullcontext()
