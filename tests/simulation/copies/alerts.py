"""A model of `p2p.loops.file_alerts`: a shortfall is reported once it has lasted for a while."""

from __future__ import annotations

from collections.abc import Callable

from p2p.loops.file_alerts import PATIENCE_SECONDS
from tests.simulation.copies.world import World

FEW_COPIES, IN_ONE_PLACE = "few copies", "in one place"
Alert = tuple[str, str]  # its kind, and a root or a job


class Alerts:
    def __init__(self, world: World) -> None:
        self._world = world
        self._since: dict[Alert, float] = {}
        self.active: set[Alert] = set()
        self.on_raised: Callable[[Alert], None] = lambda alert: None

    def note(self, kind: str, subject: str, *, is_short: bool) -> None:
        alert = kind, subject
        if not is_short:
            self._since.pop(alert, None)
            self.active.discard(alert)
        elif alert not in self._since:
            self._since[alert] = self._world.now
            self._world.after(PATIENCE_SECONDS, self._raise, alert, self._world.now)

    def restart(self) -> None:
        """A new leader inherits the active alerts, and starts the delay of the others again."""
        self._since = {alert: since for alert, since in self._since.items() if alert in self.active}

    def _raise(self, alert: Alert, since: float) -> None:
        if self._since.get(alert) == since and alert not in self.active:
            self.active.add(alert)
            self._world.note(f"alert: {alert[0]}", alert[1])
            self.on_raised(alert)
