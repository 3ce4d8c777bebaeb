"""Alerts. An alert is active from when it is raised until it is cleared, and both changes publish an event.

`emit_alert` and `clear_alert` are for operators' scripts. `AlertBook` tracks the active alerts and decides which
changes are published. `p2p.monitoring.alerting` delivers the notifications and retries them.

To damp flapping, an alert is cleared only after its condition has been absent for a quiet period, which doubles each
time the alert is raised within an hour. For the same reason, the severity of an active alert never decreases. An
increase is published like a new alert.

Alerts about the cluster (`SHARED`) belong to the leader. Every voter keeps a copy of them, the *shadow*, and restores
it when it becomes leader. As a result, no notification is sent twice, and the new leader clears the alerts that the
previous one raised (docs/decisions/0023).
"""

from __future__ import annotations

import json
import logging
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination import live
from coordination.alert_catalogue import SEVERITIES, SHARED, AlertName, Severity, entry_of
from coordination.answers import Answer
from coordination.backoff import doubled
from coordination.errors import InvalidInput
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.migrations import alert_sources
from coordination.responses import At, says
from coordination.troubles import rank
from coordination.wording import span

log = logging.getLogger(__name__)

MAX_MESSAGE = 2_000
FLAPPING_SECONDS = 3_600.0  # an alert that was raised before within this time is cleared more slowly
LONGEST_CALM_SECONDS = 1_800.0


class AlertFields(TypedDict):
    alert: str
    severity: Severity
    message: str
    source: Annotated[str, says("`operator`, or the component that raised the alert and will clear it")]
    since: At


class StandingAlert(AlertFields):
    """An active alert on the responding node."""

    over: Annotated[bool, says("whether the problem is gone; the alert clears soon unless it recurs")]
    rank: Annotated[int, says("sort key by importance; 0 is the most serious")]


@dataclass(slots=True)
class Alert:
    """An active alert. `since` is in unix seconds. `told` is set once its notification has been sent or abandoned.
    Until then, `was` is the severity of the previous notification, if the severity has increased since."""

    alert: str
    severity: Severity
    message: str
    source: str
    since: float
    told: bool = False
    was: str = ""

    @classmethod
    def parse(cls, fields: Any) -> Alert | None:
        """Parses the output of `kept`, from another node or a file. Returns None if it is invalid."""
        try:
            alert = cls(**fields)
            sound = alert.severity in SEVERITIES and all(
                isinstance(text, str) for text in (alert.alert, alert.message, alert.source, alert.was)
            )
            return alert if sound and isinstance(alert.since, int | float) else None
        except TypeError:
            return None

    def fields(self) -> AlertFields:
        """The alert as the API shows it."""
        return AlertFields(
            alert=self.alert, severity=self.severity, message=self.message, source=self.source, since=self.since
        )

    def kept(self) -> dict[str, Any]:
        """Serializes the alert for `parse`."""
        return asdict(self)


class AlertBook:
    """The active alerts, with one alert for each condition however often it is reported. Thread-safe."""

    MAX_STANDING = 1_000

    def __init__(
        self,
        bus: EventBus,
        *,
        node: str = "",
        calm_seconds: float = 0.0,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """`node` is this node's id. `calm_seconds` is the initial quiet period before an alert is cleared."""
        self._bus, self._node, self._calm_seconds, self._monotonic = bus, node, calm_seconds, monotonic
        self._lock = threading.RLock()
        self._standing: dict[str, Alert] = {}
        self._shadow: dict[str, Alert] = {}
        self._inherited: set[str] = set()  # the previous leader's alerts that this one has not confirmed
        self._over_since: dict[str, float] = {}  # start of the quiet period of each resolved condition
        self._raised_at: dict[str, deque[float]] = {}
        self.changes = 0  # a version counter, for detecting outdated copies
        self.on_change: Callable[[], None] = lambda: None  # called on any thread; must not block

    def _changed(self) -> None:
        self.changes += 1
        self.on_change()

    # -- active alerts -------------------------------------------------------------------------------------------------

    def update(self, name: AlertName, message: str, now_ms: int, *, severity: str | None = None) -> None:
        """Raises an alert of the catalogue, or clears it immediately if `message` is empty."""
        entry = entry_of(name)
        assert entry is not None, f"{name} is not in the alert catalogue"
        if not message:
            self.clear_alert(name, now_ms)
            return
        with self._lock:
            active = self._standing.get(name)
        age, limit = now_ms / 1000 - active.since if active else 0.0, entry.escalates_after_seconds
        level = SEVERITIES.index(severity or entry.severity) + (limit is not None and age >= limit)
        self.raise_alert(name, message, now_ms, severity=SEVERITIES[level], source=entry.source)

    def reconcile(
        self,
        source: str,
        breaches: Mapping[AlertName, str],
        now_ms: int,
        *,
        severity: str | None = None,
        undecided: Collection[str] = (),
    ) -> None:
        """Makes `breaches` (name -> message) the active alerts of `source`. Its other alerts are cleared after their
        quiet period, except those that are `undecided`. `severity` overrides that of the catalogue."""
        for name, message in breaches.items():
            self.update(name, message, now_ms, severity=severity)
        with self._lock:
            known = [name for name, alert in self._standing.items() if alert.source == source and name not in undecided]
            over = [name for name in known if name not in breaches and self._may_clear(name)]
        for finished in over:
            self.clear_alert(finished, now_ms)

    def raise_alert(
        self, name: str, message: str, now_ms: int, *, severity: Severity = "warning", source: str = "operator"
    ) -> bool:
        """Raises an operator's alert; nodes use `update`. Returns whether it is new or has become more severe."""
        with self._lock:
            self._over_since.pop(name, None)
            self._inherited.discard(name)
            standing = self._standing.get(name)
            if standing is not None:
                standing.message = message
                if SEVERITIES.index(severity) <= SEVERITIES.index(standing.severity):
                    return False
                standing.was = standing.was or (standing.severity if standing.told else "")
                previous, standing.severity, standing.told = standing.severity, severity, False
                self._changed()
                worse = self._event(E.ALERT_RAISED, standing, now_ms, was=previous)
            dropped = self._least_urgent_if_full() if standing is None else None
        if standing is not None:
            log.warning("alert %s (%s, was %s): %s", name, severity, previous, message)
            self._bus.publish([worse])
            return True
        if dropped is not None:
            log.warning("more than %d alerts are active: dropping %s", self.MAX_STANDING, dropped)
            self.clear_alert(dropped, now_ms, is_dropped=True)
        alert = Alert(name, severity, message, source, now_ms / 1000)
        with self._lock:
            self._standing[name] = alert
            self._count_raising(name)
            self._changed()
        log.log(logging.INFO if severity == "info" else logging.WARNING, "alert %s (%s): %s", name, severity, message)
        self._bus.publish([self._event(E.ALERT_RAISED, alert, now_ms)])
        return True

    def _least_urgent_if_full(self) -> str | None:
        """Returns the oldest of the least severe alerts if the book is full."""
        if len(self._standing) < self.MAX_STANDING:
            return None
        return min(self._standing.values(), key=lambda alert: SEVERITIES.index(alert.severity)).alert

    def clear_alert(self, name: str, now_ms: int, *, is_dropped: bool = False) -> bool:
        """Clears an alert. Returns whether it was active. The event only quotes the first clause of its message, which
        describes the problem in the present tense."""
        with self._lock:
            alert = self._standing.pop(name, None)
            self._inherited.discard(name)
            self._over_since.pop(name, None)
            if alert is None:
                return False
            self._changed()
        if is_dropped:
            alert.message = f"dropped, because more than {self.MAX_STANDING} alerts are active: {alert.message}"
        else:
            quoted = re.split(r"[:;.] ", alert.message, maxsplit=1)[0]
            alert.message = f"no longer active, after {span(max(now_ms / 1000 - alert.since, 0))}"
            alert.message += f" (it had said '{quoted}')" if quoted else ""
        log.info("alert %s is cleared", name)
        self._bus.publish([self._event(E.ALERT_CLEARED, alert, now_ms)])
        return True

    def _event(self, type: E, alert: Alert, now_ms: int, *, was: str = "") -> Event:
        """An event about `alert`. It names the leader if the alert is one that only the leader reports."""
        by = {"leader": self._node} if alert.source in SHARED else {}
        return Event(type, now_ms, {**alert.fields(), **({"was": was} if was else {}), **by})

    def standing(self) -> list[StandingAlert]:
        """The active alerts, oldest first. `over` marks an alert in its quiet period, and `rank` is its sort key (see
        `coordination.troubles`)."""
        with self._lock:
            return [self._shown(alert) for alert in self._standing.values()]

    def count_active(self) -> int:
        """The number of alerts whose condition is not over."""
        with self._lock:
            return len(self._standing.keys() - self._over_since.keys())

    def _shown(self, alert: Alert) -> StandingAlert:
        over = alert.alert in self._over_since
        return {**alert.fields(), "over": over, "rank": rank(alert.alert, alert.severity, over=over)}

    def names(self, source: str) -> frozenset[str]:
        """The names of the active alerts of `source`."""
        with self._lock:
            return frozenset(name for name, alert in self._standing.items() if alert.source == source)

    # -- damping ------------------------------------------------------------------------------------------------------

    def _may_clear(self, name: str) -> bool:
        """Whether the alert's quiet period has passed."""
        now = self._monotonic()
        return now - self._over_since.setdefault(name, now) >= self._quiet_seconds(name, now)

    def _quiet_seconds(self, name: str, now: float) -> float:
        """The quiet period, which doubles each time the alert is raised within an hour."""
        times = sum(now - at <= FLAPPING_SECONDS for at in self._raised_at.get(name, ()))
        longest = max(LONGEST_CALM_SECONDS, self._calm_seconds)
        return doubled(self._calm_seconds, times, longest)

    def _count_raising(self, name: str) -> None:
        now = self._monotonic()
        self._raised_at.setdefault(name, deque(maxlen=16)).append(now)
        if len(self._raised_at) > self.MAX_STANDING:
            self._raised_at = {
                known: times for known, times in self._raised_at.items() if now - times[-1] <= FLAPPING_SECONDS
            }
        while len(self._raised_at) > 2 * self.MAX_STANDING:
            del self._raised_at[next(iter(self._raised_at))]

    # -- leader changes and restarts -----------------------------------------------------------------------------------

    def shared(self) -> list[dict[str, Any]]:
        """The alerts about the cluster, which followers copy from the leader."""
        with self._lock:
            return [alert.kept() for alert in self._standing.values() if alert.source in SHARED]

    def shadow(self) -> list[StandingAlert]:
        """This node's copy of the leader's alerts."""
        with self._lock:
            return [self._shown(alert) for alert in self._shadow.values()]

    def inherited(self) -> dict[str, float]:
        """The previous leader's alerts that this one has not confirmed, each with its `since`."""
        with self._lock:
            return {name: alert.since for name, alert in self._standing.items() if name in self._inherited}

    def replace_shadow(self, rows: Iterable[Any]) -> None:
        """Replaces the shadow by the alerts that the leader reports now."""
        alerts = [alert for alert in map(Alert.parse, rows) if alert is not None and alert.source in SHARED]
        with self._lock:
            shadow = {alert.alert: alert for alert in alerts[: self.MAX_STANDING]}
            if shadow != self._shadow:
                self._shadow = shadow
                self._changed()

    def on_leadership_gained(self, now_ms: int) -> None:
        """Restores the previous leader's alerts. Only those with an unsent notification are published."""
        with self._lock:
            restored = [alert for name, alert in self._shadow.items() if name not in self._standing]
            self._standing.update((alert.alert, alert) for alert in restored)
            self._inherited.update(alert.alert for alert in restored)
            self._shadow = {}
            self._changed()
        unsent = [self._event(E.ALERT_RAISED, alert, now_ms, was=alert.was) for alert in restored if not alert.told]
        self._bus.publish(unsent)

    def on_leadership_lost(self) -> None:
        """Moves the alerts about the cluster to the shadow, because the next leader is responsible for them."""
        with self._lock:
            for name in [name for name, alert in self._standing.items() if alert.source in SHARED]:
                self._shadow[name] = self._standing.pop(name)
                self._over_since.pop(name, None)
                self._changed()

    def mark_notified(self, name: str, since: float, severity: str) -> None:
        """Records that the notification for this alert and severity has been sent or abandoned."""
        with self._lock:
            alert = self._standing.get(name) or self._shadow.get(name)
            if alert is not None and (alert.since, alert.severity) == (since, severity) and not alert.told:
                alert.told, alert.was = True, ""
                self._changed()

    def as_json(self) -> list[dict[str, Any]]:
        """All alerts, for `restore` after a restart of this node."""
        with self._lock:
            return [alert.kept() for alert in {**self._shadow, **self._standing}.values()]

    def restore(self, kept: Iterable[Any], now_ms: int) -> None:
        """Restores the output of `as_json` after a restart. This node's own alerts become active immediately, and
        alerts about the cluster only if it becomes leader."""
        alerts = [alert for alert in map(Alert.parse, kept) if alert is not None][: self.MAX_STANDING]
        with self._lock:
            self._shadow = {alert.alert: alert for alert in alerts if alert.source in SHARED}
            own = [alert for alert in alerts if alert.source not in SHARED | alert_sources.RETIRED]
            self._standing.update((alert.alert, alert) for alert in own)
        unsent = [self._event(E.ALERT_RAISED, alert, now_ms, was=alert.was) for alert in own if not alert.told]
        self._bus.publish(unsent)


_MEASURED = re.compile(
    r"(?<![\w.])\d+(\.\d+)?(?=\s?(%|ms|s|sec|secs|seconds?|m|min|mins|minutes?|h|hours?|d|days?|[KMGT]i?B?)(?![\w]))"
)


def _stable_name(name: str) -> str:
    """Removes measured values from an alert's name, so that ``f"queue stalled for {age}s"`` is always the same alert.
    Numbers without a unit are kept, because they may identify a host."""
    return _MEASURED.sub("…", name) if " " in name else name


def emit_alert(name: str, message: str = "", *, severity: str = "warning", **details: Any) -> Answer:
    """Raises an alert on the running node, with an event, a log line and a notification. While the alert is active,
    only a higher severity is published again. Returns ``{"raised": bool}``.

    Details are appended to the message as ``key=value``. Raises NodeUnreachable if no node responds.
    """
    if severity not in SEVERITIES:
        raise InvalidInput("severity", f"must be one of {', '.join(SEVERITIES)}")
    text = " ".join([_printable(message or name), *(f"{key}={_printable(value)}" for key, value in details.items())])
    if len(text) > MAX_MESSAGE:
        text = text[: MAX_MESSAGE - 1] + "…"  # a script that reports a problem must not fail because its text is long
    return live.backend().call("raise_alert", name=_stable_name(name), message=text, severity=severity)


def _printable(value: Any) -> str:
    """Formats the value on one line. Scripts often pass tracebacks."""
    text = value if isinstance(value, str) else str(value)
    return text if text.isprintable() else json.dumps(text)


def clear_alert(name: str) -> Answer:
    """Clears an alert, so that the next one with this name is reported. Returns ``{"cleared": bool}``.

    Raises NodeUnreachable if no node responds.
    """
    return live.backend().call("clear_alert", name=_stable_name(name))
