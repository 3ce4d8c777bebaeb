"""Records the results of attempts, with the decision whether to retry each failed job (`retry_decision`)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from config.credentials import masked_text
from coordination import job_warnings
from coordination.causes import STOPPED_EARLY
from coordination.errors import Refused
from coordination.leader.attempts.gang_outputs import GangOutputs
from coordination.leader.attempts.hangs import Hangs
from coordination.leader.attempts.leasing import Attempts
from coordination.leader.core import LeaderCore
from coordination.leader.proposals import MOST_ENDS, TOGETHER, entry_slices
from coordination.leader.retrying.attempt_ends import rulings_of, with_rulings
from coordination.leader.term.endings import Ending
from coordination.leader.term.leases import AttemptId
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.reads.retry_facts import with_valid_details


class ResultRecorder:
    def __init__(self, leader: LeaderCore, attempts: Attempts, hangs: Hangs) -> None:
        self._leader, self._clock, self._attempts, self._hangs = leader, leader.clock, attempts, hangs
        self._gang_outputs = GangOutputs()

    async def finish(self, items: tuple[c.AttemptDone, ...]) -> list[Refused | None]:
        """Records the results of attempts. Returns None for each, or its rejection (409 for a stale attempt)."""
        self._leader.check_leads()
        check_trees(items)
        items = tuple(map(self._revised, items))
        refusals = await self._record_ends(items)
        if any(refusals) and (late := await self._resume_late(items, refusals)):
            for n, refusal in zip(late, await self._record_ends(tuple(items[n] for n in late)), strict=True):
                refusals[n] = refusal
        return refusals

    async def _resume_late(self, items: Sequence[c.AttemptDone], refusals: list[Refused | None]) -> list[int]:
        """Resumes attempts that exited while their worker was away: a returning worker may report a result before it
        sends a heartbeat. Returns the indexes of the results to record again."""
        late: list[int] = []
        by_worker: dict[str, dict[AttemptId, int]] = {}
        for n, (item, refusal) in enumerate(zip(items, refusals, strict=True)):
            if refusal is not None and refusal.status == 409:
                attempt = AttemptId(item.id, item.attempt)
                self._leader.leases.unconfirmed.get(item.worker, set()).discard(attempt)
                if item.cause in ("exit", STOPPED_EARLY) and item.started_ms:
                    by_worker.setdefault(item.worker, {})[attempt] = item.started_ms
                    late.append(n)
        for worker, attempts in by_worker.items():
            await self._attempts.resume(worker, attempts)
        return late

    def _revised(self, item: c.AttemptDone) -> c.AttemptDone:
        """A result as it is to be recorded."""
        if item.ok and not item.error and item.details is None:
            return item
        return _without_passwords(self._hangs.explained(self._gang_outputs.judged(with_valid_details(item))))

    async def _record_ends(self, items: tuple[c.AttemptDone, ...]) -> list[Refused | None]:
        items, rulings = await with_rulings(self._leader, items)
        rulings = [self._hangs.as_promised(ruling) for ruling in rulings]
        refusals: list[Refused | None] = []
        for some in entry_slices(tuple(map(self._hangs.with_details, items)), TOGETHER * MOST_ENDS):
            now = self._clock.now_ms()
            finish = partial(
                c.Finish, now, inherits=True, gang_warnings=True, late_outputs=True, projects=True, lineage=True,
                times=True, descent=True,
            )  # fmt: skip
            parts = [finish(part, rulings=rulings_of(part, rulings)) for part in entry_slices(some, MOST_ENDS)]
            for part, sent in zip(parts, await self._leader.send_together(parts), strict=True):
                results: list[Refused | None] = await self._leader.proposals.answer(sent)
                self._note_ends(part.items, results)
                refusals += results
        return refusals

    def _note_ends(self, items: Sequence[c.AttemptDone], refusals: list[Refused | None]) -> None:
        leader = self._leader
        if leader.rounds.endings:
            ended = [leader.rounds.endings.ended(Ending(item.id, item.attempt, item.worker)) for item in items]
            if any(ended):
                leader.rounds.wake()
        for item, refusal in zip(items, refusals, strict=True) if leader.leases.gangs else ():
            if item.ok and refusal is None:
                leader.leases.drop_member(item.id, item.attempt, item.worker)  # the other members of the gang continue


def _without_passwords(item: c.AttemptDone) -> c.AttemptDone:
    """An error ends with the job's output, and is repeated in events and alerts."""
    if not item.error:
        return item
    if (details := item.details) is not None:
        warnings = [job_warnings.masked(warning, masked_text) for warning in details["warnings"]]
        details = details | {"warnings": warnings, "last_line": masked_text(details.get("last_line", ""))}
        if "summary" in details:
            details["summary"] = masked_text(details["summary"])
    return item._replace(error=masked_text(item.error), details=details)


def check_trees(items: Iterable[c.Began | c.AttemptDone]) -> None:
    """Raises Refused (422) for a description of files that voters could not apply."""
    for item in items:
        try:
            if item.saved is not None:
                raise ValueError("saved: checkpoint files are stored as snapshots")
            if isinstance(item, c.AttemptDone) and item.outputs is not None:
                Outputs.unpacked(item.outputs)
                Outputs.project_in(item.outputs)
        except ValueError as error:
            raise Refused(422, f"the files of job {item.id}: {error}", field="items") from None
