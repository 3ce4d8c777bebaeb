"""`scripts/demo`: starts the nodes, has them learn, kills one, and shows what came of it."""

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
from ..selfplay.flags import MAX_SEED, whole_number
from .cluster import ROOT, Cluster, DemoError, Json
from .report import summary, versions_table, write_page

FOLDER = ROOT / "data" / "demo"
LOOK_SECONDS, AWAY_SECONDS = 0.5, 8.0
WHOLE = {"turns": 6, "games": 1000, "players": 3}
QUICK = {"turns": 2, "games": 300, "players": 3}
SEED = 1


class Demo:
    """`console`: where a person reads; `loop`: how long it is."""

    def __init__(self, cluster: Cluster, console: Console, loop: dict[str, int]) -> None:
        self._cluster, self._console, self._loop = cluster, console, loop
        self.turns: list[Json] = []  # results

    def say(self, text: str) -> None:
        self._console.print(text, highlight=False)

    def submit(self) -> list[str]:
        """The ids of the jobs that improve the network. However often a demo is started, they are submitted once."""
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
                self.say(f"{killed}, which led, is killed: another one leads, and no job is lost")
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
        verdict = "the best now" if turn["promoted"] else "no better"
        self.say(
            f"turn {turn['turn']} of {self._loop['turns']}: {turn['games']:,} games played, "
            f"right in {turn['accuracy']:.0%} of known positions; "
            f"+{score['wins']} ={score['draws']} -{score['losses']} against the best so far: {verdict}"
        )

    def drain(self) -> None:
        said = 0
        for running in self._cluster.drain():
            if running != said:
                self.say(f"waiting for {running} running job(s) to end; Ctrl-C again stops them")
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
    """Watches until the last turn, until the time is up or a person stops it."""
    try:
        met = time.monotonic() < until and demo.watch(demo.submit(), until)
        demo.say(
            "that was all; scripts/demo --fresh starts over"
            if met
            else "the time is up; scripts/demo goes on from here"
        )
    except KeyboardInterrupt:
        met = False
        demo.say("stopping; a second start goes on from here")
    if not met:
        try:
            demo.drain()
        except KeyboardInterrupt:
            demo.say("stopping the running jobs; the next start runs them again")


def arguments() -> argparse.Namespace:
    flags = argparse.ArgumentParser(
        prog="scripts/demo",
        description="Three nodes make a player of connect four stronger, and one of them is killed.",
    )
    flags.add_argument("--fresh", action="store_true", help="forget what an earlier demo has learnt and start over")
    flags.add_argument("--quick", action="store_true", help="two short turns, in a folder of their own")
    flags.add_argument(
        "--seed",
        type=whole_number(0, MAX_SEED),
        default=SEED,
        metavar="K",
        help=f"another one, another player ({SEED})",
    )
    flags.add_argument("--json", action="store_true", help="end with one line for programs; all else goes to stderr")
    return flags.parse_args()


def main() -> int:
    """Exit code 0 when it came to its end, the time was up or a person stopped it; 1 if something went wrong."""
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
        demo.say(f"three nodes run; look at {cluster.url('box-1')}/dashboard. Their files are under {folder}")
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
        if "ratings" in demo.turns[-1]:  # which only the last turn tells
            console.print(versions_table(demo.turns[-1]))
        demo.say(f"the curves, and a game: {folder / 'report.html'}")
    if asked.json:
        print(json.dumps(summary(demo.turns)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
