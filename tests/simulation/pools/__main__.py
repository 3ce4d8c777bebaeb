"""``python -m tests.simulation.pools``: runs one schedule per seed, and prints how often each fault occurred."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from tests.simulation.pools.cloud import Violation
from tests.simulation.pools.world import World


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=10_000, help="number of seeds (default: 10000)")
    parser.add_argument("--start", type=int, default=0, help="first seed (default: 0)")
    asked, seen, violations = parser.parse_args(), Counter(), 0
    for seed in range(asked.start, asked.start + asked.seeds):
        try:
            seen += World(seed).run()
        except Violation as violation:
            violations += 1
            print(f"seed {seed}: {violation}")
    print(", ".join(f"{kind}: {times:,}" for kind, times in sorted(seen.items())))
    print(f"{asked.seeds:,} schedules, {violations} violations")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
