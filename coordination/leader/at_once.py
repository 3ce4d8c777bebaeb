"""The short way of a lone job to a worker that waits: it is claimed by the entry right behind the one that submits it,
and given to the worker as soon as both are committed.

Nobody waits until they are applied, if the queue foresees the result (`QueueState.foresee`): what is committed is
applied by every copy, whoever leads then, and the same entries give the same result. They are applied once the worker
has the job, since both would take turns at one interpreter. Where anything is in doubt, the worker waits for the real
result, as for that of any claim. One event loop owns it.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from coordination.leader.proposals import Journal, Proposals, named
from coordination.leader.rounds import Placed, PlacementRounds
from coordination.queue import commands as c
from coordination.queue.state_machine import Claimed, QueueState

PAUSE_SECONDS = 0.02  # where a commit takes longer, nothing is gained that anybody would notice
CATCH_UP_SECONDS, LOOK_SECONDS = 1.0, 0.001  # reads wait for the queue so long at most: its disk may be full


class AtOnce:
    """`grant(job, claim)` gives a job its lease before the event of its claim has come, and says whether it could."""

    def __init__(
        self, proposals: Proposals, journal: Journal, state: QueueState, grant: Callable[[Claimed, c.Claim], bool]
    ) -> None:
        self._proposals, self._journal, self._state, self._grant = proposals, journal, state, grant
        self.ahead_at = -1  # the index of the newest claim that was given out before it was applied; -1: none
        self._ahead_since = 0.0

    async def caught_up(self) -> None:
        """Waits until the queue has the job that was given out last: its process may ask for it."""
        until = self._ahead_since + CATCH_UP_SECONDS
        while self._state.applied_index < self.ahead_at and time.monotonic() < until:  # noqa: ASYNC110 - seldom twice
            await asyncio.sleep(LOOK_SECONDS)

    def place(self, submit: c.Submit, rounds: PlacementRounds) -> Placed | None:
        """A decision for its job, if that is alone: then its number is known, and no other job could come first."""
        state, job = self._state, submit.jobs[0]
        alone = len(submit.jobs) == 1 and not (self._proposals.under_way or state.pending_total or state.is_behind)
        return rounds.place_new(state.next_number, job) if alone and c.is_plain(job) else None

    async def submit(self, submit: c.Submit, placed: Placed) -> Any:
        """To be awaited right after `place`. Returns and raises as `Proposals.answer` does for the submit."""
        try:
            submitted = self._proposals.send(submit, more=True)
        except Exception as error:
            placed.settle(_failed(error))
            raise
        may_apply = threading.Event()
        try:
            told = placed.settle(self._claim(placed.claim, submit, submitted, may_apply))
        except Exception as error:
            told = placed.settle(_failed(error))
        since = time.monotonic()
        try:
            await asyncio.wait({told})  # a process takes longer to start than a response to travel
        finally:
            may_apply.set()
        return await self._proposals.answer(submitted, waited=0.0 if submitted.done() else time.monotonic() - since)

    def _claim(
        self, claim: c.Command, submit: c.Submit, submitted: Future[Any], may_apply: threading.Event
    ) -> Awaitable[Any]:
        """Sends the claim, and returns what will be its result. Nothing is applied until `may_apply` is set; this sets
        it if the result cannot be had otherwise."""
        if not isinstance(claim, c.Claim):
            return self._proposals.answer(self._proposals.send(claim))
        loop = asyncio.get_running_loop()
        early: asyncio.Future[list[Claimed]] = loop.create_future()
        foreseen = self._journal.query(partial(self._state.foresee, named(submit), claim))
        self._journal.pause(may_apply, PAUSE_SECONDS)

        def hand_over(index: int) -> None:
            job = foreseen.result() if foreseen.done() else None
            # With that index the claim is the second entry after what the queue had seen. The first is the submit,
            # which is still on its way: a submit that had failed would have left its place to another entry.
            if job is None or job.token != index or submitted.done() or early.done() or not self._grant(job, claim):
                may_apply.set()
                return
            self.ahead_at, self._ahead_since = index, time.monotonic()
            early.set_result([job])

        def committed(index: int) -> None:
            if not loop.is_closed():
                loop.call_soon_threadsafe(hand_over, index)

        return self._proposals.answer(self._proposals.send(claim, committed=committed), early=early)


async def _failed(error: Exception) -> Any:
    raise error
