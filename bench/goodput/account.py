"""Computes goodput, and where the rest of the time went, from the events of a `record`."""

from __future__ import annotations

import statistics
from dataclasses import dataclass
from itertools import pairwise

from bench.goodput.record import Event

PARTS = ("detection", "waiting", "our start-up", "the program's start-up", "repeated steps")


@dataclass(frozen=True, kw_only=True)
class Recovery:
    kind: str
    at: float
    seconds: float | None  # until the next step; None if there was none
    lost: dict[str, float]  # seconds by part, within the measurement
    kept_steps: int
    needed_operator: bool


class Account:
    """The figures of one job between `begin` and `end`. Later events tell what its last recovery has kept."""

    def __init__(self, events: list[Event], job: Event, begin: float, end: float) -> None:
        self._events = [event for event in events if event.get("job") == job["name"]]
        self._steps, self._end, self.elapsed = self._all("step"), end, end - begin
        self.step_seconds = self._undisturbed_step_seconds(10 * job["seconds_per_save"])
        self._first = self._done_at(begin)
        self.recoveries = [self._recovery(fault) for fault in self._all("fault") if fault["at"] < end]
        kept = min([self._done_at(end), *(step["done"] for step in self._steps if step["at"] > end)])
        self.productive = (kept - self._first) * self.step_seconds
        self.restarts = sum(start["rank"] == 0 for start in self._all("start", after=begin))

    def lost(self) -> dict[str, float]:
        """Seconds by part. The rest is slow steps, and restarts that no fault has caused."""
        parts = {part: sum(recovery.lost[part] for recovery in self.recoveries) for part in PARTS}
        return parts | {"the rest": self.elapsed - self.productive - sum(parts.values())}

    def productive_without_operator(self) -> float:
        """The job would have stayed at the first fault that needed the operator."""
        stuck = [recovery.kept_steps for recovery in self.recoveries if recovery.needed_operator]
        return max(0, stuck[0] - self._first) * self.step_seconds if stuck else self.productive

    def _undisturbed_step_seconds(self, steps_per_save: int) -> float:
        """The median over stretches of steps that have one save, and no fault or restart."""
        marks, breaks = self._steps[::steps_per_save], [*self._all("fault"), *self._all("start")]
        return float(
            statistics.median(
                (last["at"] - first["at"]) / steps_per_save
                for first, last in pairwise(marks)
                if last["at"] <= self._end and not any(first["at"] <= event["at"] <= last["at"] for event in breaks)
            )
        )

    def _recovery(self, fault: Event) -> Recovery:
        at, starts = fault["at"], self._all("start", after=fault["at"])
        step = next(iter(self._all("step", after=starts[0]["at"])), None) if starts else None
        resumed = step["at"] if step else self._end

        def before_step(kind: str) -> list[Event]:
            return [event for event in self._all(kind, after=at) if event["at"] <= resumed]

        # The last attempt is the one that worked. A gang has started when its last member has.
        started = before_step("start")[-1]["at"] if before_step("start") else resumed
        states = before_step("state")
        claims = [state for state in states if state["state"] in ("claimed", "running")]
        placed = min([started, *(claim["at"] for claim in claims if claim["attempt"] == states[-1]["attempt"])])
        detected = min([placed, *(state["at"] for state in states)])
        moments = [min(moment, self._end) for moment in (at, detected, placed, started, resumed)]
        reached = self._done_at(starts[0]["at"] if starts else self._end)
        kept = step["done"] if step else reached
        seconds = [*(last - first for first, last in pairwise(moments)), (reached - kept) * self.step_seconds]
        return Recovery(
            kind=fault["kind"],
            at=at,
            seconds=resumed - at if step else None,
            lost=dict(zip(PARTS, seconds, strict=True)),
            kept_steps=kept,
            needed_operator=bool(before_step("operator")),
        )

    def _done_at(self, moment: float) -> int:
        return next((step["done"] for step in reversed(self._steps) if step["at"] <= moment), 0)

    def _all(self, kind: str, after: float = 0) -> list[Event]:
        return [event for event in self._events if event["event"] == kind and event["at"] > after]
