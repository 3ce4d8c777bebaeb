"""The leader's reaper, which expires the attempts that `coordination.leader.term.leases` finds lost or stuck."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, fields

from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import Lease, LeaseVerdict
from p2p.loops.base import Loop
from p2p.system.tasks import cancel_all

LOOK_SECONDS, MOST_LOOKS = 5.0, 64  # limits on inspecting inactive attempts before they are expired
OVERDUE_SLACK_MS = 60_000  # how long the worker has to stop an attempt after its timeout and grace period


@dataclass(frozen=True, slots=True, kw_only=True)
class JobReaperConfig:
    """The reaper's thresholds. Raises ValueError unless every value is positive and finite."""

    stale_job_threshold_seconds: float = 1800  # claimed for this long and never started
    stuck_job_threshold_seconds: float = 3600  # in progress for this long without any activity
    max_jobs_to_reap_per_cycle: int = 10
    interval_seconds: float = 5

    def __post_init__(self) -> None:
        for field in fields(self):
            value, is_time = getattr(self, field.name), field.name.endswith("_seconds")
            is_number = isinstance(value, (int, float) if is_time else int) and not isinstance(value, bool)
            if not (is_number and 0 < value < math.inf):
                expected = "a positive, finite number of seconds" if is_time else "a positive integer"
                raise ValueError(f"{field.name} must be {expected}, not {value!r}")


class JobReaperLoop(Loop):
    """Expires attempts whose lease has lapsed, that exceeded their timeout, never started, or show no activity. Age
    alone is never a reason."""

    name = "JobReaperLoop"

    def __init__(
        self,
        dispatcher: Dispatcher,
        config: JobReaperConfig | None = None,
        record_stacks: Callable[[Lease], Awaitable[None]] | None = None,
    ) -> None:
        """`record_stacks` makes an attempt's node record where it hangs."""
        self._record_stacks = record_stacks
        self.config = config or JobReaperConfig()
        super().__init__(self.config.interval_seconds)
        self._dispatcher = dispatcher
        self._last_turn_ms: int | None = None  # monotonic
        self._alarm: asyncio.TimerHandle | None = None
        self._longest_gap_ms = int(self.config.interval_seconds * 1000) + dispatcher.leases.lease_ms // 3
        self.stats.update(jobs_reaped=0)

    async def run(self) -> None:
        """The leader received heartbeats while only the reaper was stopped, so that time does not count as a pause."""
        self._last_turn_ms = None
        await super().run()

    async def turn(self) -> None:
        if not self._dispatcher.leads:
            self._last_turn_ms = None
            return
        await self._dispatcher.attempts.note_saved_work()
        now = self._dispatcher.mono_ms()
        if self._last_turn_ms is not None and now - self._last_turn_ms >= self._longest_gap_ms:
            self._dispatcher.leases.extend_after_pause(now)
        self._last_turn_ms = now
        self._set_alarm()
        verdicts = self.verdicts()
        batch = verdicts[: self.config.max_jobs_to_reap_per_cycle]
        silent = [verdict for verdict in batch if verdict.cause == "no_sign_of_life"]
        await self._expire([verdict for verdict in batch if verdict not in silent])
        if silent:
            await self._look(silent)
            still = {(verdict.lease.job, verdict.lease.attempt) for verdict in self.verdicts()}
            await self._expire([verdict for verdict in silent if (verdict.lease.job, verdict.lease.attempt) in still])
        if len(verdicts) > len(batch):
            self.poke()  # the rest need not wait a whole interval

    async def _expire(self, verdicts: list[LeaseVerdict]) -> None:
        reaped = await self._dispatcher.attempts.expire(verdicts)
        self.stats["jobs_reaped"] += reaped
        self.stats.update(verdict.cause for verdict in verdicts)

    def _set_alarm(self) -> None:
        """Starts a turn when the next lease lapses, so that its job does not wait for the rest of an interval."""
        if self._alarm is not None:
            self._alarm.cancel()
        if (left_ms := self._dispatcher.leases.next_lapse_ms(self._dispatcher.mono_ms())) is not None:
            self._alarm = asyncio.get_running_loop().call_later(left_ms / 1000, self.poke)

    async def _look(self, silent: list[LeaseVerdict]) -> None:
        """Requests a final inspection of these attempts from their nodes, waiting at most `LOOK_SECONDS`."""
        if self._record_stacks is None:
            return
        members = [lease for verdict in silent for lease in self._dispatcher.leases.members(verdict.lease.job)]
        looks = [asyncio.ensure_future(self._record_stacks(lease)) for lease in members[:MOST_LOOKS]]
        await asyncio.wait(looks, timeout=LOOK_SECONDS)
        await cancel_all(looks)

    def verdicts(self) -> list[LeaseVerdict]:
        """The attempts to expire now, one per job, oldest first."""
        dispatcher, config = self._dispatcher, self.config
        now, now_ms = dispatcher.mono_ms(), dispatcher.steady_ms()
        found: dict[str, LeaseVerdict] = {}
        for verdict in (
            *dispatcher.leases.lapsed(now),
            *dispatcher.leases.overdue(now_ms, OVERDUE_SLACK_MS),
            *dispatcher.leases.never_started(now_ms, int(config.stale_job_threshold_seconds * 1000)),
            *dispatcher.leases.stuck(now, now_ms, int(config.stuck_job_threshold_seconds * 1000), OVERDUE_SLACK_MS),
        ):
            found.setdefault(verdict.lease.job, verdict)
        return sorted(found.values(), key=lambda verdict: (verdict.lease.claimed_ms, verdict.lease.job))
