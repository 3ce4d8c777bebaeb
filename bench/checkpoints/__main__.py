"""Runs the benchmark that the package describes."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Iterator

from bench import checkpoints
from bench.checkpoints.bed import Bed, Link, bed
from bench.checkpoints.rows import ROWS, Figure
from bench.harness import ROOT, report
from tests.lab.lab import why_not


def main() -> None:
    options = _options()
    if reason := why_not():
        sys.exit(reason)
    evidence = ROOT / "data" / time.strftime(f"checkpoints-%Y%m%d-%H%M%S-{os.getpid()}")
    link: Link | None = None
    figures: list[tuple[str, Figure]] = []
    for row in options.rows or ROWS:
        print(f"{row}: logs in {evidence / row}", flush=True)
        with bed(options.megabytes, options.megabits, options.release, link, evidence / row) as testbed:
            link = testbed.link
            for figure in _measure(row, testbed):
                figures.append((row, figure))
                print(f"  {figure.name}: {_text(figure)}", flush=True)
    assert link
    title = f"Checkpoints of {options.megabytes} MB at {options.megabits} Mbit/s, {options.release or 'this checkout'}"
    rows = [(f"{row}: {figure.name}", _text(figure)) for row, figure in figures]
    missed = [f"{row}: {figure.name}" for row, figure in figures if not figure.is_met]
    line = {"bench": "checkpoints", "release": options.release, "link_seconds": link.seconds, "missed": missed}
    report(title, [("T, one checkpoint over plain TCP", f"{link.seconds:.1f} s"), *rows], line)
    sys.exit(bool(missed))


def _measure(row: str, testbed: Bed) -> Iterator[Figure]:
    try:
        yield from ROWS[row](testbed)
    except AssertionError as error:  # the job has failed, or a wait has reached its limit
        yield Figure("the job completes", f"no: {' '.join(str(error).split())[:300]}", "yes", is_met=False)


def _text(figure: Figure) -> str:
    return figure.value + f"  [target: {figure.target}]" * bool(figure.target) + "  MISSED" * (not figure.is_met)


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=checkpoints.__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"rows to run: {', '.join(ROWS)} (default: all)")
    parser.add_argument("--megabytes", type=int, default=400, help="size of a checkpoint (default: 400)")
    parser.add_argument("--megabits", type=int, default=100, help="download rate of each machine (default: 100)")
    parser.add_argument("--release", help="commit to install instead of this checkout")
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"unknown row: {', '.join(sorted(unknown))}")
    return options


if __name__ == "__main__":
    main()
