"""``p2pctl cluster top``: shows nodes, GPUs and jobs live, like htop.

`picture` turns responses into a snapshot, `view` tracks the user's selection, and `draw` renders both. These three are
pure. `fetch` sends requests on background threads, and `screen` handles the terminal and keys.

The main loop waits for a key, new data or the next second. Keys therefore respond immediately even if the cluster is
slow, and an unchanged screen is not redrawn.
"""

from __future__ import annotations

import os
import sys
from dataclasses import asdict
from typing import Any

from rich.console import Console

from coordination.http.target import Target
from p2p.cli.output import terminal
from p2p.cli.top import draw
from p2p.cli.top.fetch import Fetcher
from p2p.cli.top.view import TopView
from p2p.system import portable


def run(target: Target, *, interval: float, single: bool, owner: dict[str, str] | None = None) -> int:
    """Run `top` and return the exit code. With `single`, or without a terminal, print one snapshot. Raises CliError."""
    fetcher = Fetcher(target, interval=interval, owner=owner)
    console = console_of(sys.stdout)
    if single or not (terminal.is_terminal(sys.stdout) and terminal.is_terminal(sys.stdin)):
        return once(fetcher, console)
    if portable.WINDOWS:
        terminal.err("p2pctl: top cannot refresh on Windows; the web dashboard shows the cluster live")
        return once(fetcher, console)
    from p2p.cli.top.screen import Screen

    screen = Screen(fetcher, console)
    fetcher.changed = screen.changed
    return screen.run()


def snapshot(target: Target, owner: dict[str, str] | None = None) -> dict[str, Any]:
    """One snapshot as JSON data. Raises CliError."""
    with terminal.busy(f"asking {terminal.plain(','.join(target.urls))}"):
        found = Fetcher(target, interval=1.0, owner=owner).once().picture
    assert found is not None, "`once` raises without one"
    return {name: value for name, value in asdict(found).items() if name != "made"}  # monotonic time of this process


def once(fetcher: Fetcher, console: Console) -> int:
    """Print one snapshot. Raises CliError."""
    with terminal.busy(f"asking {fetcher.state.address}"):
        state = fetcher.once()
    style = draw.ASCII if console.options.ascii_only else draw.BarStyle()
    for line in draw.page(TopView(), state, console.width, style):
        console.print(line, no_wrap=True, crop=True, end="\n")
    return 0


def console_of(stdout: Any) -> Console:
    """A rich console; in a pipe without colours, and as wide as COLUMNS or 120."""
    made: Console = terminal.console(stdout)
    if not terminal.is_terminal(stdout):
        made.width = int(os.environ.get("COLUMNS") or 120)
    return made
