"""Generates docs/reference/alerts.md from the alert catalogue."""

from __future__ import annotations

from collections.abc import Iterable

from coordination.alert_catalogue import CATALOGUE, SEVERITIES, SHARED, AlertType
from p2p.monitoring.drift import scopes
from p2p.reference.fields import table

HEAD = """# Alerts

This page is generated from `coordination/alert_catalogue.py` (`python -m p2p.reference`). The thresholds of the queue's
alerts are the defaults of the `health:` [settings](settings.md). [The guide](../operating/alerts.md) explains how to
receive alerts and how to raise your own.
"""
COMPARED = """
## Cluster-wide settings

The leader's value of these settings applies to the whole cluster, so `voters_differ` compares them. Other settings,
proxies and cloud logins may differ between nodes.

An alert about a setting or a jobs.yaml appears within two `health.interval_seconds`, also in `GET /status` of any node.
`p2pctl cluster doctor` and `GET /config_drift` list every difference with its remedy. They also mention unused files
that were not edited, which raise no alert.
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


def page() -> str:
    alerts = table(("alert", "severity", "raised by", "meaning", "remedy"), map(_row, CATALOGUE))
    fields = ([f"`P2P_ALERT_{name.upper()}`", f"`{name}`", meaning] for name, meaning in FIELDS.items())
    return "\n".join(
        [HEAD, *alerts, _compared_settings(), NOTIFICATIONS, *table(("variable", "JSON", "value"), fields), DELIVERY]
    )


def _compared_settings() -> str:
    def listed(names: Iterable[str]) -> str:
        return ", ".join(f"`{name}`" for name in sorted(names))

    rows = [
        ("with their values", listed(scopes.LEADER_SETTINGS - scopes.SECRET_SETTINGS)),
        ("without showing their values", listed(scopes.SECRET_SETTINGS)),
        ("while a pool has nodes, which inherit them", listed(scopes.POOL_SETTINGS)),
        ("while tracing is on, without showing their values", listed(scopes.TRACING_VARIABLES)),
    ]
    return "\n".join([COMPARED, *table(("compared", "settings and variables"), rows)])


def _row(entry: AlertType) -> list[str]:
    severity = entry.severity
    if entry.escalates_after_seconds is not None:
        severity += f", {SEVERITIES[SEVERITIES.index(severity) + 1]} after {entry.escalates_after_seconds / 60:g} min"
    return [f"`{entry.pattern}`", severity, "leader" if entry.source in SHARED else "node", entry.meaning, entry.remedy]
