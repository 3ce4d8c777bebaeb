"""Keeps the `leases` in step with the queue: grants them, gives them up, and resumes attempts whose worker returns."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import product
from typing import Any

from config import secret_names
from coordination.events import Event
from coordination.jobs.fields import DEFAULTS, SENT
from coordination.jobs.spelling import RECURRING
from coordination.jobs.values.kept_paths import KEPT
from coordination.leader.attempts import attempt_notes
from coordination.leader.core import MAX_WORKERS, LeaderCore
from coordination.leader.permissions import job_secrets
from coordination.leader.proposals import entry_slices
from coordination.leader.retrying.attempt_ends import rulings_of, with_rulings
from coordination.leader.submitting import job_credentials
from coordination.leader.term.endings import Ending
from coordination.leader.term.leases import AttemptId, Lease, LeaseVerdict
from coordination.queue import commands as c
from coordination.queue.specs import StoredSpec, parsed
from coordination.reads.reader import HeldRow, QueueReader
from coordination.scheduling.wall_time import ENDS_SLACK_MS

AWAY = "lease_lapsed"  # the attempt may continue when its worker returns; see `Attempts.resume`
_SENT_FIELDS = (  # the keys of a job's record that `Attempts.describe` returns
    *SENT, "token", "kind", "group", "requires", "gpus", "timeout_seconds", "array", "checkpoint", "checkpoints",
    "snapshot",
)  # fmt: skip


class Attempts:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader, self._clock = leader, leader.clock
        self._ended: set[AttemptId] = set()  # attempts that workers still list, but that cannot be resumed

    def end_term(self) -> None:
        self._ended.clear()

    def grant(self, claimed: Event, now: int, steady_ms: int) -> None:
        fields = claimed.fields
        workers = fields.get("workers") or [fields["worker"]]
        for job, worker in product(claimed.jobs, workers):
            self._leader.leases.grant(
                Lease(
                    job=job,
                    attempt=fields["attempt"],
                    worker=worker,
                    kind=fields["kind"],
                    timeout_ms=fields["timeout_ms"],
                    claimed_ms=steady_ms,
                    started_ms=None,
                    renewed_at=now,
                    alive_at=now,
                    gang=len(workers) > 1,
                    is_held=True,
                )
            )

    def restore(self, row: HeldRow) -> None:
        """Grants a full lease from now to an attempt that began before this term, or that was given up."""
        leader = self._leader
        known = leader.leases.by_job.get(row.job)
        if known is not None and not (row.gang and known.gang and known.attempt == row.attempt):
            return  # an event that arrived in the meantime is newer
        now, job = self._clock.mono_ms(), parsed(row.spec)
        grace_ms = grace_ms_of(job)
        ran_ms = leader.steady_ms() - row.started_ms if row.started_ms is not None else 0
        lease = Lease(
            job=row.job,
            attempt=row.attempt,
            worker=row.worker,
            kind=row.kind,
            timeout_ms=row.timeout_ms,
            claimed_ms=row.claimed_ms,
            started_ms=row.started_ms,
            renewed_at=now,
            alive_at=now,
            gang=bool(row.gang),
            grace_ms=grace_ms,
            grace_until_ms=self._clock.now_ms() + leader.leases.lease_ms,
            began_at=now - max(ran_ms, 0) if row.started_ms is not None else None,
            seq=row.seq,
        )
        lease.apply_spec(job)
        leader.leases.grant(lease)
        leader.rounds.restore(row, leader.steady_ms(), grace_ms, job.get("user") or "")

    def give_up(self, job: str, *, tell: bool, is_cancelled: bool = False) -> None:
        """Drops an attempt that the queue considers finished. With `tell`, its workers must still stop it, and the
        job's next attempt waits until they have, their grace period expires, or they are gone.

        A process runs for a moment before its start is reported. An attempt that a user has cancelled or released is
        therefore awaited even without that report, because it may have saved files."""
        leader = self._leader
        now = self._clock.mono_ms()
        for lease in leader.leases.members(job) if tell else ():
            asked = lease.preempted_at if lease.preempt_reason is not None else now
            until = asked + lease.grace_ms + ENDS_SLACK_MS
            if (
                lease.seq
                and (lease.started_ms is not None or is_cancelled or lease.is_released_by_user)
                and now < until
                and now - lease.renewed_at < leader.leases.lease_ms
            ):
                leader.rounds.endings.add(lease.seq, Ending(job, lease.attempt, lease.worker), until)
        leader.leases.drop(job, tell=tell)

    async def expire(self, verdicts: list[LeaseVerdict]) -> int:
        """Gives up attempts. Each is a failure, and its job is retried or fails. See `commands.Expire` for
        attempts without a reported start."""
        leader = self._leader
        items = tuple(map(_lapse, verdicts))
        for item in items:
            if item.may_return and item.may_have_started:
                leader.leases.unconfirmed.setdefault(item.worker, set()).add(AttemptId(item.id, item.attempt))
        notes = attempt_notes.of_verdicts(leader, verdicts)
        _, rulings = await with_rulings(leader, list(map(_as_result, verdicts)), are_lapses=True)
        n = 0
        for part in entry_slices(items):
            n += await leader.propose(c.Expire(self._clock.now_ms(), part, rulings_of(part, rulings)))
        for verdict in verdicts:
            # Drop the lease regardless of the result. An attempt that had already finished produces no event, and would
            # otherwise expire repeatedly.
            known = leader.leases.by_job.get(verdict.lease.job)
            if known is not None and known.attempt == verdict.lease.attempt:
                leader.leases.drop(verdict.lease.job, tell=verdict.cause != AWAY or known.started_ms is None)
        await attempt_notes.keep(leader, notes)
        return n

    async def note_saved_work(self) -> None:
        """Updates `Lease.safe_ms` of the attempts whose lease is about to lapse. A snapshot is safe only if a node
        other than the silent one has it."""
        leader = self._leader
        if not (silent := leader.leases.silent(self._clock.mono_ms())):
            return
        jobs = await leader.ask(lambda reader: reader.standings({lease.job for lease in silent}))
        for lease in silent:
            job = jobs.get(lease.job)
            saved = job.new_work if job is not None and job.attempt == lease.attempt else None
            is_held = saved is not None and all(leader.files.holders(root) - {lease.worker} for root in saved.roots)
            lease.safe_ms = saved.after_ms if saved is not None and is_held else 0

    def stuck(self, threshold_ms: int) -> list[LeaseVerdict]:
        """See `LeaseTable.stuck`."""
        return self._leader.leases.stuck(self._clock.mono_ms(), self._leader.steady_ms(), threshold_ms)

    async def resume(self, worker: str, attempts: Mapping[AttemptId, int]) -> set[AttemptId]:
        """Resumes attempts that were given up while their worker was silent, unless a new attempt has started.
        `attempts` maps each to its start time (0 if not started). Returns those that were resumed."""
        leader = self._leader
        if not attempts:
            return set()
        returning = tuple(
            c.Began(attempt.job, attempt.attempt, started_ms)
            for attempt, started_ms in attempts.items()
            if attempt.job not in leader.leases.by_job and attempt not in self._ended
        )
        jobs: set[str] = set()
        for part in entry_slices(returning):
            jobs.update(await leader.propose(c.Begin(self._clock.now_ms(), worker, part, back=True, claims=True)))
        if len(self._ended) > MAX_WORKERS:
            self._ended.clear()
        self._ended.update(AttemptId(item.id, item.attempt) for item in returning if item.id not in jobs)
        rows = [row for row in await leader.ask(lambda reader: reader.held()) if row.job in jobs] if jobs else []
        for row in rows:
            self.restore(row)
        return {AttemptId(row.job, row.attempt) for row in rows}

    async def describe(self, keys: list[tuple[str, int]]) -> dict[tuple[str, int], dict[str, Any]]:
        """The claim responses of attempts, for a worker that adopts or cancels them. Superseded ones are omitted."""
        self._leader.check_leads()

        def read(reader: QueueReader) -> list[tuple[Mapping[str, Any] | None, str]]:
            return [(reader.job(job, history=False), reader.stop_signal(job, attempt)) for job, attempt in keys]

        found = {}
        for key, (record, signal) in zip(keys, await self._leader.ask(read), strict=True):
            if record is not None and record["attempt"] == key[1]:
                found[key] = {name: record[name] for name in _SENT_FIELDS} | {"id": key[0], "attempt": key[1]}
                found[key]["members"] = record.get("members", [])
                if RECURRING in record:
                    found[key][RECURRING] = True
                if KEPT in record:
                    found[key][KEPT] = record[KEPT]
                if signal:
                    found[key]["stop_signal"] = signal
                if (exempt := record.get("unconfined_on")) is not None:  # as it was claimed, whatever has changed since
                    found[key] |= {"confined": bool(record.get("members")) or not exempt, "unconfined_on": exempt}
                    found[key]["confined_because"] = record.get("confined_because")
        return found

    async def secrets_of(self, job: str, attempt: int, worker: str) -> job_secrets.SecretValues:
        """See `job_secrets.for_worker`."""
        self._leader.check_leads()
        record = await self._leader.ask(lambda reader: reader.job(job, history=False))
        found = await job_secrets.for_worker(self._leader.secrets(), record, attempt, worker)
        if record is None or secret_names.CREDENTIALS_VARIABLE not in record["secrets"]:
            return found
        return replace(found, credentials=await job_credentials.unsealed(self._leader, job))


def _lapse(verdict: LeaseVerdict) -> c.Lapse:
    lease, away = verdict.lease, verdict.cause == AWAY
    return c.Lapse(
        lease.job,
        lease.attempt,
        verdict.cause,
        lease.worker,
        may_return=away and not lease.gang,
        may_have_started=away and lease.started_ms is None,
    )


def _as_result(verdict: LeaseVerdict) -> c.AttemptDone:
    lease = verdict.lease
    return c.AttemptDone(lease.job, lease.attempt, lease.worker, False, None, None, None, True, 0, verdict.cause)


def grace_ms_of(job: StoredSpec) -> int:
    """A job's grace period in milliseconds."""
    return round(float(job.get("grace_seconds", DEFAULTS["grace_seconds"])) * 1000)
