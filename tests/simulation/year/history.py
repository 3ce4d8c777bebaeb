"""Checks the fleet's history against the journal's events, and against its own bound.

The history is meant to grow during its first year, so `growth` leaves it out of the database's size.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from coordination.events import Event, EventType
from coordination.queue import commands as c
from coordination.queue.history import incidents, moments
from coordination.queue.history.intervals import TIERS
from coordination.reads.history import report
from coordination.reads.history.response import History
from coordination.reads.reader import QueueReader
from tests.simulation.world import Violation

MOST_BYTES = 4_000_000  # this fleet has 20 subjects, each with at most 880 steps of about 200 bytes on disk
_ENDS = {EventType.WORK_COMPLETED: "completed", EventType.WORK_FAILED: "failed", EventType.WORK_RETRIED: "retried"}
_MOST_ROWS = {  # of one group
    "history_steps GROUP BY subject": sum(tier.most_steps for tier in TIERS),
    "history_moments GROUP BY subject, type": max(moments.MOST.values()),
    f"history_moments WHERE type = '{moments.PUBLICATION}' GROUP BY subject": moments.MOST[moments.PUBLICATION],
    "history_incidents GROUP BY type, subject, node": incidents.MOST_OF_SUBJECT + 1,
}


def size_bytes(reader: QueueReader) -> int:
    """Of its tables and their indexes."""
    return reader.query("SELECT sum(pgsize) FROM dbstat WHERE name GLOB 'history_*'", ())[0][0]


def response(reader: QueueReader, now_ms: int, span_ms: int = TIERS[-1].span_ms) -> History:
    since_ms, width_ms = report.axis(now_ms - span_ms, now_ms)
    return report.build(reader.history.since(since_ms), since_ms, now_ms, width_ms)


class HistoryCheck:
    def __init__(self) -> None:
        self._is_recorded = False
        self._ends = Counter[tuple[float, str, str]]()  # by the start of a step of the last tier, the kind and the end

    def on_entry(self, command: c.Command, _result: Any, events: list[Event]) -> None:
        self._is_recorded |= isinstance(command, c.Observe)
        for event in (single for joined in events for single in joined.each()):
            if self._is_recorded and event.type in _ENDS:
                step = event.at_ms - event.at_ms % TIERS[-1].width_ms
                self._ends[step / 1000, event.fields["kind"], _ENDS[event.type]] += 1

    def check(self, reader: QueueReader, now_ms: int) -> None:
        history, counted, expected = response(reader, now_ms), Counter[Any](), Counter[Any]()
        for work in history["work"]:
            counted.update({(work["kind"], end): work["total"][end] for end in _ENDS.values()})
        for (step, kind, end), jobs in self._ends.items():
            expected[kind, end] += jobs if step >= history["since"] else 0
        if +counted != +expected:
            raise Violation("history", f"it lacks {dict(expected - counted)}, and invents {dict(counted - expected)}")
        for groups, most in _MOST_ROWS.items():
            if reader.query(f"SELECT count(*) FROM {groups} HAVING count(*) > ?", (most,)):
                raise Violation("growth", f"history: more than {most} rows in {groups}")
        if (size := size_bytes(reader)) > MOST_BYTES:
            raise Violation("growth", f"history: {size:,} bytes")
