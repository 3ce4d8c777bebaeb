"""Selects and formats recent events for a terminal.

Job events are listed separately, and an array's events share a line, so that they do not push node events off screen.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from p2p.cli.output.queue import event as event_line

JsonObject = dict[str, Any]
OF_A_MEMBER = ("job", "attempt", "worker", "exit_code", "ran_ms", "started_ms", "waited_ms")


def is_of_jobs(body: JsonObject) -> bool:
    return str(body.get("event", "")).startswith("WORK_")


def apart(events: Iterable[JsonObject], most: int) -> Iterator[str]:
    """At most `most` lines per category, newest last. Node events come last, where they stay visible."""
    found = list(events)
    for title, of_jobs in (("jobs", True), ("nodes, leaders, alerts", False)):
        rows = _once(body for body in found if is_of_jobs(body) == of_jobs)
        if rows and most:
            yield f"{title}:"
            yield from (f"  {line}" for line in rows[-most:])


def _once(events: Iterable[JsonObject]) -> list[str]:
    """One line per event. An array's events of the same type are merged at the position of the newest."""
    rows: dict[Any, tuple[int, JsonObject]] = {}
    for number, body in enumerate(events):
        array, _, index = str(body.get("job", "")).rpartition(".")
        key = (body.get("event"), array) if array and index.isdigit() else number
        times = rows.pop(key, (0, {}))[0] + 1
        rows[key] = (times, body)
    return [event_line(None, body) if times == 1 else _of_many(times, body) for times, body in rows.values()]


def _of_many(times: int, body: JsonObject) -> str:
    """Format merged events, without the fields that differ between members."""
    array = str(body["job"]).rpartition(".")[0]
    shared = {name: value for name, value in body.items() if name not in OF_A_MEMBER}
    return event_line(None, {"array": array, **shared, "event": f"{body['event']} x{times}"})
