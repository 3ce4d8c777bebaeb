"""What do distance and a slow link cost the user? Each row has a new lab with default settings. Needs root.

run      A far laptop runs ``cp a b`` after an edit, beside rsync, ssh and rsync over a shared connection.
reads    ``logs``, ``status``, ``why`` and ``jobs`` from that laptop.
leader   The leader is far from the other two hosts and the laptop.
copies   One host downloads slowly, and jobs on another write 30 MB.
entry    The slow host is the login's first address, and the project has 30 MB of new data.
sites    One host is far from the others, and jobs on another write 30 MB. How many bytes does the far one receive?
recovery The rows `copies` and `entry` after each other, each with another slow host.
offline  The laptop is offline for three minutes during ``run``. This row runs only if it is named.

Far is a round trip of 200 ms, and slow is 10 Mbit/s. A command's round trips are its extra time when it is far, divided
by 200 ms, so they need an idle machine.

Usage: python -m bench.far_apart [ROW ...] [--commit COMMIT] [--rounds N]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NamedTuple

from bench.goodput.cluster import install
from bench.harness import report
from tests.lab.lab import Lab, eventually
from tests.lab.machine import Folder, Machine
from tests.lab.sites import slow_link
from tests.support.repository import ROOT
from tests.support.terminals import OnTerminal

ROUND_TRIP_SECONDS = 0.2
FAR_BITS_PER_SECOND = 1e9
SLOW_MEGABITS = 10
LARGE_BYTES = 30_000_000
COPIED_JOBS = 8
MOVE_SECONDS = 90
OFFLINE_SECONDS = 180
SETTLE_SECONDS = 90  # until the nodes have noticed a new distance
FOLLOW_SECONDS = 30  # for the copies that are made in the background

RUN = "p2pctl run -- cp a b"
SSH = "ssh -o ControlMaster=auto -o ControlPath=~/.ssh/shared -o ControlPersist=600"
BY_HAND = f"""
rsync -a -e '{SSH}' ./ box-1:project/
{SSH} box-1 'cd project && cp a b'
rsync -a -e '{SSH}' box-1:project/ ./
"""


class Result(NamedTuple):
    name: str
    text: str
    figures: dict[str, Any]


class Situations:
    """The rows. Each time is the median of `rounds` runs, unless the row lists every run."""

    def __init__(self, lab: Lab, rounds: int) -> None:
        self._lab = lab
        self._rounds = rounds
        self._project = Folder(lab.laptop, "project")
        self._edits = 0

    def warm_up(self) -> None:
        """Wait until every host votes, and start its runner."""
        eventually(lambda: len(self._lab.get("/admin/voters")["voters"]) == len(self._lab.hosts))
        for name in self._lab.hosts:
            self._after_edit(f"p2pctl run --node {name} -- cp a b")

    def run(self) -> list[Result]:
        self._after_edit(BY_HAND)  # opens the shared connection
        return [
            self._near_and_far("run", partial(self._after_edit, RUN)),
            self._near_and_far("rsync, ssh and rsync", partial(self._after_edit, BY_HAND)),
        ]

    def reads(self) -> list[Result]:
        self._project.run("p2pctl run --name train -- echo trained")
        commands = ("logs train", "status", "why train", "jobs")
        return [self._near_and_far(words, partial(self._seconds, f"p2pctl {words}")) for words in commands]

    def leader(self) -> list[Result]:
        leader = self._lab.leader()
        self._lab.use(self._followers()[0])
        near = self._median(partial(self._after_edit, RUN))
        with self._far(leader):
            began = time.monotonic()
            at_first = self._after_edit(RUN)
            eventually(lambda: self._lab.leader() is not leader or time.monotonic() - began > MOVE_SECONDS)
            moved_after = None if self._lab.leader() is leader else time.monotonic() - began
            later = self._median(partial(self._after_edit, RUN))
        move = "the leader stays" if moved_after is None else f"leadership moves after {moved_after:.0f} s"
        text = f"{at_first:.1f} s instead of {near:.1f}; {move}; then {later:.1f} s, {later / near:.1f} times"
        figures = {"near": near, "at_first": at_first, "moved_after": moved_after, "later": later}
        return [Result("run with a far leader", text, figures)]

    def copies(self) -> list[Result]:
        worker, slow = self._followers()
        self._lab.use(worker)
        write_output = partial(self._write_output, worker)
        return [self._fast_and_slow("30 MB of output beside a slow host", slow, write_output, COPIED_JOBS)]

    def entry(self) -> list[Result]:
        slow = self._followers()[0]
        self._lab.use(slow)
        name = "30 MB of input with a slow first address"
        return [self._fast_and_slow(name, slow, self._upload, max(self._rounds, 2))]

    def sites(self) -> list[Result]:
        worker, far = self._followers()
        self._lab.use(worker)
        near = self._median(partial(self._write_output, worker))
        with self._far(far):
            time.sleep(SETTLE_SECONDS)
            before = far.received_bytes()
            seconds = statistics.median(self._write_output(worker) for _ in range(COPIED_JOBS))
            time.sleep(FOLLOW_SECONDS)
            share = (far.received_bytes() - before) / (COPIED_JOBS * LARGE_BYTES)
        text = f"{seconds:.1f} s instead of {near:.1f}; the far host receives {share:.2f} times the outputs"
        return [Result("30 MB of output beside a far host", text, {"near": near, "far": seconds, "crossed": share})]

    def recovery(self) -> list[Result]:
        """Each host is slow in turn, so the nodes remember rates that no longer hold."""
        first, second = self._followers()
        leader, results = self._lab.leader(), []
        for slow, workers in ((first, (leader, second)), (second, (leader, first))):
            self._lab.use(leader)
            slow.limit_download(megabits=SLOW_MEGABITS)
            seconds = [self._write_output(worker) for worker in workers for _ in range(COPIED_JOBS // 2)]
            slow.limit_download(megabits=None)
            text = ", ".join(f"{figure:.1f}" for figure in seconds)
            results.append(Result(f"30 MB of output while {slow.name} is slow", f"{text} s", {"slow": seconds}))
        self._lab.use(leader)
        return [*results, self._fast_and_slow("then 30 MB of input through a slow host", leader, self._upload, 3)]

    def _write_output(self, worker: Machine) -> float:
        program = f"head -c {LARGE_BYTES} /dev/urandom > output"
        seconds = self._seconds(f"p2pctl run --node {worker.name} -- sh -c '{program}'")
        self._project.path("output").unlink()
        return seconds

    def _upload(self) -> float:
        self._project.write({"data.bin": os.urandom(LARGE_BYTES)})
        return self._seconds("p2pctl run -- test -s data.bin")

    def offline(self) -> list[Result]:
        laptop = self._lab.laptop
        run = "p2pctl run -- sh -c 'echo step $((1 + 1)); sleep 30; echo done > result'"
        scripted = Folder(laptop, "scripted")
        scripted.write({"a": "input"})
        with OnTerminal(laptop.login("-c", f"cd project && {run}"), cwd=ROOT, env=os.environ) as terminal:
            script = scripted.start(run, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            assert script.stdout is not None
            script.stdout.readline()
            eventually(lambda: "step 2" in terminal.raw)
            terminal.clear()
            laptop.disconnect()
            time.sleep(OFFLINE_SECONDS)
            lines = [line for line in terminal.raw.split("\n") if line.strip()]
            laptop.reconnect()
            code = terminal.end()
            script.communicate()
        has_files = self._project.path("result").exists()
        text = f"exits with {code}, {'with' if has_files else 'without'} the files; lines while offline: {len(lines)}"
        return [
            Result("offline, on a terminal", text, {"exit_code": code, "has_files": has_files, "lines": lines}),
            Result("offline, in a script", f"exits with {script.returncode}", {"exit_code": script.returncode}),
        ]

    def _near_and_far(self, name: str, measure: Callable[[], float]) -> Result:
        near = self._median(measure)
        with self._far(self._lab.laptop):
            far = self._median(measure)
        round_trips = (far - near) / ROUND_TRIP_SECONDS
        text = f"{far:.1f} s instead of {near:.1f}: {round_trips:.0f} round trips"
        return Result(f"{name} from a far laptop", text, {"near": near, "far": far, "round_trips": round_trips})

    def _fast_and_slow(self, name: str, host: Machine, measure: Callable[[], float], count: int) -> Result:
        """The slow runs come first, so that the cluster has never seen the link when it was fast."""
        host.limit_download(megabits=SLOW_MEGABITS)
        slow = [measure() for _ in range(count)]
        host.limit_download(megabits=None)
        fast = self._median(measure)
        listed = ", ".join(f"{seconds:.1f}" for seconds in slow)
        return Result(name, f"{listed} s instead of {fast:.1f}", {"fast": fast, "slow": slow})

    def _far(self, machine: Machine) -> AbstractContextManager[None]:
        return slow_link(self._lab, machine, round_trip_seconds=ROUND_TRIP_SECONDS, bits_per_second=FAR_BITS_PER_SECOND)

    def _followers(self) -> list[Machine]:
        leader = self._lab.leader()
        return [host for host in self._lab.hosts.values() if host is not leader]

    def _median(self, measure: Callable[[], float]) -> float:
        return statistics.median(measure() for _ in range(self._rounds))

    def _after_edit(self, script: str) -> float:
        self._edits += 1
        content = "a line\n" * self._edits  # rsync misses an edit that keeps the size within one second
        self._project.write({"a": content})
        seconds = self._seconds(script)
        assert self._project.path("b").read_text() == content, f"b was not brought back by: {script}"
        return seconds

    def _seconds(self, script: str) -> float:
        began = time.monotonic()
        self._project.run(script)
        return time.monotonic() - began


ROWS = {
    "run": Situations.run,
    "reads": Situations.reads,
    "leader": Situations.leader,
    "copies": Situations.copies,
    "entry": Situations.entry,
    "sites": Situations.sites,
    "recovery": Situations.recovery,
    "offline": Situations.offline,
}


def measure_row(row: str, commit: str | None, rounds: int) -> list[Result]:
    with Lab(preinstalled=True) as lab:
        install(lab, commit)
        lab.up()
        situations = Situations(lab, rounds)
        situations.warm_up()
        return ROWS[row](situations)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help="rows to measure (default: all but offline)")
    parser.add_argument("--commit", help="commit whose client and nodes are measured (default: this checkout)")
    parser.add_argument("--rounds", type=int, default=3, help="runs per figure (default: 3)")
    options = parser.parse_args()
    rows = options.rows or [row for row in ROWS if row != "offline"]
    if not set(rows) <= set(ROWS):
        parser.error(f"the rows are {', '.join(ROWS)}")
    results = []
    for row in rows:
        for result in measure_row(row, options.commit, options.rounds):
            print(f"{result.name}: {result.text}", flush=True)
            results.append(result)
    report(
        f"Machines that are far apart, at {options.commit or 'this checkout'}",
        [(result.name, result.text) for result in results],
        {result.name: result.figures for result in results},
    )


if __name__ == "__main__":
    main()
