"""Times the finished features at their usual size and at ten times that, and prints the worst rows first."""

from __future__ import annotations

import argparse
import itertools
import re
import shlex
import signal
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence

from bench.harness import report
from bench.survey.bed import Bed, RowFailed, bed_for
from bench.survey.browser import Browser
from bench.survey.rows import TIMES, Cost, Result, Row, Subject
from bench.survey.table import SUBJECTS

TURNS = 2  # the first may pay for imports on the node
LONG_MS = 1_500  # a read that takes longer has one turn
HEADING = "score  target       node CPU, ms     client CPU, ms  node MB  client MB  growth: time  memory"


def name_of(subject: Subject, row: Row) -> str:
    return f"{subject.name}/{row.name}/{row.interface}"


def chosen_rows(subject: Subject, patterns: Sequence[str]) -> list[Row]:
    """The rows whose names match a pattern, and the writes before them."""
    rows: list[Row] = []
    for row in reversed(subject.rows):
        is_chosen = row.name and any(re.search(pattern, name_of(subject, row)) for pattern in patterns)
        if is_chosen or (rows and row.is_write):
            rows.append(row)
    return rows[::-1]


def turns_of(rows: Sequence[Row]) -> Iterator[list[Row]]:
    """Consecutive reads take turns, so that a short-lived cache does not hide their cost."""
    for is_write, group in itertools.groupby(rows, lambda row: row.is_write):
        yield from [list(group)] * (1 if is_write else TURNS)


def run_rows(bed: Bed, rows: Sequence[Row], errors: dict[Row, str]) -> dict[Row, list[Cost]]:
    """The cost of each turn of the named rows."""
    costs: defaultdict[Row, list[Cost]] = defaultdict(list)
    for turn in turns_of(rows):
        bed.settle()
        bed.find_leader()
        for row in turn:
            if row in errors or any(cost.node_ms + cost.client_ms > LONG_MS for cost in costs[row]):
                continue
            try:
                cost = bed.measure(row)
            except RowFailed as error:
                errors[row] = f"at size {bed.size:,}: {error}"
                print(f"  {row.name}/{row.interface} failed: {error}", file=sys.stderr)
                continue
            if row.name and not costs[row]:
                print(f"  {row.name}/{row.interface}: {cost.node_ms:,.0f} + {cost.client_ms:,.0f} ms", file=sys.stderr)
            costs[row].append(cost)
    return {row: turns for row, turns in costs.items() if turns and row.name}


def survey(subject: Subject, options: argparse.Namespace, browser: Browser) -> tuple[list[Result], list[str]]:
    """The results of a subject's chosen rows, and the errors of those that failed."""
    rows, usual = chosen_rows(subject, options.rows), max(round(subject.usual * options.scale), 2)
    errors: dict[Row, str] = {}
    costs = []
    for size in (usual, usual * TIMES):
        print(f"{subject.name}: {size:,} {subject.items}", file=sys.stderr)
        with bed_for(subject, size, options.folder, browser) as bed:
            costs.append(run_rows(bed, rows, errors))
            if options.pause and size > usual:
                _pause(bed)
    results = [
        Result.of(name_of(subject, row), row, costs[0][row], turns)
        for row, turns in costs[1].items()
        if row not in errors
    ]
    return results, [f"{name_of(subject, row)} failed {error}" for row, error in errors.items()]


def _pause(bed: Bed) -> None:
    exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in bed.variables.items())
    (script := bed.folder / "enter.sh").write_text(f"{exports}cd {shlex.quote(str(bed.folder))}\n")
    print(f"Nodes and runners: {bed.pids}. Source {script} to run rows. Press Enter to continue.", file=sys.stderr)
    sys.stdin.readline()


def line_of(result: Result) -> str:
    usual, large, growth = result.usual, result.large, result.growth
    return (
        f"{result.score:5.1f}  {result.row.target.name.lower():8} {usual.node_ms:7,.0f} → {large.node_ms:<7,.0f}"
        f" {usual.client_ms:7,.0f} → {large.client_ms:<7,.0f} {large.node_mb:8.0f} {large.client_mb:10.0f}"
        f" {max(growth.node_ms, growth.client_ms):13.1f} {max(growth.node_mb, growth.client_mb):7.1f}"
    )


def main() -> None:
    flags = argparse.ArgumentParser(prog="python -m bench.survey", description=__doc__)
    flags.add_argument("rows", nargs="*", default=[""], metavar="PATTERN", help="regular expression for rows' names")
    flags.add_argument("--list", action="store_true", help="print the rows and their commands, and run nothing")
    flags.add_argument("--scale", type=float, default=1.0, help="factor for all sizes (default: 1)")
    flags.add_argument("--folder", default="/dev/shm", help="parent of the nodes' data (default: /dev/shm)")
    flags.add_argument("--pause", action="store_true", help="keep each large cluster until Enter, for a profiler")
    options = flags.parse_args()
    if not (subjects := [subject for subject in SUBJECTS if chosen_rows(subject, options.rows)]):
        flags.error("no row matches; --list prints their names")
    if options.list:
        for subject in subjects:
            for row in chosen_rows(subject, options.rows):
                action = row.action if isinstance(row.action, str) else f"{row.action.__qualname__}()"
                print(name_of(subject, row) if row.name else f"{subject.name} (setup)", action, sep="\t")
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    with Browser() as browser:
        outcomes = [survey(subject, options, browser) for subject in subjects]
    results = sorted((result for results, _ in outcomes for result in results), key=lambda result: -result.score)
    figures = {r.name: {"score": r.score, "usual": r.usual._asdict(), "large": r.large._asdict()} for r in results}
    lines = [("row", HEADING), *((result.name, line_of(result)) for result in results)]
    report("The survey: usual size → ten times that", lines, {"bench": "survey", "rows": figures})
    if errors := [error for _, errors in outcomes for error in errors]:
        raise SystemExit("\n".join(errors))


if __name__ == "__main__":
    main()
