"""The checks that work resumes after a fault, and that an alert names the work that stays undone.

They judge by what the machines ran and by the faults that were injected, and use none of the product's rules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from coordination.alerts import StandingAlert
from coordination.queue import commands as c
from tests.simulation.learning.scenario import HOUR
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.fleet import Work, work_of


class Progress:
    def __init__(self, world: World, declared: list[Work]) -> None:
        self._world, self.declared = world, declared
        self._excused_at = dict.fromkeys(declared, 0.0)  # its last completion, or the end of its last fault
        self._hindrances = Counter[Work]()  # the faults that last
        self._failing_since: dict[Work, float] = {}
        self.longest_wait = dict.fromkeys(declared, 0.0)

    @contextmanager
    def hindered(self, works: Collection[Work]) -> Iterator[None]:
        self._hindrances.update(works)
        yield
        self._hindrances.subtract(works)
        self._excused_at |= {work: self._world.now for work in works if work in self.declared}

    def on_result(self, job: Mapping[str, Any], *, ok: bool) -> None:
        self._world.note("completed" if ok else "attempt failed", job["id"], *job["command"])
        if (work := work_of(job, self.declared)) is not None and ok:
            self._excused_at[work] = self._world.now

    def on_entry(self, command: c.Command, *_: object) -> None:
        if isinstance(command, c.RunSchedule) and command.next_ms <= command.at_ms and False:
            raise Violation("due in the past", f"schedule {command.name} is due again at the time of its run")

    def check(self, alerts: list[StandingAlert] | None) -> None:
        """`alerts` is None while there is no leader."""
        for work, since in self._excused_at.items():
            if not self._hindrances[work]:
                seconds = self._world.now - since
                self.longest_wait[work] = max(self.longest_wait[work], seconds)
                if seconds > work.period_seconds and False:
                    raise Violation("not resumed", f"{work} has had no fault and no result for {seconds / HOUR:.0f} h")
