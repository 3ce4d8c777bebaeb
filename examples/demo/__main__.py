"""`scripts/demo`: starts the nodes, runs the training loop, kills the leader and reports the results."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import sys
import time
from pathlib import Path

from rich.console import Console

from ..learner import plan
from ..learner.flags import MAX_SEED, whole_number
from .cluster import ROOT, Cluster, DemoError, Json
from .report import summary, versions_table, write_page

FOLDER = ROOT / "data" / "demo"
LOOK_SECONDS, AWAY_SECONDS = 0.5, 8.0
WHOLE = {"turns": 6, "games": 1000, "players": 3}
QUICK = {"turns": 2, "games": 300, "players": 3}
SEED = 1


class Demo:
    """Runs the loop whose size is given by `loop`, and prints progress to `console`."""

    def __init__(self, cluster: Cluster, console: Console, loop: dict[str, int]) -> None:
        self._cluster, self._console, self._loop = cluster, console, loop
        self.turns: list[Json] = []  # results

    def say(self, text: str) -> None:
        self._console.print(text, highlight=False)

    def submit(self) -> list[str]:
        """Submits the loop idempotently, and returns the ids of the jobs that improve the network."""
        jobs = plan.jobs(game="connect_four", simulations=32, token_file=None, **self._loop)
        ids: list[str] = self._cluster.ask("/jobs", jobs, key=f"demo-{self._loop['turns']}-{self._loop['seed']}")["ids"]
        return ids[1::2]

    def watch(self, ids: list[str], until: float) -> bool:
        """Reports each turn, and kills the leader after half of them, as soon as the cluster can survive that. Returns
        False if the time was up before the last turn."""
        killed, back_at = "", 0.0
        while len(self.turns) < len(ids):
            job = self._cluster.ask(f"/jobs/{ids[len(self.turns)]}")
            if job["state"] in ("failed", "cancelled"):
                raise DemoError(f"{job['name']}: {job['error']}")
            if job["state"] == "completed":
                self.turns.append(job["result"])
                self._tell_turn(job)
            due = not killed and len(ids) // 2 <= len(self.turns) < len(ids)
            if due and (leader := self._cluster.kill_leader()):
                killed, back_at = leader, time.monotonic() + AWAY_SECONDS
                self.say(f"killed the leader, {killed}: another node takes over, and no job is lost")
            if back_at and time.monotonic() > back_at:
                self._cluster.launch(killed)
                self.say(f"{killed} is back")
                back_at = 0.0
            if time.monotonic() > until:
                return False
            time.sleep(LOOK_SECONDS)
        if not killed:
            self.say("no node was killed: the turns finished before the cluster could survive a failure")
        return True

    def _tell_turn(self, job: Json) -> None:
        turn, score = job["result"], job["result"]["against_best"]
        verdict = "promoted" if turn["promoted"] else "not promoted"
        self.say(
            f"turn {turn['turn']} of {self._loop['turns']}: {turn['games']:,} games played, "
            f"right in {turn['accuracy']:.0%} of known positions; "
            f"+{score['wins']} ={score['draws']} -{score['losses']} against the best so far: {verdict}"
        )

    def drain(self) -> None:
        said = 0
        for running in self._cluster.drain():
            if running != said:
                self.say(f"waiting for {running} running job(s) to finish; press Ctrl-C again to stop them")
                said = running


def minutes_allowed() -> float:
    """``P2P_DEMO_MINUTES``, or ten. Raises DemoError."""
    text = os.environ.get("P2P_DEMO_MINUTES") or "10"
    try:
        minutes = float(text)
    except ValueError:
        minutes = 0.0
    if not 0 < minutes < 1e6:
        raise DemoError(f"P2P_DEMO_MINUTES must be a positive number of minutes, not {text!r}")
    return minutes


def play(demo: Demo, until: float) -> None:
    """Follows the loop until it finishes, the time limit is reached or the user interrupts it."""
    try:
        met = time.monotonic() < until and demo.watch(demo.submit(), until)
        demo.say(
            "finished; run scripts/demo --fresh to start over"
            if met
            else "the time is up; run scripts/demo again to resume"
        )
    except KeyboardInterrupt:
        met = False
        demo.say("stopping; run scripts/demo again to resume")
    if not met:
        try:
            demo.drain()
        except KeyboardInterrupt:
            demo.say("stopping the running jobs; the next start runs them again")


def arguments() -> argparse.Namespace:
    flags = argparse.ArgumentParser(
        prog="scripts/demo",
        description="Train a Connect Four player on three local nodes, and kill the leader during training.",
    )
    flags.add_argument("--fresh", action="store_true", help="delete the data of earlier runs and start over")
    flags.add_argument("--quick", action="store_true", help="run two short turns in a separate directory")
    flags.add_argument(
        "--seed",
        type=whole_number(0, MAX_SEED),
        default=SEED,
        metavar="K",
        help=f"random seed for training (default: {SEED})",
    )
    flags.add_argument("--json", action="store_true", help="print a JSON summary; other output goes to stderr")
    return flags.parse_args()


def main() -> int:
    """Returns 0 if the demo finished, reached its time limit or was interrupted, and 1 on an error."""
    asked = arguments()
    stream = sys.stderr if asked.json else sys.stdout
    # A log or a pipe has no width of its own; a table squeezed into 80 columns is hard to read.
    console = Console(file=stream, width=None if stream.isatty() else 160)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    folder = Path(f"{FOLDER}-quick") if asked.quick else FOLDER
    cluster = Cluster(folder)
    demo = Demo(cluster, console, {**(QUICK if asked.quick else WHOLE), "seed": asked.seed})
    try:
        until = time.monotonic() + 60 * minutes_allowed()
        cluster.start(fresh=asked.fresh)
        demo.say(f"three nodes run with data in {folder}; open {cluster.url('box-1')}/dashboard")
        play(demo, until)
    except KeyboardInterrupt:
        demo.say("stopped")
    except (DemoError, OSError, KeyError) as error:
        demo.say(f"demo: {error}")
        return 1
    finally:
        with contextlib.suppress(KeyboardInterrupt):
            cluster.stop()
    if demo.turns:
        write_page(folder / "report.html", demo.turns)
        if "ratings" in demo.turns[-1]:  # only the last turn computes ratings
            console.print(versions_table(demo.turns[-1]))
        demo.say(f"learning curves and a sample game: {folder / 'report.html'}")
    if asked.json:
        print(json.dumps(summary(demo.turns)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
