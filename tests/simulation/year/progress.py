"""The checks that work resumes after a fault, and that an alert names the work that stays undone, with its cause.

They judge by what the machines ran and by the faults that were injected, and use none of the product's rules.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from coordination.queue import commands as c
from tests.simulation.learning.scenario import HOUR
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.fleet import BROKEN, GUIDE, Work, work_of


class Progress:
    def __init__(self, world: World, declared: list[Work]) -> None:
        self._world, self.declared = world, declared
        self._faults = Counter[Work]()  # those that last, and keep it from succeeding
        self._fault_ended_at = dict.fromkeys(declared, 0.0)
        self._completed_at = dict.fromkeys(declared, 0.0)
        self._failed_attempts = defaultdict[Work, Counter[str]](Counter)  # with the folder that is in force, by job
        self._broken_since: dict[Work, float] = {}  # when those were enough for an alert
        self._named: set[Work] = set()  # those of them that an alert has named
        self.alerts: dict[str, str] = {}  # the messages of the last leader's, by name
        self.longest_wait = dict.fromkeys(declared, 0.0)

    @contextmanager
    def hindered(self, works: Collection[Work]) -> Iterator[None]:
        self._faults.update(works)
        yield
        self._faults.subtract(works)
        self._fault_ended_at |= dict.fromkeys(works, self._world.now)

    def on_deploy(self) -> None:
        self._failed_attempts.clear()
        self._broken_since.clear()
        self._named.clear()

    def on_result(self, job: Mapping[str, Any], done: c.AttemptDone, *, is_current: bool) -> None:
        """`is_current` if the job has the folder that is in force."""
        self._world.note("completed" if done.ok else "attempt failed", done.id, *job["command"], done.error or "")
        work = work_of(job, self.declared)
        if work is not None and done.ok:
            self._completed_at[work] = self._world.now
        elif work is not None and done.error == BROKEN and is_current:
            attempts = self._failed_attempts[work]
            attempts[done.id] += 1
            if sum(count >= GUIDE.attempts for count in attempts.values()) >= work.failed_jobs:
                self._broken_since.setdefault(work, self._world.now)

    def on_entry(self, command: c.Command, *_: object) -> None:
        if isinstance(command, c.RunSchedule) and command.next_ms <= command.at_ms:
            raise Violation("due in the past", f"schedule {command.name} is due again at the time of its run")

    def on_alerts(self, alerts: dict[str, str]) -> None:
        for name in alerts.keys() - self.alerts.keys():
            self._world.note("alert", name, alerts[name])
            self._world.seen[f"alert {name.partition(':')[0]}"] += 1
        for name in self.alerts.keys() - alerts.keys():
            self._world.note("cleared", name)
        self.alerts = alerts

    def check(self) -> None:
        for work in self.declared:
            if work in self._failed_attempts:
                self._check_alert(work, self._world.now - self._broken_since.get(work, self._world.now))
            if not self._faults[work]:
                self._check_resumed(work)

    def _check_alert(self, work: Work, seconds: float) -> None:
        if any(BROKEN in message for message in self._messages_about(work)):
            self._named.add(work)
        elif work in self._named:
            raise Violation("alert vanished", f"{work} still fails")
        elif seconds > work.alert_seconds:
            raise Violation("no alert", f"{work} has failed for {seconds / HOUR:.0f} h; active: {self.alerts}")

    def _check_resumed(self, work: Work) -> None:
        calm = self._world.now - self._fault_ended_at[work]
        seconds = min(calm, self._world.now - self._completed_at[work])
        self.longest_wait[work] = max(self.longest_wait[work], seconds)
        if seconds > work.period_seconds:
            raise Violation("not resumed", f"{work} has had no fault and no result for {seconds / HOUR:.0f} h")
        if calm > work.period_seconds + HOUR and any(BROKEN in message for message in self._messages_about(work)):
            raise Violation("alert not cleared", f"{work} was fixed {calm / HOUR:.0f} h ago: {self.alerts}")

    def _messages_about(self, work: Work) -> list[str]:
        """The name of a kind is enough if all its series are affected."""
        is_whole = all(self._faults[other] for other in self.declared if other.name == work.name)
        words = [work.name] if is_whole else str(work).split()
        return [message for message in self.alerts.values() if all(word in message for word in words)]
