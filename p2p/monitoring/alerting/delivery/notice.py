"""A notification that an alert was raised, is still active ("standing") or was cleared, or one about a job."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from coordination.alert_catalogue import SEVERITIES, SHARED
from coordination.events import Event
from coordination.events import EventType as E

State = Literal["raised", "standing", "cleared", "job"]
OF_ALERTS = frozenset({E.ALERT_RAISED, E.ALERT_CLEARED})
CLUSTER = "cluster/"  # key prefix of the alerts that the leader reports


@dataclass(slots=True, eq=False)
class AlertNotice:
    """`key` identifies the alert across its notices and, for cluster alerts, across leaders. `was` is the previous
    severity if the alert has escalated. `open` counts the channels that have not settled the notice. `void` means that
    another node is now responsible for it. `job` has the further fields of a notice about a job."""

    state: State
    key: str
    alert: str
    severity: str
    message: str
    source: str
    node: str
    since: float
    at: float
    was: str = ""
    open: int = field(default=0, compare=False)
    void: bool = field(default=False, compare=False)
    job: dict[str, str | int] = field(default_factory=dict)

    @classmethod
    def of(cls, state: State, fields: Mapping[str, Any], node: str, at: float) -> AlertNotice:
        """Builds a notice from an event's fields or from a row of the active alerts."""
        name, source = str(fields["alert"]), str(fields["source"])
        key = f"{CLUSTER if source in SHARED else f'{node}/'}{name}"
        since = float(fields.get("since", at))
        severity, was = str(fields["severity"]), str(fields.get("was", ""))
        return cls(state, key, name, severity, str(fields["message"]), source, node, since, at, was)

    @property
    def id(self) -> str:
        """An id that is stable across retries and senders, and differs for each change of an alert."""
        what = f"{self.state}:{round(self.at * 1000)}" if self.state == "standing" else self.state
        return f"{self.key}@{round(self.since * 1000)}/{what}/{self.severity}"

    @property
    def begins(self) -> bool:
        """Whether this is the first notice of its alert."""
        return self.state == "raised" and not self.was

    @classmethod
    def of_event(cls, event: Event, node: str) -> AlertNotice | None:
        if event.type is E.ALERT_RAISED:
            return cls.of("raised", event.fields, node, event.at_ms / 1000)
        if event.type is E.ALERT_CLEARED:
            return cls.of("cleared", event.fields, node, event.at_ms / 1000)
        return None

    def as_json(self) -> dict[str, str | float]:
        """The fields of a webhook's ``metadata.event_payload`` and of a command's stdin; times are unix seconds."""
        return {
            "id": self.id,
            "key": self.key,
            "alert": self.alert,
            "state": self.state,
            "severity": self.severity,
            "was": self.was,
            "message": self.message,
            "node": self.node,
            "source": self.source,
            "since": self.since,
            "at": self.at,
            **self.job,
        }


def rank(severity: str) -> int:
    return SEVERITIES.index(severity)


class DeliveryFailed(Exception):
    """A notice was not delivered. The message is logged and must not contain a secret. `retry` means that a retry may
    help, `maybe_delivered` that the notice may have arrived, and `retry_after` is the requested pause in seconds.
    `only_this` means that the receiver may accept other notices meanwhile."""

    def __init__(
        self, why: str, *, retry: bool, maybe_delivered: bool = False, retry_after: float = 0.0, only_this: bool = False
    ) -> None:
        super().__init__(why)
        self.retry, self.maybe_delivered, self.retry_after = retry, maybe_delivered, retry_after
        self.only_this = only_this
