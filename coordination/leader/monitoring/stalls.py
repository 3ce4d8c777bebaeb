"""Finds stalled attempts: those from `LeaseTable.stuck`, plus GPU jobs under a shorter threshold.

An idle GPU is expensive, and a job that hangs in a collective operation still uses CPU time. A GPU job therefore counts
as stalled after ten minutes without GPU use, output, progress or real CPU work (as defined by
`p2p.worker.gpu.accounting.CpuWork`), and other jobs after an hour. This module only reports them. The reaper gives up
attempts by its own threshold.
"""

from __future__ import annotations

from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import AttemptId, LeaseVerdict
from coordination.wording import span


class Stalls:
    """Finds stalled attempts, and caches which of the inactive ones have GPUs."""

    def __init__(self, dispatcher: Dispatcher, *, gpu_idle_seconds: float = 600.0) -> None:
        self._dispatcher, self._gpu_idle_ms = dispatcher, int(gpu_idle_seconds * 1000)
        self._has_gpus: dict[AttemptId, bool] = {}

    async def now(self, threshold_ms: int) -> list[LeaseVerdict]:
        """Longest in progress first."""
        found = {verdict.lease.job: verdict for verdict in self._dispatcher.attempts.stuck(threshold_ms)}
        if self._gpu_idle_ms < threshold_ms:
            for verdict in await self._idle(set(found)):
                found[verdict.lease.job] = verdict
        return sorted(found.values(), key=lambda verdict: (verdict.lease.claimed_ms, verdict.lease.job))

    async def _idle(self, known: set[str]) -> list[LeaseVerdict]:
        silent = [v for v in self._dispatcher.attempts.stuck(self._gpu_idle_ms) if v.cause == "no_sign_of_life"]
        claimants = {v.lease.job: AttemptId(v.lease.job, v.lease.attempt) for v in silent if v.lease.job not in known}
        has_gpus = {claimant: self._has_gpus[claimant] for claimant in claimants.values() if claimant in self._has_gpus}
        for claimant in claimants.values():
            if claimant not in has_gpus:
                has_gpus[claimant] = await self._uses_gpus(claimant.job)
        self._has_gpus = has_gpus  # the others became active or finished
        return [_in_words(v) for v in silent if has_gpus.get(AttemptId(v.lease.job, v.lease.attempt))]

    async def _uses_gpus(self, job: str) -> bool:
        record = await self._dispatcher.ask(lambda reader: reader.job(job, history=False))
        return record is not None and bool(record["requires"].get("gpus"))


def _in_words(verdict: LeaseVerdict) -> LeaseVerdict:
    quiet = (verdict.lease.renewed_at - verdict.lease.alive_at) / 1000
    reason = f"its GPUs idle below 5 %, and no output, progress or work, for {span(quiet)}"
    return verdict._replace(reason=reason, has_idle_gpus=True)
