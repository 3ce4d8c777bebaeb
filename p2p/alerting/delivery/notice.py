"""One message about an alert, which was raised, still stands, or is cleared; and the reason why sending it failed."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from coordination.alert_catalogue import SEVERITIES, SHARED
from coordination.events import Event
from coordination.events import EventType as E

State = Literal["raised", "standing", "cleared"]
OF_ALERTS = frozenset({E.ALERT_RAISED, E.ALERT_CLEARED})
CLUSTER = "cluster/"  # prefix of the key of an alert that the leader reports, whichever node that is


@dataclass(slots=True, eq=False)
class Notice:
    """`key` is the same for the raising and the clearing of an alert; for the cluster's alerts also whichever node
    reports them. `was` is the previous severity of an alert that has grown worse, else "". `open` counts the channels
    that have not settled the notice. `void` means that another node is now responsible for it."""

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

    @classmethod
    def of(cls, state: State, fields: dict[str, Any], node: str, at: float) -> Notice:
        """Makes a notice of an event's fields, or of a row of the standing alerts."""
        name, source = str(fields["alert"]), str(fields["source"])
        key = f"{CLUSTER if source in SHARED else f'{node}/'}{name}"
        since = float(fields.get("since", at))
        severity, was = str(fields["severity"]), str(fields.get("was", ""))
        return cls(state, key, name, severity, str(fields["message"]), source, node, since, at, was)

    @property
    def id(self) -> str:
        """The same for every repetition and every node that sends it, and different for each change of an alert."""
        what = f"{self.state}:{round(self.at * 1000)}" if self.state == "standing" else self.state
        return f"{self.key}@{round(self.since * 1000)}/{what}/{self.severity}"

    @property
    def begins(self) -> bool:
        """Whether a receiver that missed this notice does not know the alert at all."""
        return self.state == "raised" and not self.was

    @classmethod
    def of_event(cls, event: Event, node: str) -> Notice | None:
        """None for an event that is not about alerts."""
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
        }


def rank(severity: str) -> int:
    """info < warning < critical."""
    return SEVERITIES.index(severity)


class DeliveryFailed(Exception):
    """A notice was not delivered. `retry`: another try may help; `maybe_delivered`: the receiver may have got it all
    the same; `retry_after`: the receiver asked for a pause of so many seconds. The message goes to the log, and holds
    no secret."""

    def __init__(self, why: str, *, retry: bool, maybe_delivered: bool = False, retry_after: float = 0.0) -> None:
        super().__init__(why)
        self.retry, self.maybe_delivered, self.retry_after = retry, maybe_delivered, retry_after
