"""Reads the screens that a user sees during an incident, and checks that they explain it.

The three screens are the first 24 lines of ``p2pctl status``, the top of the dashboard, and the alert (from ``p2pctl
alerts`` and from the notification command). A screen is sufficient if it states the cause and a command that fixes it.
`Screens` reads them, and the pure function `judge` checks them. The incidents are in `incident_scenes`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from playwright.sync_api import Page, sync_playwright

from tests.support.cli import environment
from tests.support.nodes import NodeProcess
from tests.support.repository import ROOT
from tests.support.terminals import OnTerminal

ROWS, COLUMNS = 24, 80
P2PCTL = (sys.executable, "-m", "p2p")
STATUS, DASHBOARD, ALERT = SCREENS = ("status", "dashboard", "alert")
PROGRAMS = ("p2pctl", "ssh", "sudo", "kill", "timedatectl", "systemctl", "scripts/start", "cd")
# Read-only commands. `alerts`, `nodes` and similar groups are read-only unless a subcommand follows.
ONLY_SHOW = re.compile(
    r"p2pctl ((jobs|nodes|cluster) )?(status|why|doctor|job|jobs(?! [a-z])|logs|failures|stuck|events|top|gpus|stats"
    r"|workers|leader|(alerts|nodes|voters|daemons|files|schedules)( list)?( -\S+)*$)\b"
)
# Up to a semicolon or the end of the sentence (`coordination.wording`).
_COMMAND = re.compile(rf"(?:^|[:`(] ?)((?:{'|'.join(map(re.escape, PROGRAMS))}) [^`;]+?)(?=[`;]|\)?\.?$|\. [A-Z])")
_TOP = """() => {
  const headline = document.querySelector("[data-headline]");
  const top = headline ? [headline] : document.querySelectorAll("#banners, .summary .health, .summary .spare, .alerts");
  return [...top].filter((one) => one.checkVisibility()).map((one) => one.innerText).join("\\n");
}"""


class Verdict(NamedTuple):
    """Whether a text states the cause, and the command that it suggests ("" if none)."""

    cause: bool
    command: str

    @property
    def enough(self) -> bool:
        return self.cause and bool(self.command)


def judge(text: str, cause: Sequence[str]) -> Verdict:
    """Finds a line that matches all patterns, and the first mutating command in that line or the next two."""
    lines = text.splitlines()
    named = [at for at, line in enumerate(lines) if all(re.search(pattern, line, re.IGNORECASE) for pattern in cause)]
    commands = (command_in(line) for at in named for line in lines[at : at + 3])
    return Verdict(bool(named), next(filter(None, commands), ""))


def command_in(line: str) -> str:
    """The first command in `line` that is not read-only, or ""."""
    for found in _COMMAND.findall(line):
        if not ONLY_SHOW.match(found):
            return str(found)
    return ""


def first_screen(text: str, *, rows: int = ROWS, columns: int = COLUMNS) -> str:
    """The lines that fit on a terminal of this size, counting wrapped lines."""
    shown, left = [], rows
    for line in text.splitlines():
        left -= max(-(-len(line) // columns), 1)
        if left < 0:
            break
        shown.append(line)
    return "\n".join(shown)


class Screens:
    """Reads the three screens of one node. `told` is the file that the notification command writes to."""

    def __init__(self, page: Page, folder: Path, told: Path) -> None:
        self._page, self._folder, self._told = page, folder, told

    def open(self, node: NodeProcess) -> None:
        """Opens the Cluster page of the node's dashboard."""
        self._page.goto(f"{node.url}/dashboard#/cluster")

    def read(self, node: NodeProcess) -> dict[str, list[str]]:
        """The texts of each screen, all of which must be sufficient."""
        return {
            STATUS: [first_screen(self._terminal(node, "status"))],
            DASHBOARD: [str(self._page.evaluate(_TOP))],
            ALERT: [self._terminal(node, "cluster", "alerts"), "\n".join(self._standing())],
        }

    def _terminal(self, node: NodeProcess, *words: str) -> str:
        command = [*P2PCTL, *words, "--timeout", "5"]
        env = environment(node, PYTHONPATH=str(ROOT))
        with OnTerminal(command, width=COLUMNS, height=ROWS, cwd=self._folder, env=env) as terminal:
            terminal.end()
            return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", terminal.raw).replace("\r", "")

    def _notices(self) -> list[dict[str, Any]]:
        text = self._told.read_text() if self._told.exists() else ""
        return [json.loads(line) for line in text.splitlines()]

    def _standing(self) -> list[str]:
        """The messages of the alerts that were sent and not cleared."""
        known: dict[str, str] = {}
        for notice in self._notices():
            known.pop(notice["key"], None)
            if notice["state"] != "cleared":
                known[notice["key"]] = notice["message"]
        return list(known.values())


@contextmanager
def browser_page() -> Iterator[Page]:
    """A page of a real Chromium."""
    path = shutil.which("chromium-headless-shell") or shutil.which("chromium") or os.environ.get("CHROMIUM")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=["--no-sandbox", "--disable-gpu"])
        try:
            yield browser.new_page(viewport={"width": 1280, "height": 800})
        finally:
            browser.close()
