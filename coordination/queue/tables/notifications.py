"""The tables ``watched`` and ``notifications``: the jobs that have `notify`, and the messages that are due to them.

The entry that starts or finishes a job also adds its notification, so every voter knows which are undelivered. The
leader sends them (`p2p.features.notifications`), and then journals the outcome. A notification holds all facts of its
message, because an undelivered one outlives the record of its job. Delivered and failed ones are deleted with that
record.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final, NamedTuple

from coordination.events import Event
from coordination.events import EventType as E
from coordination.jobs.records import DeliveryState
from coordination.jobs.values import notify
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.queue import commands as c
from coordination.queue.arrays import Array
from coordination.queue.specs import of_template, parsed

PENDING: Final = "pending"
SENT: Final = "sent"
FAILED: Final = "failed"
_MARK = b'"notify":['  # every spec that has the field contains this
_FINAL = {E.WORK_COMPLETED: "completed", E.WORK_FAILED: "failed", E.WORK_CANCELLED: "cancelled"}
_OF_JOB = ("worker", "reason", "error", "exit_code", "started_ms")
_JOB = f"SELECT {', '.join(_OF_JOB)} FROM jobs WHERE seq = ?"  # noqa: S608 - constants
_WATCHED = "SELECT w.id, w.seq, w.began, w.facts FROM json_each(?) e CROSS JOIN watched w ON w.id = e.value"
_WARNED = "SELECT 1 FROM notifications WHERE seq = ? AND json_extract(facts, '$.check') IS NOT NULL"
_HANG_NOTED = "SELECT 1 FROM notifications WHERE seq = ? AND json_extract(facts, '$.hang') = ?"
_COLUMNS = "at_ms, seq, n, state, facts, deliveries"


class _Watched(NamedTuple):
    seq: int
    began: int  # 1 from its first start until it finishes, so that retries do not repeat `begin`
    facts: dict[str, Any]


class NotificationTable:
    """Writes both tables on the state machine's connection."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run, self._added = run, False
        self._finished: dict[str, dict[str, Any]] = {}  # the arrays that the current entry has finished, by id
        self.refresh()

    def refresh(self) -> None:
        """Notes whether any job is watched. While none is, entries need no lookup."""
        self._in_use = self._run("SELECT 1 FROM watched LIMIT 1").fetchone() is not None

    def take_added(self) -> bool:
        """Whether a notification was added since the last call."""
        added, self._added = self._added, False
        return added

    def watch(self, first_seq: int, jobs: Iterable[c.NewJob]) -> None:
        """Registers those of these new jobs and arrays that have `notify`. Their numbers are consecutive."""
        for seq, job in enumerate(jobs, first_seq):
            if _MARK in job.spec and (spec := parsed(job.spec)).get("notify"):
                name = spec.get("name") and spec["name"].replace(PLACEHOLDER, job.array or PLACEHOLDER)
                facts = {"id": job.id, "name": name, "user": spec.get("user"), "notify": spec["notify"]}
                self._run("INSERT INTO watched (seq, id, facts) VALUES (?, ?, ?)", (seq, job.id, json.dumps(facts)))
                self._in_use = True

    def on_entry(self, events: list[Event], now_ms: int) -> None:
        """Adds the notifications for the transitions of one entry. An array begins with its first member."""
        if not self._in_use:
            return
        self._of_jobs(events, now_ms)
        arrays, self._finished = self._finished, {}
        for id, watch in self._find(arrays).items():
            self._finish(watch, arrays[id], now_ms)

    def _of_jobs(self, events: list[Event], now_ms: int) -> None:
        moves = [
            (id.partition(".")[0] if event.type is E.WORK_STARTED else id, _FINAL.get(event.type))
            for event in events
            if event.type is E.WORK_STARTED or event.type in _FINAL
            for id in event.jobs
        ]
        watched = self._find({id for id, _ in moves})
        for id, state in dict.fromkeys(moves) if watched else ():
            if (watch := watched.get(id)) is None:
                continue
            row = self._run(_JOB, (watch.seq,)).fetchone()
            facts = dict(zip(_OF_JOB, row, strict=True)) if row is not None else {"array": True}
            if state is not None:
                self._finish(watch, {**facts, "state": state}, now_ms)
            elif not watch.began:
                self._run("UPDATE watched SET began = 1 WHERE seq = ?", (watch.seq,))
                self._add(watch, notify.BEGIN, {**facts, "state": "running", "error": None}, now_ms)

    def on_array_finished(self, array: Array) -> None:
        """Notes the array for `on_entry`, because the start of its first member may be in the same entry."""
        if self._in_use:
            counts = {state: array.counts[state] for state in _FINAL.values()}
            counts["cancelled"] += array.size - array.made
            self._finished[array.id] = {"array": True, "state": array.state, "reason": array.reason, "counts": counts}

    def on_not_resumed(self, check: c.ResumeCheck, now_ms: int) -> None:
        """Adds a warning, unless the job or its array has had one."""
        for watch in self._find([check.id.partition(".")[0]]).values():
            if not self._run(_WARNED, (watch.seq,)).fetchone():
                (state,) = self._run("SELECT state FROM jobs WHERE id = ?", (check.id,)).fetchone()
                facts = {"state": state, "array": "." in check.id, "check": check}
                self._add(watch, notify.WARNING, facts, now_ms)

    def on_hang(self, command: c.NoteHang, now_ms: int) -> None:
        """Adds a warning and a notice of the restart, each once for an attempt, and only once for a whole array."""
        id, dot, _ = command.id.partition(".")
        hang = f"{0 if dot else command.attempt}:{command.is_restart:d}"
        for watch in self._find([id]).values():
            if not self._run(_HANG_NOTED, (watch.seq, hang)).fetchone():
                text = f"{command.id}: {command.text}" if dot else command.text
                self._add(
                    watch, notify.WARNING, {"state": "running", "array": bool(dot), "hang": hang, "text": text}, now_ms
                )

    def settle(self, command: c.SettleNotifications) -> None:
        for item in command.items:
            key = (item.seq, item.n)
            if item.state != PENDING and not self._run("SELECT 1 FROM watched WHERE seq = ?", key[:1]).fetchone():
                self._run("DELETE FROM notifications WHERE seq = ? AND n = ?", key)
            else:
                update = "UPDATE notifications SET state = ?, deliveries = ? WHERE seq = ? AND n = ?"
                self._run(update, (item.state, item.deliveries, *key))

    def _find(self, ids: Collection[str]) -> dict[str, _Watched]:
        rows = self._run(_WATCHED, (json.dumps(list(ids)),)).fetchall() if ids else ()
        return {id: _Watched(seq, began, json.loads(facts)) for id, seq, began, facts in rows}

    def _finish(self, watch: _Watched, facts: dict[str, Any], now_ms: int) -> None:
        self._run("UPDATE watched SET began = 0 WHERE seq = ?", (watch.seq,))
        self._add(watch, notify.final_event(facts["state"], facts["reason"]), facts, now_ms)

    def _add(self, watch: _Watched, event: str, facts: dict[str, Any], now_ms: int) -> None:
        if notify.is_wanted(event, watch.facts["notify"]):
            ((n,),) = self._run("SELECT count(*) + 1 FROM notifications WHERE seq = ?", (watch.seq,)).fetchall()
            text = json.dumps({**watch.facts, **facts, "event": event})
            row = (watch.seq, n, watch.facts["user"] or "", now_ms, PENDING, text)
            self._run("INSERT INTO notifications VALUES (?, ?, ?, ?, ?, ?, '{}')", row)
            self._added = True


class Notification(NamedTuple):
    """The `n`-th notification of job number `seq`. `deliveries` has the state and the error for each destination."""

    at_ms: int
    seq: int
    n: int
    state: DeliveryState
    facts: dict[str, Any]
    deliveries: dict[str, tuple[DeliveryState, str]]


class NotificationReads:
    """Queries of ``notifications``. `run` executes a statement."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def pending(self, after: tuple[int, int, int], limit: int) -> list[Notification]:
        """The oldest undelivered notifications after this (`at_ms`, `seq`, `n`)."""
        return self._rows("state = 'pending' AND (at_ms, seq, n) > (?, ?, ?) ORDER BY 1, 2, 3 LIMIT ?", *after, limit)

    def of_job(self, id: str, limit: int) -> list[Notification]:
        """The newest notifications of a job or array, newest first."""
        return self._rows("seq = (SELECT seq FROM watched WHERE id = ?) ORDER BY n DESC LIMIT ?", id, limit)

    def of_user(self, user: str, limit: int) -> list[Notification]:
        """The newest notifications of a user, newest first."""
        return self._rows("user = ? ORDER BY 1 DESC, 2 DESC, 3 DESC LIMIT ?", user, limit)

    def _facts(self, seq: int, stored: str) -> dict[str, Any]:
        """The stored facts, and the job's field `from` while it has a record."""
        specs = [parsed(spec) for (spec,) in self._run("SELECT spec FROM jobs WHERE seq = ?", (seq,))]
        for (template,) in self._run("SELECT template FROM arrays WHERE seq = ?", (seq,)).fetchall():
            specs.append(of_template(template))
        return {**json.loads(stored), "from": specs[0].get("from", {}) if specs else {}}

    def _rows(self, condition: str, *values: Any) -> list[Notification]:
        rows = self._run(f"SELECT {_COLUMNS} FROM notifications WHERE {condition}", values)  # noqa: S608 - constants
        return [
            Notification(
                at, seq, n, state, self._facts(seq, facts), {to: tuple(how) for to, how in json.loads(sent).items()}
            )
            for at, seq, n, state, facts, sent in rows.fetchall()
        ]
