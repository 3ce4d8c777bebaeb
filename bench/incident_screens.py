"""What a person sees of a trouble with nothing but the product, and whether that is enough.

There are three screens: the first 24 lines of ``p2pctl status``, the top of the dashboard, and the alert, as ``p2pctl
alerts`` shows it and as a notification command gets it. Each is enough if it has the cause in words and a command that
mends it. `judge` decides that, and is pure; `Screens` reads them. `incident_scenes` has the troubles.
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
from tests.support.nodes import ROOT, NodeProcess
from tests.support.terminals import OnTerminal

ROWS, COLUMNS = 24, 80
STATUS, DASHBOARD, ALERT = SCREENS = ("status", "dashboard", "alert")
PROGRAMS = ("p2pctl", "ssh", "sudo", "kill", "timedatectl", "systemctl", "scripts/start", "cd")
# What these orders do is show something; of `alerts`, `nodes` and the like it is the same unless another word follows.
ONLY_SHOW = re.compile(
    r"p2pctl (status|why|doctor|jobs?|logs|failures|stuck|events|top|gpus|stats|workers|leader"
    r"|(alerts|nodes|voters|daemons|files|schedules)( list)?( -\S+)*$)\b"
)
# Up to a semicolon or the end of the sentence (`coordination.wording`).
_COMMAND = re.compile(rf"(?:^|[:`(] ?)((?:{'|'.join(map(re.escape, PROGRAMS))}) [^`;]+?)(?=[`;]|\)?\.?$|\. [A-Z])")
_TOP = """() => {
  const headline = document.querySelector("[data-headline]");
  const top = headline ? [headline] : document.querySelectorAll("#banners, .summary .health, .summary .spare, .alerts");
  return [...top].filter((one) => one.checkVisibility()).map((one) => one.innerText).join("\\n");
}"""


class Verdict(NamedTuple):
    """What a text has of what a person needs. `command` is the one to paste, "" if there is none."""

    cause: bool
    command: str

    @property
    def enough(self) -> bool:
        return self.cause and bool(self.command)


def judge(text: str, cause: Sequence[str]) -> Verdict:
    """Whether one line has all of these patterns, and the first command that changes something, there or in the two
    lines below."""
    lines = text.splitlines()
    named = [at for at, line in enumerate(lines) if all(re.search(one, line, re.IGNORECASE) for one in cause)]
    commands = (command_in(line) for at in named for line in lines[at : at + 3])
    return Verdict(bool(named), next(filter(None, commands), ""))


def command_in(line: str) -> str:
    """The command that a person would paste from this line. One that only shows something mends nothing."""
    for found in _COMMAND.findall(line):
        if not ONLY_SHOW.match(found):
            return str(found)
    return ""


def first_screen(text: str, *, rows: int = ROWS, columns: int = COLUMNS) -> str:
    """The lines that a terminal of this size has room for; it breaks those that are too long."""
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
        """The dashboard of this node."""
        self._page.goto(f"{node.url}/dashboard")

    def read(self, node: NodeProcess) -> dict[str, list[str]]:
        """The texts of each screen; each of them must be enough."""
        return {
            STATUS: [first_screen(self._terminal(node, "status"))],
            DASHBOARD: [str(self._page.evaluate(_TOP))],
            ALERT: [self._terminal(node, "alerts"), "\n".join(self._standing())],
        }

    def _terminal(self, node: NodeProcess, order: str) -> str:
        command = [sys.executable, "-m", "p2p", order, "--timeout", "5"]
        env = environment(node, PYTHONPATH=str(ROOT))
        with OnTerminal(command, width=COLUMNS, height=ROWS, cwd=self._folder, env=env) as terminal:
            terminal.end()
            return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", terminal.raw).replace("\r", "")

    def _notices(self) -> list[dict[str, Any]]:
        text = self._told.read_text() if self._told.exists() else ""
        return [json.loads(line) for line in text.splitlines()]

    def _standing(self) -> list[str]:
        """The messages of alerts that a receiver knows of, and does not know to be over."""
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
