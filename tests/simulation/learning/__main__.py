"""``python -m tests.simulation.learning``: runs one scenario per seed, and prints how often each event occurred."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from tests.simulation.learning.bugs import BUGS, planted
from tests.simulation.learning.scenario import DAY, draw
from tests.simulation.learning.simulation import Simulation
from tests.simulation.world import Violation


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds (default: 100)")
    parser.add_argument("--start", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--days", type=float, default=0.5, help="duration of each run's faults (default: 0.5)")
    parser.add_argument("--full-size", action="store_true", help="start with the numbers of the guide's jobs.yaml")
    parser.add_argument("--bug", choices=list(BUGS), default="", help="bug to inject (default: none)")
    parser.add_argument("--show", action="store_true", help="print the transcript and the table sizes of each run")
    asked, seen, violations, days, began = parser.parse_args(), Counter(), 0, 0.0, time.process_time()
    for seed in range(asked.start, asked.start + asked.seeds):
        scenario = draw(seed, asked.days * DAY)._replace(is_full_size=asked.full_size)
        story, failure = [] if asked.show else None, ""
        simulation = Simulation(scenario, story)
        try:
            with planted(asked.bug):
                simulation.run()
        except Violation as violation:
            violations, failure = violations + 1, f"seed {seed}: {violation}"
        seen, days = seen + simulation.world.seen, days + simulation.world.now / DAY
        if story is not None:
            print(*story, _listed(+Counter(simulation.rows)), sep="\n")
        if failure:
            print(failure, flush=True)
    print(_listed(seen))
    speed = days / (time.process_time() - began)
    print(f"{asked.seeds:,} runs, {violations} violations, {speed:.2f} simulated days per second")
    return 1 if violations else 0


def _listed(counts: Counter[str]) -> str:
    return "; ".join(f"{what}: {number:,}" for what, number in sorted(counts.items()))


if __name__ == "__main__":
    sys.exit(main())
