"""Generates docs/reference/events.md from the event catalogue."""

from __future__ import annotations

from coordination.events import EVENTS, WARNINGS
from p2p.reference.fields import table

HEAD = """# Events

This page is generated from the code (`python -m p2p.reference`). Each event is a line in `logs/coordination.log` and a
message of `GET /events`. Alert events are also sent to webhooks and to the alert command. Names never change,
but fields may be added.

Every event has the fields `event` (its name) and `at` (unix seconds). Events in bold are logged as warnings, and the
others at the info level.
"""


def page() -> str:
    lines = [
        HEAD,
        *table(("event", "emitted when"), ([_name(type), event_doc.when] for type, event_doc in EVENTS.items())),
    ]
    for type, event_doc in EVENTS.items():
        rows = ([f"`{field}`", meaning] for field, meaning in event_doc.fields.items())
        lines += [
            f"## {type}\n",
            f"{event_doc.when[:1].upper()}{event_doc.when[1:]}.\n",
            *table(("field", "meaning"), rows),
        ]
    return "\n".join(lines).rstrip() + "\n"


def _name(type: str) -> str:
    return f"**[{type}](#{type.lower()})**" if type in WARNINGS else f"[{type}](#{type.lower()})"
