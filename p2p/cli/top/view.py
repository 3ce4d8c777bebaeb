"""The user's state in `top`: pane, row, sort order and open confirmation. Translates keys to actions, without I/O.

The selected row is tracked by its id, so that it stays selected while the table changes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from p2p.cli.top.fetch import STATES
from p2p.cli.top.picture import UNHEARD, JobRow, NodeRow, Picture

NODES, JOBS = "nodes", "jobs"
ENDED = ("completed", "failed", "cancelled")


class Action(NamedTuple):
    """What the screen should do: quit, cancel (a job), or poke (refresh now)."""

    what: str
    id: str = ""


def _number(value: float | None) -> float:
    return -1.0 if value is None else value


def _severity(row: NodeRow) -> int:
    """Sort key for nodes: dead, suspect, faulty, drained or cordoned, healthy."""
    if row.state != "alive":
        return {"dead": 0, UNHEARD: 0, "suspect": 1}.get(row.state, 4)
    if row.alerts or row.gpu_error or any(not gpu.healthy for gpu in row.gpus):
        return 2
    return 3 if row.mark else 4


NODE_ORDERS: dict[str, Callable[[NodeRow], Any]] = {
    "trouble": lambda row: (_severity(row), row.node),
    "jobs": lambda row: (-row.jobs, row.node),
    "cpu": lambda row: (-_number(row.sample.cpu if row.sample else None), row.node),
    "gpu": lambda row: (-_number(row.gpu_utilization()), row.node),
    "name": lambda row: row.node,
}
JOB_ORDERS: dict[str, Callable[[JobRow], Any] | None] = {
    "newest": None,  # in the order of the response
    "time": lambda row: (-_number(row.seconds), row.id),
    "name": lambda row: (row.name, row.id),
    "node": lambda row: (row.node, row.id),
    "progress": lambda row: (-_number(row.progress), row.id),
}


@dataclass(slots=True)
class TopView:
    focus: str = NODES
    chosen: dict[str, str] = field(default_factory=dict)  # pane -> id
    at: dict[str, int] = field(default_factory=lambda: {NODES: 0, JOBS: 0})  # where that row was
    orders: dict[str, str] = field(default_factory=lambda: {NODES: "trouble", JOBS: "newest"})
    jobs_state: str = STATES[0]
    paused: bool = False
    confirming: str = ""  # the job to be cancelled, while y or n is awaited
    looking: tuple[str, str] | None = None  # (job or node, id) of the open detail view
    scrolled: int = 0
    help: bool = False
    page: int = 10  # rows that the focused pane shows

    def nodes(self, picture: Picture) -> list[NodeRow]:
        return sorted(picture.nodes, key=NODE_ORDERS[self.orders[NODES]])

    def jobs(self, picture: Picture) -> list[JobRow]:
        by = JOB_ORDERS[self.orders[JOBS]]
        return list(picture.jobs) if by is None else sorted(picture.jobs, key=by)

    def ids(self, pane: str, picture: Picture | None) -> list[str]:
        if picture is None:
            return []
        if pane == NODES:
            return [row.node for row in self.nodes(picture)]
        return [row.id for row in self.jobs(picture)]

    def row(self, pane: str, picture: Picture | None) -> int:
        """The index of the selected row, or its last known index if the row has disappeared."""
        ids = self.ids(pane, picture)
        known = self.chosen.get(pane)
        if known in ids:
            self.at[pane] = ids.index(known)
        self.at[pane] = max(0, min(self.at[pane], len(ids) - 1))
        return self.at[pane]

    def press(self, key: str, picture: Picture | None) -> Action | None:
        """Apply a key, and return the resulting action, if any."""
        if self.confirming:
            return self._answer(key)
        if self.help:
            self.help = False
            return None
        if key in ("q", "ctrl-c"):
            if self.looking is not None and key == "q":
                return self._close()
            return Action("quit")
        if self.looking is not None and key in ("esc", "enter", "backspace"):
            return self._close()
        return self._move(key, picture) or self._choose(key, picture)

    def _answer(self, key: str) -> Action | None:
        job, self.confirming = self.confirming, ""
        return Action("cancel", job) if key in ("y", "Y") else None

    def _close(self) -> Action:
        self.looking, self.scrolled = None, 0
        return Action("poke")

    def _move(self, key: str, picture: Picture | None) -> Action | None:
        steps = {"up": -1, "k": -1, "down": 1, "j": 1, "pgup": -self.page, "pgdn": self.page}
        ends = {"home": -(1 << 30), "g": -(1 << 30), "end": 1 << 30, "G": 1 << 30}
        step = steps.get(key, ends.get(key))
        if step is None:
            return None
        if self.looking is not None:
            self.scrolled = max(0, self.scrolled + step)  # `draw` limits it at the end
            return None
        ids = self.ids(self.focus, picture)
        if ids:
            at = max(0, min(self.row(self.focus, picture) + step, len(ids) - 1))
            self.at[self.focus], self.chosen[self.focus] = at, ids[at]
        return None

    def _choose(self, key: str, picture: Picture | None) -> Action | None:
        match key:
            case "tab":
                self.focus = JOBS if self.focus == NODES else NODES
            case "s":
                known = list(NODE_ORDERS if self.focus == NODES else JOB_ORDERS)
                self.orders[self.focus] = known[(known.index(self.orders[self.focus]) + 1) % len(known)]
            case "p":
                self.paused = not self.paused
                return Action("poke")
            case "f":
                self.jobs_state = STATES[(STATES.index(self.jobs_state) + 1) % len(STATES)]
                self.focus = JOBS
                return Action("poke")
            case "enter":
                return self._look(picture)
            case "c":
                self._ask(picture)
            case "r":
                return Action("poke")
            case "?" | "h":
                self.help = True
        return None

    def _look(self, picture: Picture | None) -> Action | None:
        ids = self.ids(self.focus, picture)
        if not ids:
            return None
        kind = "node" if self.focus == NODES else "job"
        self.looking, self.scrolled = (kind, ids[self.row(self.focus, picture)]), 0
        return Action("poke")

    def _ask(self, picture: Picture | None) -> None:
        """Ask for confirmation to cancel the selected job, if it is visible and unfinished."""
        if self.looking is not None:
            kind, id = self.looking
        else:
            ids = self.ids(self.focus, picture)
            kind, id = ("job", ids[self.row(self.focus, picture)]) if self.focus == JOBS and ids else ("", "")
        row = next((row for row in (picture.jobs if picture is not None else ()) if row.id == id), None)
        if kind == "job" and (row is None or row.state not in ENDED):
            self.confirming = id
