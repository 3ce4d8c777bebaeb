"""Prints findings for a terminal or a pipe, and shows the progress of the examination."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator

from coordination.findings.finding import Level
from coordination.http.endpoint import JsonObject
from p2p.cli.output import terminal

WORDS = {Level.OK: "ok", Level.WARNING: "warning", Level.PROBLEM: "PROBLEM"}
_COLOURS = {Level.OK: "green", Level.WARNING: "yellow", Level.PROBLEM: "bold red"}
_INDENT = 9


def _rows(result: JsonObject) -> list[tuple[Level, str, str]]:
    """(level, message, fix) of each finding, the worst first."""
    found = []
    for row in result["findings"]:
        who = f"{row['node']}: " if row["node"] else ""
        found.append((Level(row["level"]), f"{row['check']}: {who}{row['says']}", row["fix"]))
    return found


def _skipped(result: JsonObject) -> list[str]:
    """One text for each reason why checks were skipped."""
    checks: dict[str, list[str]] = {}
    for check, reason in result.get("skipped", {}).items():
        checks.setdefault(reason, []).append(check)
    return [f"{', '.join(names)} ({reason})" for reason, names in checks.items()]


def verdict(result: JsonObject) -> str:
    """The summary line: the number of problems, warnings and passed checks."""
    levels = [row["level"] for row in result["findings"]]
    counts = {level: levels.count(level) for level in (Level.PROBLEM, Level.WARNING)}
    wrong = ", ".join(f"{n} {level}{'s' * (n != 1)}" for level, n in counts.items() if n) or "no problems"
    return f"{wrong}; {levels.count(Level.OK)} checks passed; queried {result['asked']}, {result['seconds']:.1f} s"


def lines(result: JsonObject) -> list[str]:
    """The findings for a pipe: a line for each, and one for its fix."""
    shown = []
    for level, says, fix in _rows(result):
        shown.append(f"{WORDS[level]:{_INDENT}}{says}")
        if fix:
            shown.append(f"{'':{_INDENT}}fix: {fix}")
    shown += [f"{'skipped':{_INDENT}}{text}" for text in _skipped(result)]
    return [*shown, verdict(result)]


def in_colour(result: JsonObject, *, in_full: bool = False) -> None:
    """Print the findings for a terminal, the worst last so that they stay visible. Passed checks are only named,
    unless they have advice or `in_full` is set."""
    from rich.table import Table
    from rich.text import Text

    console = terminal.console(sys.stdout)
    well = [row["check"] for row in result["findings"] if row["level"] == Level.OK and not row["fix"]]
    grid = Table.grid(padding=(0, 1))
    grid.add_column(no_wrap=True, width=_INDENT - 1)
    grid.add_column(overflow="fold")
    if well and not in_full:
        grid.add_row(Text(WORDS[Level.OK], _COLOURS[Level.OK]), Text(", ".join(well), "dim"))
    for text in _skipped(result):
        grid.add_row(Text("skipped", "dim"), Text(text, "dim"))
    for level, says, fix in reversed(_rows(result)):
        if level is Level.OK and not (in_full or fix):
            continue
        grid.add_row(Text(WORDS[level], _COLOURS[level]), Text(says))
        if fix:
            grid.add_row("", Text.assemble(("fix: ", "bold"), fix))
    console.print(grid)
    console.print(Text(verdict(result), "bold green" if result["well"] else "bold red"))


@contextlib.contextmanager
def progress(*, wanted: bool) -> Iterator[Callable[[str], None]]:
    """A function that shows the current step on stderr, if that is a terminal."""
    if not wanted or not terminal.is_terminal(sys.stderr):
        yield lambda words: None
        return
    from rich.text import Text

    with terminal.console(sys.stderr).status("checking") as status:
        yield lambda words: status.update(Text(words))
