"""Deletes fetched results when nodes need the space, and holds the largest users' jobs if that is not enough.

Each node reports its space (`p2p.filestore.freeing.cleaner`). `coordination.space.fleet_plan` chooses the results, and
`coordination.space.holds` the users.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import TypeVar

from coordination.leader.core import LeaderCore
from coordination.leader.proposals import entry_slices
from coordination.leader.space import space_holds, space_survey
from coordination.leader.space.retention import HOUR_MS, PAGE
from coordination.queue import commands as c
from coordination.queue.versions.keeping import Trimmed
from coordination.space import fleet_plan, holds
from coordination.space.amounts import StoreSpace
from coordination.space.fleet_plan import Deletion, JobResultTrees

T = TypeVar("T")
REPORT_SECONDS = 660.0  # every node has measured its space twice within this time
# After a run that has read many jobs, so that the runs take a fixed share of the time.
PAUSE_MS_PER_JOB, URGENT_PAUSE_MS_PER_JOB = 20, 2
DELETED_AT_ONCE = 200


class FileExpiry:
    """`copies` is the number of nodes that keep each output."""

    def __init__(self, dispatcher: LeaderCore, copies: int) -> None:
        self._dispatcher, self._copies = dispatcher, copies
        self._jobs_read = 0  # by the last run

    @property
    def is_urgent(self) -> bool:
        """Whether a hold may have to start or end."""
        leader = self._dispatcher
        return bool(leader.rounds.planner.holds) or any(store.lacking for store in leader.files.space.values())

    def pause_seconds(self) -> float:
        """How long the next run has to wait."""
        return min(self._jobs_read * (URGENT_PAUSE_MS_PER_JOB if self.is_urgent else PAUSE_MS_PER_JOB), HOUR_MS) // 1000

    def knows_space(self, alive: Collection[str]) -> bool:
        """Whether the nodes have reported their space to this leader. It does not wait long for a silent one."""
        leader = self._dispatcher
        return leader.files.space.keys() >= set(alive) or leader.led_for_seconds() >= REPORT_SECONDS

    async def run(self, alive: Collection[str]) -> str | None:
        """Returns the message of the alert ``space_running_out``, if it is due."""
        leader = self._dispatcher
        is_filling = fleet_plan.is_worth_planning(space_survey.stores(leader, alive).values())
        results = await space_survey.results(leader) if is_filling else []
        needs_names = is_filling or fleet_plan.are_many(await leader.ask(lambda reader: reader.growth.version_count()))
        named = await space_survey.named(leader) if needs_names else []
        self._jobs_read = len(results) + len(named)
        # They are read again, because the survey takes a while. A node that has not reported counts as having room.
        stores = dict.fromkeys(alive, StoreSpace()) | space_survey.stores(leader, alive)
        work = partial(fleet_plan.plan, stores, results, named, copies=self._copies, now_ms=leader.now_ms())
        plan = await self._compute(work)
        await self._delete(plan.delete)
        if self.knows_space(alive) and (reported := space_survey.stores(leader, alive)):
            work_on_holds = partial(
                _holds, list(reported.values()), results, self._copies, space_holds.has_keep(leader)
            )
            held = await self._compute(work_on_holds)
            await space_holds.replace(leader, held)
        return space_survey.shortage_in_words(plan, leader.rounds.planner.holds)

    async def _compute(self, work: Callable[[], T]) -> T:
        """A plan for many jobs would block the event loop."""
        return work() if self._jobs_read <= PAGE else await asyncio.to_thread(work)

    async def _delete(self, deletions: Sequence[Deletion]) -> None:
        leader, space = self._dispatcher, self._dispatcher.files.space
        its_nodes = attrgetter("nodes")
        for nodes, group in groupby(sorted(deletions, key=its_nodes), its_nodes):
            by_job = {deletion.job: deletion for deletion in group}
            for ids in entry_slices(tuple(by_job), DELETED_AT_ONCE):
                consumers = tuple(sorted({seq for id in ids for seq in by_job[id].consumers}))
                reason = f"space was needed on {', '.join(nodes)}"
                deleted = await leader.propose(c.DeleteFiles(leader.now_ms(), ids, reason, consumers=consumers))
                for hook in leader.hooks.trimmed:  # a node would keep a tree for an hour after its last use
                    hook(Trimmed(0, {}, deleted.roots))
                for id in deleted.ids:  # the others were pinned or retried meanwhile
                    for node in by_job[id].freed.keys() & space.keys():  # until the node measures again
                        space[node] = space[node].after_freeing(by_job[id].freed[node])


def _holds(stores: list[StoreSpace], results: list[JobResultTrees], copies: int, has_keep: bool) -> dict[str, str]:
    chosen = holds.choose(stores, results, copies=copies, has_keep=has_keep)
    return {account: space_holds.in_words(account, its_results) for account, its_results in chosen.items()}
