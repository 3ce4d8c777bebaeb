"""Stores and words the holds that `coordination.space.holds` chooses, and rejects the submissions of held users.

The holds are one access record, so a new leader starts no held job while it waits for the nodes to measure their space.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from coordination.errors import Refused
from coordination.jobs.lane import lane_key
from coordination.leader.core import LeaderCore
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from coordination.space.amounts import LOW_SHARE
from coordination.space.fleet_plan import JobResultTrees
from coordination.wording import plain, size_of

KIND, NAME = "space", "holds"  # of the access record
MOST_NAMED = 3


def stored(reader: QueueReader) -> dict[str, str]:
    """Why each held account gets no new jobs."""
    holds: dict[str, str] = json.loads(reader.access.body(KIND, NAME) or "{}")
    return holds


async def replace(leader: LeaderCore, holds: Mapping[str, str]) -> None:
    if holds != leader.rounds.planner.holds:
        change = c.AccessChange(KIND, NAME, json.dumps(holds) if holds else "", None)
        await leader.propose(c.ChangeAccess(leader.now_ms(), (change,)))
        leader.rounds.planner.set_holds(holds)
        leader.rounds.wake(everything=True)


def check_jobs(holds: Mapping[str, str], jobs: Iterable[c.NewJob]) -> None:
    """Raises Refused (507) if the user of one of these jobs is held."""
    for lane in {job.requires for job in jobs} if holds else ():
        if why := holds.get(lane_key(lane).user):
            raise Refused(507, f"nothing was submitted, because {why}")


def has_keep(leader: LeaderCore) -> bool:
    return any(kind.keep for kind in leader.kinds.by_name.values())


def is_reserved(leader: LeaderCore, node: str) -> bool:
    """Whether a node must get no repairs. Those for a lost node would fill the disks, and stop work with a `keep`."""
    store = leader.files.space.get(node)
    return store is not None and bool(store.capacity * LOW_SHARE - store.room) and has_keep(leader)


def in_words(account: str, results: Sequence[JobResultTrees]) -> str:
    """Names the largest results. Pinned ones are named only if there are no others."""
    unpinned = [result for result in results if not result.job.is_pinned]
    sizes, names = Counter[str](), {result.removed_as: result.name for result in results}
    for result in unpinned or results:
        sizes[result.removed_as] += _bytes(result)
    largest = dict(sizes.most_common(MOST_NAMED))
    listed = (f"{plain(names[id] or id)} ({size_of(size)})" for id, size in largest.items())
    return (
        f"the disks are nearly full, and the results of {plain(account) or 'jobs without a user'} take "
        f"{size_of(sum(map(_bytes, results)))}. The largest are {', '.join(listed)}. To free the space, download "
        f"results with p2pctl fetch JOB, or delete them: p2pctl jobs rm {'' if unpinned else '--force '}"
        f"{' '.join(largest)}"
    )


def _bytes(result: JobResultTrees) -> int:
    """Of one copy, as in ``p2pctl files usage``."""
    return sum(tree.size.bytes for tree in result.trees if tree.nodes)
