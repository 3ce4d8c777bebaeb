"""Lists what is wrong now: alerts, lost nodes, cordons, and failing or paused work.

Whatever this leader cannot judge yet stays as the history has it, so a change of leader neither ends nor repeats it.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from config.credentials import masked_text
from coordination.alert_catalogue import NO_LEADER, NODE_DEAD, SEVERITIES, SHARED
from coordination.alerts import AlertBook, StandingAlert
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.failing_work import WorkFailure
from coordination.leader.monitoring.takeover import REPORTS_SECONDS
from coordination.leader.node_maintenance import AUTOMATIC, LEAVING
from coordination.queue.commands import Trouble
from coordination.reads.reader import QueueReader

ALERT, FAILING, PAUSE, CORDON, NODE_LOST = "alert", "failing", "pause", "cordon", "node_lost"
MOST = 200  # open incidents, of which the most severe are reported
MOST_CAUSE_CHARS, MOST_SUBJECT_CHARS = 600, 200
ASK_NODES_MS = 10_000
LEAST_INFO_MS = 15_000  # a shorter `info` alert is no incident, such as `no_worker` while a node starts


class NodeAlerts(NamedTuple):
    """The alerts that the other nodes have raised about themselves."""

    by_node: Mapping[str, Sequence[StandingAlert]] = {}  # of each node whose alerts are known, even if it has none
    unreachable: Collection[str] = ()


class CurrentTroubles:
    """Used only on the leader's event loop."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        node: str,
        *,
        pauses: Callable[[], Mapping[str, str] | None],
        ask_nodes: Callable[[], Awaitable[NodeAlerts]],
        absent_seconds: Callable[[str], float | None],
        failures: Callable[[], Awaitable[Sequence[WorkFailure]]],
    ) -> None:
        """`pauses` and `failures` are the `Populator`'s. `absent_seconds` is the time since any node has heard from a
        dead one."""
        self._dispatcher, self._alerts, self._node = dispatcher, alerts, node
        self._pauses, self._ask_nodes, self._absent_seconds = pauses, ask_nodes, absent_seconds
        self._failures = failures
        self._of_nodes = NodeAlerts()
        self._asked = (0, 0)  # the term, and the monotonic time

    async def now(self, ongoing: Sequence[Trouble]) -> list[Trouble]:
        """`ongoing` are the history's open incidents."""
        dispatcher = self._dispatcher
        if self._asked[0] != dispatcher.terms_begun or dispatcher.mono_ms() - self._asked[1] >= ASK_NODES_MS:
            self._asked = (dispatcher.terms_begun, dispatcher.mono_ms())
            self._of_nodes = await self._ask_nodes()
        schedules = await dispatcher.ask_again(_paused_schedules)
        failing = [Trouble(FAILING, work, "", "warning", why, at_ms) for work, why, at_ms in await self._failures()]
        is_new = dispatcher.led_for_seconds() < REPORTS_SECONDS
        active = {alert["alert"] for alert in self._alerts.standing() if not alert["over"]}
        inherited = active & self._alerts.inherited().keys() if is_new else set()
        pauses = self._pauses()

        def is_undecided(trouble: Trouble) -> bool:
            if trouble.type == PAUSE:
                return pauses is None and not trouble.subject.startswith("schedule ")
            if trouble.node not in ("", self._node, *self._of_nodes.by_node):
                return is_new or trouble.node in self._of_nodes.unreachable
            return (NODE_DEAD.about(trouble.subject) if trouble.type == NODE_LOST else trouble.subject) in inherited

        now_ms = dispatcher.now_ms()
        paused = (Trouble(PAUSE, work, "", "warning", why, now_ms) for work, why in (pauses or {}).items())
        switched_off = (Trouble(PAUSE, f"schedule {name}", "", "info", "it is disabled", now_ms) for name in schedules)
        seen = map(_shortened, (*self._of_alerts(now_ms), *self._cordons(), *failing, *paused, *switched_off))
        found = [trouble for trouble in seen if not is_undecided(trouble)] + list(filter(is_undecided, ongoing))
        known = {trouble.key for trouble in ongoing}
        return sorted(found, key=lambda trouble: (-_rank(trouble.severity), trouble.key not in known))[:MOST]

    def _of_alerts(self, now_ms: int) -> Iterator[Trouble]:
        """An incident ends with the alert's condition, and not after its quiet period."""
        for node, alerts in {**self._of_nodes.by_node, self._node: self._alerts.standing()}.items():
            for alert in alerts:
                name, is_shared = alert["alert"], alert["source"] in SHARED
                if alert["over"] or name == NO_LEADER.name or (is_shared and node != self._node):
                    continue
                owner, since_ms = "" if is_shared else node, round(alert["since"] * 1000)
                if alert["severity"] == "info" and 0 <= now_ms - since_ms < LEAST_INFO_MS:
                    continue
                trouble = Trouble(ALERT, name, owner, alert["severity"], alert["message"], since_ms)
                if alert["source"] == NODE_DEAD.source:
                    lost = name.removeprefix(NODE_DEAD.name)
                    since_ms = min(since_ms, now_ms - round((self._absent_seconds(lost) or 0) * 1000))
                    trouble = trouble._replace(type=NODE_LOST, subject=lost, since_ms=since_ms)
                yield trouble

    def _cordons(self) -> Iterator[Trouble]:
        """An automatic cordon has an alert, and rented machines are expected to leave."""
        rented = self._dispatcher.pool_nodes()
        for mark in self._dispatcher.maintenance.marks.values():
            if mark.node not in rented and not mark.reason.startswith((AUTOMATIC, LEAVING)):
                state = "drained" if mark.draining else "cordoned"
                cause = f"node {mark.node} was {state}" + (f": {mark.reason}" if mark.reason else "")
                yield Trouble(CORDON, mark.node, "", "info", cause, mark.since_ms)


def _paused_schedules(reader: QueueReader) -> list[str]:
    rows = reader.query("SELECT name, body FROM schedules WHERE due_ms = 0 ORDER BY name", ())
    return [name for name, body in rows if not json.loads(body).get("enabled", True)]


def _shortened(trouble: Trouble) -> Trouble:
    """The texts may come from a job's output or from an untrusted node, and must fit into a journal entry."""
    return trouble._replace(
        subject=_cut(trouble.subject, MOST_SUBJECT_CHARS),
        severity=SEVERITIES[_rank(trouble.severity)],
        cause=_cut(trouble.cause, MOST_CAUSE_CHARS),
        since_ms=min(max(trouble.since_ms, 0), 1 << 60),
    )


def _cut(text: str, most: int) -> str:
    """Masks first, because a password could not be recognized in half a URL."""
    text = masked_text(text).encode(errors="replace").decode()
    return text if len(text) <= most else f"{text[: most - 1]}…"


def _rank(severity: str) -> int:
    return SEVERITIES.index(severity) if severity in SEVERITIES else 0
