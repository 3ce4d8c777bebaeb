"""Handles heartbeats: renews leases, journals starts and checkpoints, and finds attempts that a worker has lost."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from coordination.causes import NOT_RECEIVED
from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import JobWarning, are_valid
from coordination.leader.attempts.leasing import Attempts
from coordination.leader.attempts.results import ResultRecorder, check_trees
from coordination.leader.core import LeaderCore
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.proposals import entry_slices
from coordination.leader.term.endings import Ending
from coordination.leader.term.leases import ActivityReport, AttemptId, Lease, SaveReport
from coordination.queue import commands as c

# A claimed job that its worker does not list counts as lost after this fraction of a lease, up to this limit.
ARRIVAL_SHARE, LONGEST_ARRIVAL_MS = 1 / 6, 30_000
DELAYED_SHARE = 2 / 3  # the same for a worker with a slow link, up to the next limit
LONGEST_DELAY_MS = 20_000  # a worker gives up a heartbeat that takes longer
KEEP_EVERY_MS = 60_000  # minimum interval between journaled checkpoints of an attempt


class Beat(NamedTuple):
    """One line of a heartbeat: the attempt is alive; `started_ms` once its process runs."""

    activity: ActivityReport
    started_ms: int | None


class LiveWarning(NamedTuple):
    """A warning about a running attempt, which its result will repeat."""

    job: str
    attempt: int
    text: str  # the message of `details`, for a leader of 0.6.0
    details: list[JobWarning] | None = None  # the warning, or none if it has ended


class HeartbeatReceiver:
    def __init__(
        self, leader: LeaderCore, attempts: Attempts, results: ResultRecorder, maintenance: NodeMaintenance
    ) -> None:
        self._leader, self._clock = leader, leader.clock
        self._attempts, self._results, self._maintenance = attempts, results, maintenance

    async def receive(
        self,
        worker: str,
        beats: list[Beat],
        *,
        first: bool,
        whole: bool = False,
        moving: Collection[AttemptId] = (),
        warnings: Collection[LiveWarning] = (),
        saves: Collection[SaveReport] = (),
        is_delayed: bool = False,
    ) -> tuple[list[AttemptId], list[AttemptId]]:
        """Renews leases and records starts. Returns the attempts that the worker must kill, as (stale, cancelled).

        `first` marks the first heartbeat after the worker started, which lists all its attempts. Any other attempt
        assigned to it is lost (see `_end_forgotten`).

        `whole` marks a later heartbeat that also lists all attempts. If an attempt was assigned a while ago, has not
        started and is not listed, the claim's response was lost, for example in a change of leader. The attempt is
        released without waiting for its lease to expire, and is stale if the response arrives after all. A heartbeat
        that `is_delayed` by a slow link may be much older than a claim that it does not list.

        `moving` are the attempts that are transferring files (`Lease.moves_files`).
        """
        leader = self._leader
        leader.check_leads()
        now = self._clock.mono_ms()
        leader.note_contact(worker)
        stale, cancelled = leader.leases.renew(worker, [beat.activity for beat in beats], now)
        if not leader.is_confirmed():  # a successor may be counting these leases down already
            raise OutcomeUnknown("a majority of the voters has not confirmed this leader lately")
        for warning in warnings:
            if lease := leader.leases.of_attempt(worker, warning.job, warning.attempt):
                lease.warning = warning.details[0] if are_valid(warning.details) and warning.details else None
        for report in saves:
            if lease := leader.leases.of_attempt(worker, report.job, report.attempt):
                lease.save_report = report
        if first or whole:
            leader.leases.note_moving(worker, moving)
            for attempt in moving:
                leader.rounds.endings.extend(Ending(*attempt, worker), now + leader.leases.lease_ms)
        began = tuple(
            c.Began(beat.activity.job, beat.activity.attempt, beat.started_ms)
            for beat in beats
            if beat.started_ms is not None and self._is_new_start(worker, beat)
        )
        resumed = await self._attempts.resume(worker, self._returning(worker, beats, stale, first=first, whole=whole))
        stale = [attempt for attempt in stale if attempt not in resumed]
        for part in entry_slices(began):
            await leader.propose(c.Begin(self._clock.now_ms(), worker, part))
            for item in part:  # only the first start in a gang produces an event
                if (member := leader.leases.of_attempt(worker, item.id, item.attempt)) and member.gang:
                    member.started_ms = leader.steady_ms()
        if first:
            await self._maintenance.is_back(worker)
            # An empty entry acts as a barrier: once it is applied, all claims from before the restart have leases.
            await leader.propose(c.Begin(self._clock.now_ms(), worker, ()))
            listed = {AttemptId(beat.activity.job, beat.activity.attempt) for beat in beats}
            leases = leader.leases.by_worker.get(worker, {})
            await self._end_forgotten(
                [lease for lease in leases.values() if AttemptId(lease.job, lease.attempt) not in listed]
            )
        elif whole:
            patience_ms = min(round(leader.leases.lease_ms * ARRIVAL_SHARE), LONGEST_ARRIVAL_MS)
            if is_delayed:
                patience_ms = max(patience_ms, min(LONGEST_DELAY_MS, round(leader.leases.lease_ms * DELAYED_SHARE)))
            lost = leader.leases.undelivered(worker, [beat.activity.job for beat in beats], now, patience_ms)
            if lost:
                await leader.release_in_progress(lost, NOT_RECEIVED)
        if first or whole:
            self.end_unlisted(worker, beats)
        return stale, cancelled

    def _is_new_start(self, worker: str, beat: Beat) -> bool:
        lease = self._leader.leases.of_attempt(worker, beat.activity.job, beat.activity.attempt)
        return lease is not None and lease.started_ms is None

    def end_unlisted(self, worker: str, beats: list[Beat]) -> None:
        """Stops waiting for the exit of any attempt that the worker's complete heartbeat does not list."""
        if self._leader.rounds.endings:
            listed = {AttemptId(beat.activity.job, beat.activity.attempt) for beat in beats}
            if self._leader.rounds.endings.end_unlisted(worker, listed):
                self._leader.rounds.wake()

    async def _end_forgotten(self, leases: list[Lease]) -> None:
        """Ends the attempts that a restarted worker does not list. Those that never started are released without
        counting. The others fail, because the worker lost its records with its disk or in a power cut."""
        reason = "its worker restarted without it"
        if unstarted := [lease.job for lease in leases if lease.started_ms is None]:
            await self._leader.release_in_progress(unstarted, reason)
        if started := tuple(
            c.AttemptDone(lease.job, lease.attempt, lease.worker, False, None, reason, None, True, 0, "runner_lost")
            for lease in leases
            if lease.started_ms is not None
        ):
            await self._results.finish(started)

    def _returning(
        self, worker: str, beats: list[Beat], stale: list[AttemptId], *, first: bool, whole: bool
    ) -> dict[AttemptId, int]:
        """The attempts that a heartbeat may resume, each with its start time (0: not started).

        A complete heartbeat also resumes lapsed claims that it does not list. They are then released, unspent, like any
        claim that never arrived. After a restart, their absence proves nothing: the worker may have lost its records.
        """
        unconfirmed = self._leader.leases.unconfirmed.pop(worker, ()) if first or whole else ()
        returning = dict.fromkeys((*stale, *(() if first else unconfirmed)), 0)
        for beat in beats if returning else ():
            attempt = AttemptId(beat.activity.job, beat.activity.attempt)
            if attempt in returning:
                returning[attempt] = beat.started_ms or 0
        return returning

    async def keep_checkpoints(self, worker: str, saved: tuple[c.Began, ...]) -> None:
        """Journals checkpoints of running attempts. Raises Refused and OutcomeUnknown."""
        check_trees(saved)
        await self._leader.propose(c.Begin(self._clock.now_ms(), worker, saved, dated=True))
        for item in saved:
            if item.checkpoint and (lease := self._leader.leases.of_attempt(worker, item.id, item.attempt)):
                lease.checkpointed_at = self._clock.mono_ms()

    async def keep_some_checkpoints(self, worker: str, saved: list[c.Began]) -> None:
        """Like `keep_checkpoints`, for a worker that sends them with every heartbeat. Journals new ones at most once a
        minute per job. Skipped checkpoints arrive again with a later heartbeat."""
        now, new = self._clock.mono_ms(), []
        for item in saved:
            lease = self._leader.leases.of_attempt(worker, item.id, item.attempt)
            if lease is None or lease.saved == item.checkpoint:
                continue
            if lease.saved is None or now - lease.saved_at >= KEEP_EVERY_MS:
                new.append((lease, item))
        if not new:
            return
        try:
            await self.keep_checkpoints(worker, tuple(item for _, item in new))
        except (Refused, OutcomeUnknown):
            return
        for lease, item in new:
            lease.saved, lease.saved_at = item.checkpoint, now
