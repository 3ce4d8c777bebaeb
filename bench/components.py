"""Measures a learner and its players on the lab's three hosts, with default settings. Needs root.

`delivery` is the time from the end of a save until the last player has the model, and the traffic that it causes.
`replacement` is the time from the power cut of a player's host until the player's program runs on another.

Usage: python -m bench.components [delivery] [replacement] [--age SECONDS]
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from bench.harness import report
from tests.lab.checkpoints import HOSTS
from tests.lab.components import ComponentRun
from tests.lab.lab import Lab, eventually, why_not
from tests.lab.machine import Machine

DELIVERY_TARGET_SECONDS, REPLACEMENT_TARGET_SECONDS = 20, 45
PLAYERS = 20
PAUSES_SECONDS = (5, 5, 5, 5, 60)  # between a delivery and the next save
SETTLE_SECONDS = 5  # for the traffic after a delivery, such as the snapshot's second copy
# Seven copies fill the four cores of a host, so the learner and 20 players need all three.
JOB = """
gpus: 0
cpus: 0.55
components:
  learner: {{command: python3 learn.py {megabytes}, node: box-1, ports: [9999]}}
  players: {{command: python3 play.py {megabytes}, {players}, needs: [learner], follow: {{models: learner}}}}
"""
LEARNER = """
import os, socket, sys, time
server = socket.create_server(("127.0.0.1", 9999))
os.makedirs("models", exist_ok=True)
for number in range(1, 1000):
    while not os.path.exists(f"/tmp/save-{os.environ['P2P_JOB_ID']}-{number}"):
        print("training", flush=True)
        time.sleep(0.5)
    mark = number.to_bytes(8, "big")
    content = mark + os.urandom(int(sys.argv[1]) * 1_000_000 - 16) + mark
    with open("models/model", "wb") as file:
        file.write(content)
    print(f"saved {number} at {time.time()}", flush=True)
"""
PLAYER = """
import os, socket, sys, time
connection = socket.create_connection(("127.0.0.1", 9999))
print(f"started at {time.time()}", flush=True)
known = None
while True:
    if os.path.exists("models/model"):
        with open("models/model", "rb") as file:
            mark = file.read(8)
            file.seek(int(sys.argv[1]) * 1_000_000 - 8)
            assert file.read() == mark, "half of a save"
        if mark != known:
            known = mark
            print(f"has {int.from_bytes(mark, 'big')} at {time.time()}", flush=True)
    time.sleep(0.2)
"""


class Figure(NamedTuple):
    name: str
    seconds: float
    target: float
    details: str

    def __str__(self) -> str:
        missed = "  MISSED" * (self.seconds > self.target)
        return f"{self.seconds:.1f} s  [target: {self.target} s]{missed}  {self.details}"


def start(lab: Lab, name: str, megabytes: int, players: str) -> ComponentRun:
    files = {"p2p.yaml": JOB.format(megabytes=megabytes, players=players), "learn.py": LEARNER, "play.py": PLAYER}
    run = ComponentRun(lab, lab.laptop, name, files)
    run.wait_until_running()
    return run


def times(run: ComponentRun, component: str, event: str) -> list[float]:
    """Wait until the newest attempt of each copy has printed the event, and return the times."""

    def time_in(text: str) -> float | None:
        return float(found[1]) if (found := re.search(rf"{event} at (\S+)\n", text)) else None

    return [run.wait_until(lambda copy=copy: time_in(run.stdout(copy))) for copy in run.copies(component)]  # type: ignore[misc]


def save(run: ComponentRun, number: int) -> list[float]:
    """Make the learner save, and return the seconds until each player had the model."""
    run.lab["box-1"].path(f"/tmp/save-{run.id}-{number}").touch()
    (saved,) = times(run, "learner", f"saved {number}")
    return [received - saved for received in times(run, "players", f"has {number}")]


def traffic(lab: Lab) -> dict[str, tuple[int, int]]:
    return {name: (host.sent_bytes(), host.received_bytes()) for name, host in lab.hosts.items()}


def delivery(lab: Lab, options: argparse.Namespace) -> Iterator[Figure]:
    with closing(start(lab, "delivery", options.megabytes, f"count: {PLAYERS}")) as run:
        assert {copy["worker"] for copy in run.copies("players")} == lab.hosts.keys()
        for number, pause in enumerate(PAUSES_SECONDS, 1):
            time.sleep(pause - SETTLE_SECONDS)
            before = traffic(lab)
            seconds = save(run, number)
            time.sleep(SETTLE_SECONDS)
            megabytes = ", ".join(
                f"{name} {(sent - before[name][0]) / 1e6:.0f}/{(received - before[name][1]) / 1e6:.0f}"
                for name, (sent, received) in traffic(lab).items()
            )
            name = f"save {number}, after a pause of {pause} s, reaches {PLAYERS} players"
            details = f"the first after {min(seconds):.1f} s; MB sent/received: {megabytes}"
            yield Figure(name, max(seconds), DELIVERY_TARGET_SECONDS, details)
        assert {copy["attempt"] for copy in run.copies()} == {1}, run.describe()
    run.wait_until_gone()


def replacement(lab: Lab, options: argparse.Namespace) -> Iterator[Figure]:
    """The replacement starts with the current model, which its host does not have yet."""
    with closing(start(lab, "replacement", options.megabytes, "count: 1, not-node: box-1")) as run:
        for number, (age, is_leader) in enumerate([(options.age, False), (0, True), (0, False)], 1):
            save(run, number)
            (started,) = times(run, "players", "started")
            host = lab[run.copies("players")[0]["worker"]]
            make_leader(lab, host if is_leader else lab["box-1"])
            time.sleep(max(0, started + age - time.time()))
            cut = time.time()
            host.cut_power()
            run.wait_until_running()
            (again,), (has_model,) = times(run, "players", "started"), times(run, "players", f"has {number}")
            assert run.attempts("learner") == [1], run.describe()
            name = f"a player that ran for {cut - started:.0f} s{' on the leader' * is_leader} is replaced"
            yield Figure(
                name, again - cut, REPLACEMENT_TARGET_SECONDS, f"it has the model after {has_model - cut:.1f} s"
            )
            lab.revive()


def make_leader(lab: Lab, host: Machine) -> None:
    eventually(
        lambda: lab.leader() is host or lab.laptop.attempt(f"p2pctl cluster transfer --to {host.name}").returncode == 0
    )


ROWS = {"delivery": delivery, "replacement": replacement}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"rows to run: {', '.join(ROWS)} (default: all)")
    parser.add_argument("--megabytes", type=int, default=50, help="size of the model (default: 50)")
    parser.add_argument("--megabits", type=int, help="download rate of each host (default: unlimited)")
    parser.add_argument("--age", type=int, default=0, help="seconds for which the first lost player runs (default: 0)")
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"unknown row: {', '.join(sorted(unknown))}")
    if reason := why_not():
        sys.exit(reason)
    figures = []
    with Lab(HOSTS, preinstalled=True) as lab:
        lab.install()
        lab.up()
        for row in options.rows or ROWS:
            for host in lab.hosts.values() if options.megabits else ():
                host.limit_download(megabits=options.megabits)
            for figure in ROWS[row](lab, options):
                figures.append(figure)
                print(f"{figure.name}: {figure}", flush=True)
    missed = [figure.name for figure in figures if figure.seconds > figure.target]
    line = {"bench": "components", "seconds": [round(figure.seconds, 1) for figure in figures], "missed": missed}
    report(
        f"Components, with a model of {options.megabytes} MB", [(figure.name, str(figure)) for figure in figures], line
    )
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
