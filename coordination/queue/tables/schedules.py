"""The stored schedules, with the next due time and the last run of each.

A run names its due time and is ignored unless that time is current, so each run happens once across leaders.
`coordination.jobs.schedules` defines schedules, and `coordination.leader.auto_submit.schedules` submits their runs.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from coordination.errors import Refused
from coordination.jobs.limits import MAX_SCHEDULES
from coordination.queue import commands as c
from coordination.queue.tables.streaks import Streaks


class ScheduleTable:
    """The table ``schedules`` on the state machine's connection."""

    def __init__(
        self,
        run: Callable[..., Any],
        statements: dict[str, str],
        make_jobs: Callable[[Sequence[c.NewJob]], tuple[list[str], str | None]],
        streaks: Streaks,
    ) -> None:
        """`make_jobs` adds the jobs of one run. It returns the new ids, and the unfinished job that holds the unique
        key of a skipped one, if any."""
        self._run, self._q, self._make_jobs = run, statements, make_jobs
        self._streaks = streaks

    def put(self, command: c.PutSchedule, now_ms: int, next_seq: int) -> Refused | None:
        known = self._run("SELECT body, origin, due_ms FROM schedules WHERE name = ?", (command.name,)).fetchone()
        due_ms = command.due_ms
        if known is not None:
            body, origin, known_due_ms = known
            if origin == "file" and command.origin != "file":
                return Refused(409, f"schedule {command.name} is one of jobs.yaml; change it there", field="name")
            if known_due_ms and due_ms and _times(body) == _times(command.body):
                due_ms = known_due_ms
            if json.loads(body).get("job") != json.loads(command.body).get("job"):
                self._streaks.schedule_changed(command.name, next_seq)
        elif self._run("SELECT count(*) FROM schedules").fetchone()[0] >= MAX_SCHEDULES:
            return Refused(409, f"there are {MAX_SCHEDULES} schedules already; drop one first", field="name")
        self._run(self._q["put_schedule"], (command.name, command.body, command.origin, due_ms, now_ms))
        return None

    def drop(self, command: c.DropSchedule) -> Refused | None:
        known = self._run("SELECT origin FROM schedules WHERE name = ?", (command.name,)).fetchone()
        if known is None:
            return Refused(404, f"there is no schedule {command.name!r}", field="name")
        if known[0] == "file" and command.origin != "file":
            return Refused(409, f"schedule {command.name} is one of jobs.yaml; take it out there", field="name")
        self._run("DELETE FROM schedules WHERE name = ?", (command.name,))
        self._streaks.schedule_dropped(command.name)
        return None

    def run(self, command: c.RunSchedule, now_ms: int, next_seq: int) -> int:
        """Creates the jobs of one run, and returns their number. The first gets the number `next_seq`."""
        known = self._run("SELECT due_ms FROM schedules WHERE name = ?", (command.name,)).fetchone()
        if known is None or known[0] != command.due_ms:
            return 0  # dropped, changed, or already run by the previous leader
        if command.corrects:
            self._run("UPDATE schedules SET due_ms = ? WHERE name = ?", (command.next_ms, command.name))
            return 0
        made, holder = self._make_jobs(command.jobs)
        self._run(
            self._q["ran_schedule"],
            (
                command.next_ms,
                len(made),
                0 if made else 1,
                command.due_ms,
                made[-1] if made else None,
                command.note if holder is None else f"{holder} is unfinished, and runs may not overlap",
                command.name,
            ),
        )
        if command.is_counted:
            self._streaks.schedule_ran(command, next_seq if made else None, overlaps=holder is not None, now_ms=now_ms)
        return len(made)


def _times(body: str) -> tuple[Any, Any]:
    """The fields that determine when a schedule is due."""
    schedule = json.loads(body)
    return schedule["cron"], schedule.get("timezone")
