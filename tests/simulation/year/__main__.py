"""``python -m tests.simulation.year``: runs a fleet for a year, and prints a row for each month."""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path

from tests.simulation.copies.world import GB, MB
from tests.simulation.learning.bugs import planted
from tests.simulation.learning.scenario import HOUR
from tests.simulation.world import Violation
from tests.simulation.year.bugs import BUGS
from tests.simulation.year.simulation import Month, Plan, Simulation

COLUMNS = (
    "month",
    "completed",
    "failures",
    "leaders",
    "alerts",
    "rejected",
    "files, GB",
    "inodes",
    "queue, MB",
    "history, MB",
    "memory, MB",
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="seed (default: 0)")
    parser.add_argument("--months", type=int, default=12, help="duration (default: 12)")
    parser.add_argument("--bug", choices=list(BUGS), default="", help="bug to inject (default: none)")
    parser.add_argument("--history", type=Path, help="file for the response of GET /history, written after each month")
    parser.add_argument("--show", action="store_true", help="print the transcript")
    asked = parser.parse_args()
    story: list[str] = []

    def print_month(month: Month) -> None:
        sizes, seen, _ = month
        leaders = seen["leader crashed"] + seen["leader deposed"]
        counts = (
            len(simulation.months),
            seen["completed"],
            seen["attempt failed"],
            leaders,
            seen["alert"],
            seen["submission rejected"],
        )
        files = (f"{sizes.bytes / GB:.1f}", f"{sizes.inodes:,.0f}")
        megabytes = (f"{size / MB:.2f}" for size in (sizes.database, simulation.history_bytes, sizes.memory))
        _print_row(*map("{:,}".format, counts), *files, *megabytes)
        if asked.history:
            asked.history.write_text(json.dumps(simulation.history))

    simulation = Simulation(Plan(asked.seed, asked.months), story if asked.show else None, print_month)
    _print_row(*COLUMNS)
    try:
        with planted(asked.bug, BUGS):
            simulation.run()
    except Violation as violation:
        print(*story, violation, sep="\n")
        return 1
    waits = (f"{work}: {seconds / HOUR:.0f} h" for work, seconds in simulation.progress.longest_wait.items())
    print(*story, f"Longest time without a fault or a result: {'; '.join(waits)}", sep="\n")
    print(f"No violation, {time.process_time():.0f} s of CPU time")
    return 0


def _print_row(*cells: str) -> None:
    print(*(cell.rjust(11) for cell in cells), flush=True)


if __name__ == "__main__":
    sys.exit(main())
