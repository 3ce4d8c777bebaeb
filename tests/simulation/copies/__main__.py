"""``python -m tests.simulation.copies``: runs one scenario per seed, and prints how often each event occurred."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from tests.simulation.copies.bugs import BUGS, planted
from tests.simulation.copies.scenario import DAY, HOUR, draw
from tests.simulation.copies.simulation import Simulation
from tests.simulation.world import Violation


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1_000, help="number of seeds (default: 1000)")
    parser.add_argument("--start", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--days", type=float, default=0.25, help="duration of each run's workload (default: 0.25)")
    parser.add_argument("--fault-hours", type=float, help="mean time between two faults (default: drawn, at most 1)")
    parser.add_argument("--bug", choices=list(BUGS), default="", help="bug to inject (default: none)")
    parser.add_argument("--show", action="store_true", help="print the transcript of each run")
    asked, seen, violations, began = parser.parse_args(), Counter(), 0, time.process_time()
    for seed in range(asked.start, asked.start + asked.seeds):
        scenario, story, failure = draw(seed, asked.days * DAY), [] if asked.show else None, ""
        if asked.fault_hours:
            scenario = scenario._replace(fault_seconds=asked.fault_hours * HOUR)
        try:
            with planted(asked.bug):
                seen += Simulation(scenario, story).run()
        except Violation as violation:
            violations, failure = violations + 1, f"seed {seed}: {violation}"
        for line in filter(None, [*(story or ()), failure]):
            print(line)
    print(", ".join(f"{kind}: {times:,}" for kind, times in sorted(seen.items())))
    speed = asked.seeds * asked.days / (time.process_time() - began)
    print(f"{asked.seeds:,} runs, {violations} violations, {speed:.1f} simulated days per second")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
