"""The leader maintains the required number of copies: which node gets one, when, and how many concurrently."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from coordination.errors import Refused
from coordination.jobs.kinds import Kinds
from coordination.leader.copies import survey_scope
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.reports import all_missing, surplus_on
from coordination.queue import commands as c
from coordination.queue.tables import changed_roots
from coordination.scheduling.copies import LOST_AFTER
from coordination.space.amounts import Space, store_space
from p2p.cluster.membership.link_report import LinkReport
from p2p.cluster.membership.member import State
from p2p.cluster.sites import sites_of
from p2p.filestore.fetching.priorities import Priority
from p2p.loops.file_copies import REPORT_SECONDS, SPREADING, URGENT, FileCopiesLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.p2p.monitoring.alerting.test_dead_nodes import Gossip

PATIENCE = 30.0
A, B, C = ("a" * 64, "b" * 64, "c" * 64)


def many(count: int) -> tuple[str, ...]:
    return tuple(f"{number:04}" * 16 for number in range(count))


class Cluster(Gossip):
    def last_seen_age(self, node: object) -> float:
        return self.gone_for

    def sites(self):
        """By the labels, or by the `site` that a test has put into the meta in place of round trips."""
        return sites_of(
            {name: member.meta.get("zone") or member.meta.get("site", "") for name, member in self.known.items()},
            (),
            (),
        )


class Replicator:
    """The replication loop of leader n1, with fake nodes that record and accept copy requests."""

    def __init__(self, leader: LeaderWithWorkers) -> None:
        self.leader, self.cluster = leader, Cluster()
        self.asked: list[tuple[str, str]] = []
        self.answers: dict[str, str] = {}  # node -> reason for rejecting copies
        self.small: set[str] = set()
        self.bundles: list[list[str]] = []
        self.settings = SimpleNamespace(copies=2, replace_after_seconds=PATIENCE)
        self.gate = asyncio.Event()
        self.gate.set()
        self.now = 0.0
        self.loop = FileCopiesLoop(self, leader.dispatcher, self.cluster, "n1", monotonic=lambda: self.now)  # type: ignore[arg-type]

    async def give(self, root: str, node: str, *, priority: Priority) -> str:
        assert priority is Priority.REPAIR
        self.asked.append((root, node))
        await self.gate.wait()
        return self.answers.get(node, "")

    async def give_bundle(self, roots, node):
        self.bundles.append(list(roots))
        return self.small.intersection(roots)

    async def ensure(self, root: str, *, priority: Priority) -> None:
        await self.give(root, "n1", priority=priority)

    def name(self, root: str, copies: int = 0) -> None:
        made = c.PutFiles(self.leader.clock.now, f"name-{root[:4]}", root, 1, 1, "model", (), copies, 0)
        self.leader.apply(made)

    def join(self, node: str, *roots: str, free_bytes: int | None = None, **meta: object) -> None:
        """Add a node that has reported these trees."""
        self.cluster.put(node, **meta)  # type: ignore[arg-type]
        report = FilesReport(node, "life", 1, roots, whole=True, free_bytes=free_bytes)
        assert self.leader.dispatcher.files.report(report)

    def absence(self, root: str) -> str:
        return str(self.leader.dispatcher.files.absence(root))

    async def survey(self) -> None:
        await self.loop.turn()
        for _ in range(10):
            await asyncio.sleep(0)

    async def turn(self) -> list[tuple[str, str]]:
        """Run the loop until it sends no more requests, and return the (root, node) pairs it requested."""
        before = len(self.asked)
        while True:
            count = len(self.asked)
            await self.survey()
            await self.survey()  # a new shortage gets a second look
            if len(self.asked) == count:
                return sorted(self.asked[before:])


@pytest.fixture
async def replicator(tmp_path: Path, monkeypatch) -> AsyncIterator[Replicator]:
    monkeypatch.setattr(survey_scope, "AUDITED", 0)  # the cycle through all trees would hide a missed change
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    made = Replicator(leader)
    yield made
    made.gate.set()
    leader.close()


async def test_files_of_a_dead_node_are_copied_after_the_delay(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2", A)
    replicator.join("n3")
    assert await replicator.turn() == []
    replicator.cluster.put("n2", State.DEAD)
    replicator.cluster.gone_for = PATIENCE - 1
    assert await replicator.turn() == [], "it may only be restarting"
    assert replicator.leader.dispatcher.files.holders(A) == {"n1"}, "but it is not a source meanwhile"
    replicator.cluster.gone_for = PATIENCE
    assert await replicator.turn() == [(A, "n3")]


@pytest.mark.parametrize(("keep", "room", "is_repaired"), [(5, 9, False), (5, 10, True), (None, 9, True)])
async def test_repairs_leave_the_last_tenth_to_kinds_with_keep(replicator: Replicator, keep, room, is_repaired) -> None:
    leader = replicator.leader.dispatcher
    leader.kinds = Kinds.parse(json.dumps({"kinds": {"games": {"command": ["true"], "keep": keep}}}))
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2")
    leader.files.space["n2"] = store_space(Space(100 - room), Space(room, 999))
    assert await replicator.turn() == ([(A, "n2")] if is_repaired else [])


async def test_small_trees_of_a_long_backlog_are_copied_in_bundles(replicator: Replicator) -> None:
    large, *small = roots = many(250)
    for root in roots:
        replicator.name(root)
    replicator.small = set(small)
    replicator.join("n1", *roots)
    replicator.join("n2")
    assert await replicator.turn() == [(large, "n2")]
    assert [len(bundle) for bundle in replicator.bundles] == [100, 100, 50]
    assert replicator.leader.dispatcher.files.count("n2") == replicator.loop.stats["copies_made"] == 250


async def test_fully_replicated_files_are_copied_to_a_new_node(replicator: Replicator) -> None:
    replicator.name(A, copies=-1)
    replicator.name(B)
    replicator.join("n1", A, B)
    replicator.join("n2", A, B)
    assert await replicator.turn() == []
    replicator.join("n3")
    assert await replicator.turn() == [(A, "n3")]


async def test_new_leader_copies_nothing_before_all_nodes_have_reported(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    for late in ("n2", "n3"):
        replicator.cluster.put(late)
    assert await replicator.turn() == []
    replicator.join("n3")
    assert await replicator.turn() == [], "n2 may have it"
    replicator.join("n2", A)
    assert await replicator.turn() == []


async def test_corrupt_copy_is_replaced_elsewhere_if_its_node_rejects_it(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2", A)
    replicator.join("n3", B)
    assert replicator.leader.dispatcher.files.report(FilesReport("n2", "life", 2, (), (A,)))
    replicator.answers["n2"] = "its disk is full"
    assert await replicator.turn() == [(A, "n2"), (A, "n3")]
    assert replicator.loop.stats == {"copies_made": 1, "copies_refused": 1}


async def test_concurrent_copies_are_limited_per_holder_and_per_target(replicator: Replicator) -> None:
    replicator.gate.clear()
    replicator.name(A, copies=-1)
    replicator.join("n1", A)
    for number in range(2, 8):
        replicator.join(f"n{number}")
    assert len(await replicator.turn()) == 2, "two per holder"
    replicator.gate.set()
    assert {node for _, node in [*replicator.asked, *await replicator.turn()]} == {
        f"n{number}" for number in range(2, 8)
    }
    roots = many(URGENT.per_target + 1)
    for root in roots:
        replicator.name(root)
    replicator.gate.clear()
    replicator.leader.dispatcher.files.report(FilesReport("n1", "life", 2, roots))
    for node in [f"n{number}" for number in range(3, 8)]:
        replicator.cluster.known.pop(node)
    assert len(await replicator.turn()) == URGENT.per_target


async def test_files_that_only_dead_nodes_had_are_lost_until_one_is_back(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1")
    replicator.join("n2", A)
    replicator.cluster.put("n2", State.DEAD)
    replicator.cluster.gone_for = PATIENCE
    assert await replicator.turn() == []
    assert replicator.absence(A) == "unavailable: only on node n2, which is away"
    replicator.cluster.gone_for = LOST_AFTER * PATIENCE
    assert await replicator.turn() == []
    assert replicator.leader.dispatcher.files.missing.keys() == {A}
    assert replicator.absence(A) == "lost with node n2"
    replicator.cluster.put("n2")
    assert await replicator.turn() == [(A, "n1")]
    await replicator.turn()
    assert not replicator.leader.dispatcher.files.missing
    assert not replicator.leader.dispatcher.files.short


async def test_backlog_is_copied_without_further_surveys_and_fewest_copies_first(
    replicator: Replicator, monkeypatch
) -> None:
    monkeypatch.setattr("p2p.filestore.copying.bulk_copies.LEAST_COPIES", 1_000)
    roots = many(100)
    for root in (*roots, C):
        replicator.name(root, copies=3)
    replicator.join("n1", *roots, C)
    replicator.join("n2", *roots)
    replicator.join("n3")
    await replicator.loop.turn()
    for _ in range(500):
        await asyncio.sleep(0)
    assert replicator.asked[0][0] == C
    assert len(replicator.asked) == 102


async def test_new_leader_copies_nothing_while_the_previous_one_restarts(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n3")
    replicator.cluster.put("n2", State.LEFT)
    replicator.cluster.gone_for = PATIENCE - 1
    assert await replicator.turn() == []
    replicator.cluster.gone_for = PATIENCE
    assert await replicator.turn() == [(A, "n3")]


async def test_leaving_node_takes_no_copy_and_its_own_do_not_count(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2", A, leaving=True)
    replicator.join("n3", leaving=True)
    replicator.join("n4", B, C)
    assert await replicator.turn() == [(A, "n4")]


async def test_copy_goes_to_the_node_with_free_space(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2", free_bytes=50 << 20)
    replicator.join("n3", B, C, free_bytes=500 << 20)
    assert await replicator.turn() == [(A, "n3")]


async def test_one_copy_goes_to_a_node_that_is_not_spot(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.name(B)
    replicator.join("n1", A, B, spot=True)
    replicator.join("n2", B, spot=True)
    replicator.join("n3", spot=True)
    replicator.join("n4", C, free_bytes=500 << 20)
    assert await replicator.turn() == [(A, "n4"), (B, "n4")]


async def test_one_copy_goes_from_pool_nodes_to_an_own_node_even_if_that_is_spot(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", spot=True)
    for node, roots in (("p1", [A]), ("p2", [A]), ("p3", [])):
        replicator.join(node, *roots, spot=True, pool="rented")
    assert await replicator.turn() == [(A, "n1")]


async def test_only_copies_beyond_the_wanted_number_are_surplus(replicator: Replicator) -> None:
    async def surplus(*, named: bool = True) -> list[str]:
        await replicator.turn()
        dispatcher = replicator.leader.dispatcher
        return [node for node in replicator.cluster.known if await surplus_on(dispatcher, node, [A], named=named)]

    replicator.name(A)
    for node in ("n1", "n2", "n3"):
        replicator.join(node, A)
    replicator.join("n4", A, spot=True)
    assert len(await surplus()) == 2 and "n4" in await surplus()
    assert await surplus(named=False) == []
    replicator.cluster.put("n1", State.DEAD)
    replicator.cluster.put("n2", leaving=True)
    assert await surplus() == []


async def test_new_leader_reports_no_loss_before_it_has_heard_from_every_node(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1")
    replicator.cluster.put("n2")
    replicator.cluster.put("n3", State.DEAD)
    replicator.cluster.gone_for = LOST_AFTER * PATIENCE
    await replicator.turn()
    replicator.now += REPORT_SECONDS
    await replicator.turn()
    assert replicator.absence(A).startswith("not located yet")
    replicator.join("n2")
    await replicator.turn()
    assert replicator.absence(A) == "lost with node n3 (presumably)"


@pytest.mark.parametrize("has_dead_node", [False, True])
async def test_new_tree_is_absent_only_when_its_report_is_overdue(replicator: Replicator, has_dead_node: bool) -> None:
    """The list of all missing trees has it earlier, because the removal of a node relies on that list."""
    replicator.join("n1")
    if has_dead_node:
        replicator.cluster.put("n2", State.DEAD)
    await replicator.turn()
    replicator.name(A)
    await replicator.turn()
    assert replicator.leader.dispatcher.files.absence(A) is None
    listed = await all_missing(replicator.leader.dispatcher)
    assert [missing.owner.root for missing in listed] == [A]
    replicator.now += REPORT_SECONDS
    await replicator.turn()
    assert replicator.absence(A).startswith("unavailable: probably on node n2" if has_dead_node else "lost")


async def test_repair_avoids_a_slow_node(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A)
    replicator.join("n2")
    replicator.join("n3")
    replicator.cluster.network.observe_report(LinkReport("n2", {}, 1_000_000, 0))
    assert await replicator.turn() == [(A, "n3")]


async def test_repair_prefers_another_zone_to_a_faster_node(replicator: Replicator) -> None:
    replicator.name(A)
    replicator.join("n1", A, zone="eu")
    replicator.join("n2", zone="eu")
    replicator.join("n3", zone="us")
    replicator.cluster.network.observe_report(LinkReport("n3", {}, 1_000_000, 0))
    assert await replicator.turn() == [(A, "n3")]


async def settled(replicator: Replicator, count: int = 0) -> None:
    """Three nodes, of which n1 and n2 have `count` needed trees."""
    for root in many(count):
        replicator.name(root)
    replicator.join("n1", *many(count))
    replicator.join("n2", *many(count))
    replicator.join("n3")
    assert await replicator.turn() == []


@pytest.mark.parametrize("count", [10, 100])
async def test_survey_examines_only_changed_trees(replicator: Replicator, count: int) -> None:
    await settled(replicator, count)
    look_at = replicator.loop._look_at = Mock(wraps=replicator.loop._look_at)
    replicator.name(A)
    for node in ("n1", "n2"):
        replicator.join(node, A, *many(count))
    assert await replicator.turn() == []
    assert look_at.call_count == 1


async def test_long_first_survey_waits_for_the_reports_of_live_nodes(replicator: Replicator, monkeypatch) -> None:
    monkeypatch.setattr("p2p.loops.file_copies.TREES_PER_TURN", 1)
    replicator.name(A)
    replicator.join("n1", A)
    replicator.cluster.put("n2")
    await replicator.turn()
    assert not replicator.leader.dispatcher.files.is_surveyed
    replicator.join("n2")
    assert await replicator.turn() == [(A, "n2")]


async def test_late_report_causes_no_repair_and_no_warning(replicator: Replicator) -> None:
    await settled(replicator)
    replicator.name(A)
    replicator.name(B)
    replicator.join("n1", A)
    await replicator.survey()
    holders = replicator.leader.dispatcher.files
    assert not holders.missing and not holders.short
    replicator.join("n1", A, B)
    replicator.join("n2", A, B)
    await replicator.turn()
    assert replicator.asked == []


@pytest.mark.parametrize("fault", ["none", "missed change", "failed survey", "too many changes"])
async def test_old_single_copy_is_repaired_when_it_becomes_needed(replicator: Replicator, monkeypatch, fault) -> None:
    await settled(replicator, 5)
    replicator.join("n1", A, *many(5))
    assert await replicator.turn() == []
    if fault == "too many changes":
        monkeypatch.setattr(changed_roots, "MOST_ROOTS", 0)
    replicator.name(A)
    dispatcher = replicator.leader.dispatcher
    if fault == "missed change":
        assert dispatcher.state.changed_roots.take() == {A}
        monkeypatch.setattr(survey_scope, "AUDITED", 2)
    elif fault == "failed survey":
        with patch.object(dispatcher, "ask", side_effect=Refused(503, "overloaded")):
            await replicator.loop.run_once()
    for _ in range(4):
        await replicator.survey()
    assert replicator.asked == [(A, "n3")]


def two_sites(replicator: Replicator, *roots: str, **far: object) -> None:
    """The nodes n1 and n2 have the trees. Only n4 is at another site."""
    for root in roots:
        replicator.name(root)
    replicator.join("n1", *roots, site="here")
    replicator.join("n2", *roots, site="here")
    replicator.join("n3", site="here")
    replicator.join("n4", site="there", **far)


async def test_copy_at_another_site_takes_the_place_of_a_near_one(replicator: Replicator) -> None:
    two_sites(replicator, *many(8))
    assert await replicator.turn() == [(root, "n4") for root in many(8)]
    dispatcher = replicator.leader.dispatcher
    near = [await surplus_on(dispatcher, node, many(8), named=True) for node in ("n1", "n2")]
    assert sorted([*near[0], *near[1]]) == list(many(8))
    assert await surplus_on(dispatcher, "n4", many(8), named=True) == set()
    assert not dispatcher.files.in_one_place


async def test_repair_does_not_wait_behind_the_copies_to_another_site(replicator: Replicator) -> None:
    replicator.gate.clear()
    two_sites(replicator, *many(10))
    assert len(await replicator.turn()) == SPREADING.per_target
    replicator.name(A)
    replicator.join("n4", A, site="there")
    assert [root for root, _ in await replicator.turn()] == [A]


async def test_survey_examines_only_a_part_of_a_long_backlog_for_another_site(replicator, monkeypatch) -> None:
    monkeypatch.setattr("p2p.loops.file_copies.MOST_SPREADING", 5)
    replicator.gate.clear()
    two_sites(replicator, *many(100))
    await replicator.turn()
    look_at = replicator.loop._look_at = Mock(wraps=replicator.loop._look_at)
    await replicator.survey()
    assert look_at.call_count <= 3 * 5
    replicator.gate.set()
    await replicator.turn()
    assert sorted(replicator.asked) == [(root, "n4") for root in many(100)]


async def test_tree_is_reported_while_the_other_site_is_full_and_copied_afterwards(replicator) -> None:
    two_sites(replicator, A, free_bytes=1 << 20)
    holders = replicator.leader.dispatcher.files
    assert (await replicator.turn(), await replicator.turn(), holders.in_one_place) == ([], [], {A})
    replicator.join("n4", site="there", free_bytes=1 << 40)
    assert (await replicator.turn(), holders.in_one_place) == ([(A, "n4")], set())


async def test_tree_that_is_no_longer_needed_is_not_reported(replicator: Replicator) -> None:
    two_sites(replicator, A, free_bytes=1 << 20)
    await replicator.turn()
    replicator.leader.dispatcher.state._run("DELETE FROM files")
    await replicator.turn()
    assert not replicator.leader.dispatcher.files.in_one_place


async def test_folder_of_the_queue_goes_to_every_voter(replicator: Replicator) -> None:
    body = json.dumps({"name": "nightly", "cron": "0 0 * * *", "job": {"working_dir": A}})
    replicator.leader.apply(c.PutSchedule(replicator.leader.clock.now, "nightly", body, "api", 1))
    replicator.cluster.voters = {"n1", "n3", "n4"}
    for node in ("n1", "n2", "n3", "n4", "n5"):
        replicator.join(node, *([A] if node <= "n2" else []))
    assert await replicator.turn() == [(A, "n3"), (A, "n4")]
    replicator.cluster.voters = {"n1", "n3", "n5"}
    assert await replicator.turn() == [(A, "n5")]
