"""Generates alerts.md, events.md and warnings.md in docs/reference from their catalogues."""

from __future__ import annotations

from coordination import job_warnings
from coordination.alert_catalogue import CATALOGUE, SEVERITIES, SHARED, AlertType
from coordination.events import EVENTS, WARNINGS
from p2p.reference.fields import table

ALERTS_HEAD = """# Alerts

This page is generated from `coordination/alert_catalogue.py` (`python -m p2p.reference`). The thresholds of the queue's
alerts are the defaults of the `health:` [settings](settings.md). [The guide](../operating/alerts.md) explains how to
receive alerts and how to raise your own.
"""
NOTIFICATIONS = """## Notifications

A command gets these fields as variables, and as JSON on standard input. A webhook gets
`{"text": …, "metadata": {"event_type": "p2p_alert_raised", "event_payload": {…}}}`, with the fields as the payload.
"""
FIELDS = {
    "state": "`raised`, `cleared`, or `standing` for a reminder",
    "alert": "the alert's name",
    "severity": "`info`, `warning` or `critical`; it never decreases before the alert is cleared",
    "was": "the previous severity if it has increased, and otherwise empty",
    "message": "a description of the problem",
    "node": "the node that sends the notification",
    "source": "the component that detected the problem",
    "key": "identifies the alert from raising to clearing, on every node",
    "id": "identifies this notification across retries and nodes; use it to drop duplicates",
    "since": "the Unix time at which the alert was raised",
    "at": "the Unix time of this change",
}
DELIVERY = """## Delivery

- An alert is cleared once its problem has been gone for `calm_seconds`. That delay doubles each time the problem recurs
  within an hour, up to 30 minutes, so a flapping problem produces one alert.
- If a receiver is unreachable or responds with 5xx or 429, the node retries. After `give_up_seconds`, it lets other
  notifications go first, and retries every one to ten minutes. A redirect or another 4xx discards the notification.
- An alert that was raised and cleared during an outage of the receiver is not sent.
- A new leader sends the active alerts that were not delivered. It may repeat the old leader's last two seconds, and an
  undelivered clearing is lost.

`GET /status` counts notifications under `loops.AlertWatchLoop.stats`: `alerts_told` (delivered), `alerts_put_off`
(deferred), `alerts_given_up` (discarded), `alerts_dropped` (queue full) and `alert_tries_failed` (failed attempts).
"""
EVENTS_HEAD = """# Events

This page is generated from the code (`python -m p2p.reference`). Each event is a line in `logs/coordination.log` and a
message of `GET /events`. Alert events are also sent to webhooks and to the alert command. Released names never change,
but fields may be added.

Every event has the fields `event` (its name) and `at` (unix seconds). Events in bold are logged as warnings, and the
others at the info level.
"""
WARNINGS_HEAD = """# Warnings

This page is generated from `coordination/job_warnings.py` (`python -m p2p.reference`).

In a job's record (`p2pctl job --json`), each item of `warning_details` and `not_retried` has a `code`, `fields` and a
`message`. Decide by the code and the fields, because messages may be reworded. Ignore codes that you do not know. A
`rule` is one of [the retry rules](../concepts/failures.md). `not_retried` may be empty if no attempt was left.

The table names the fields of each code. A member's warning also has `rank` and `attempt` in a gang, or `node` while the
member runs, and `job` in an array. Lists have at most 20 items. Any field may be absent, as it is in the warnings
of earlier releases.
"""


def alerts_page() -> str:
    """Returns the page as Markdown."""
    alerts = table(("alert", "severity", "raised by", "meaning", "remedy"), map(_alert_row, CATALOGUE))
    fields = ([f"`P2P_ALERT_{name.upper()}`", f"`{name}`", meaning] for name, meaning in FIELDS.items())
    return "\n".join([ALERTS_HEAD, *alerts, NOTIFICATIONS, *table(("variable", "JSON", "value"), fields), DELIVERY])


def _alert_row(entry: AlertType) -> list[str]:
    severity = entry.severity
    if entry.escalates_after_seconds is not None:
        severity += f", {SEVERITIES[SEVERITIES.index(severity) + 1]} after {entry.escalates_after_seconds / 60:g} min"
    return [f"`{entry.pattern}`", severity, "leader" if entry.source in SHARED else "node", entry.meaning, entry.remedy]


def events_page() -> str:
    """Returns the page as Markdown."""
    lines = [
        EVENTS_HEAD,
        *table(("event", "emitted when"), ([_event_name(type), event_doc.when] for type, event_doc in EVENTS.items())),
    ]
    for type, event_doc in EVENTS.items():
        rows = ([f"`{field}`", meaning] for field, meaning in event_doc.fields.items())
        lines += [
            f"## {type}\n",
            f"{event_doc.when[:1].upper()}{event_doc.when[1:]}.\n",
            *table(("field", "meaning"), rows),
        ]
    return "\n".join(lines).rstrip() + "\n"


def _event_name(type: str) -> str:
    return f"**[{type}](#{type.lower()})**" if type in WARNINGS else f"[{type}](#{type.lower()})"


def warnings_page() -> str:
    """Returns the page as Markdown."""
    rows = ([f"`{kind.code}`", kind.meaning] for kind in job_warnings.CATALOGUE.values())
    return "\n".join([WARNINGS_HEAD, *table(("code", "meaning"), rows)])
