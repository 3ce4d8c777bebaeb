"""Compares the loop of ``config/jobs.yaml`` on three nodes with the same programs in one folder.

Both sides play the same number of games on the same cores, with one program on each core at a time. They run one after
the other, once for each seed. `bench.one_folder` applies the loop's triggers, stages and gate without the
orchestrator. ``--scale`` multiplies the games and steps of all jobs. The two best networks of a seed then play 1,000
games, and are judged on solved positions.

A training's *delay* is the time from the exit of the player that triggers it to its own start. All slots are taken
until that exit. The *share of slot time* is the time in which a core ran none of the programs, from the start of the
first player to that of the last. The nodes also take CPU time from the running programs, so that is reported beside it.

Exits with 1 if the fleet's win rate is more than two standard errors below 50 %, if a delay exceeds 1 s, or if players
take a minute and the share exceeds 3 %. The last two targets need an idle machine.

Usage: python -m bench.shipped_loop [--batches 50] [--scale 0.5] [--seeds 1 2 3] [--cores 2]
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from statistics import mean, median, stdev
from typing import Any, NamedTuple

import psutil
import yaml

from bench.harness import delete_run, new_folder, report
from bench.one_folder import OneFolder
from examples.learner.game import load_rules
from examples.learner.judging import measured_accuracy
from examples.learner.models import load_model
from tests.support.nodes import ClusterProcesses, NodeProcess, queue_of, runner_and_jobs
from tests.support.shipped_loop import (
    GAME,
    SELFPLAY,
    TRAINING,
    download,
    one_core_flags,
    shipped_kinds,
    win_rate,
)

NODES = 3
MOST_DELAY_SECONDS = 1.0
MOST_SHARE, LONG_JOB_SECONDS = 0.03, 60.0
LOOK_SECONDS = 2.0
TRIGGER = shipped_kinds()[TRAINING]["populate"]["after"][f"{GAME}-games"]
# Appends the program's kind, start and end to a file. Its arguments are that file, the kind and the command.
TIMED = 'file=$0 kind=$1; shift; start=$(date +%s.%N); "$@" && echo "$kind $start $(date +%s.%N)" >> "$file"'


class Run(NamedTuple):
    """Of one program."""

    kind: str
    start: float
    end: float


class Side(NamedTuple):
    seconds: float
    player_seconds: float
    delays_seconds: list[float]  # of each training
    idle_share: float  # of slot time
    accuracy: float | None

    def __str__(self) -> str:
        work = f"{self.seconds:.0f} s, {self.player_seconds:.1f} s per player, {len(self.delays_seconds)} trainings"
        return f"{work}, {self.idle_share:.2%} of slot time without a program, {self.accuracy:.1%} best moves"


class Comparison(NamedTuple):
    """For one seed."""

    fleet: Side
    folder: Side
    nodes_cpu_share: float
    win_rate: float  # of the fleet


def scaled_kinds(factor: float, batches: int, seed: int, times: Path) -> dict[str, Any]:
    """`seed` becomes the leading digits of every job's seed."""
    kinds = shipped_kinds()
    for name, kind in kinds.items():
        command = [word.replace("{seed}", f"{seed}000{{seed}}") for word in kind["command"]]
        kind["command"] = ["sh", "-c", TIMED, str(times), name, *command]
        for count in {"games", "steps"} & kind["params"].keys():
            kind["params"][count] = round(kind["params"][count] * factor)
    kinds[SELFPLAY]["populate"]["total"] = batches
    return kinds


def run_fleet(folder: Path, kinds: dict[str, Any], slots: int) -> float:
    """Leaves the best network in ``best``. Returns the share of the cores' time that the nodes and runners used."""
    (file := folder / "jobs.yaml").write_text(yaml.safe_dump({"kinds": kinds}))
    flags = ["--jobs-file", str(file), *one_core_flags(folder)]
    without_slot = {f"n{number}": ["--no-worker"] for number in range(slots + 1, NODES + 1)}
    with ClusterProcesses(folder, NODES, flags=flags, settings={}, each=without_slot) as cluster:
        node = cluster.start(voters=NODES).leader()
        began, before = time.monotonic(), own_cpu_seconds(cluster)
        wait_until_finished(node, kinds[SELFPLAY]["populate"]["total"])
        share = (own_cpu_seconds(cluster) - before) / (slots * (time.monotonic() - began))
        download(node, "hex5-best", folder / "best")
    return share


def own_cpu_seconds(cluster: ClusterProcesses) -> float:
    """Of the nodes and their runners, without the jobs."""
    nodes = [psutil.Process(node.process.pid) for node in cluster.all if node.process is not None]
    seconds = 0.0
    for process in {*nodes, *runner_and_jobs(*cluster.all)}:
        with suppress(psutil.Error):  # a job may exit meanwhile
            if "P2P_JOB_DIR" not in process.environ():
                seconds += sum(process.cpu_times()[:2])
    return seconds


def wait_until_finished(node: NodeProcess, batches: int) -> None:
    while True:
        time.sleep(LOOK_SECONDS)
        jobs = queue_of(node).values()
        if errors := [job["error"] for job in jobs if job["state"] == "failed"]:
            raise SystemExit(f"a job has failed: {errors[0]}")
        if jobs and all(job["state"] == "completed" for job in jobs):
            node.request("POST", "/populator/populate")  # a trigger may be due
            targets = node.request("GET", "/populator")[1]["details"]["targets"]
            if targets[SELFPLAY]["submitted"] == batches and not any(kind["unfinished"] for kind in targets.values()):
                return


def idle_share(runs: list[Run], slots: int) -> float:
    """From the moment at which all slots have started to the start of the last player."""
    starts = sorted(run.start for run in runs if run.kind == SELFPLAY)
    first, last = starts[slots - 1], starts[-1]
    busy = sum(max(min(run.end, last) - max(run.start, first), 0) for run in runs)
    return 1 - busy / (slots * (last - first))


def delay_of(training: Run, runs: list[Run]) -> float:
    """The time from the exit of the player that triggered it, or of the previous training if that was later."""
    previous = [run for run in runs if run.kind == TRAINING and run.start < training.start]
    used_until = max((run.start for run in previous), default=0.0)
    exits = sorted(run.end for run in runs if run.kind == SELFPLAY and used_until < run.end < training.start)
    return training.start - max([*exits[:TRIGGER], *(run.end for run in previous)])


def side_of(folder: Path, slots: int) -> Side:
    lines = map(str.split, (folder / "times").read_text().splitlines())
    runs = [Run(kind, float(start), float(end)) for kind, start, end in lines]
    return Side(
        seconds=max(run.end for run in runs) - min(run.start for run in runs),
        player_seconds=mean(run.end - run.start for run in runs if run.kind == SELFPLAY),
        delays_seconds=[round(delay_of(run, runs), 3) for run in runs if run.kind == TRAINING],
        idle_share=idle_share(runs, slots),
        accuracy=measured_accuracy(load_rules(GAME), GAME, load_model(folder / "best/network.npz")),
    )


def compare(seed: int, *, scale: float, batches: int, slots: int) -> Comparison:
    folder = new_folder()
    try:
        (fleet := folder / "fleet").mkdir()
        (plain := folder / "plain").mkdir()
        nodes_share = run_fleet(fleet, scaled_kinds(scale, batches, seed, fleet / "times"), slots)
        print(f"seed {seed}, three nodes: {(ours := side_of(fleet, slots))}", flush=True)
        versions = OneFolder(plain, scaled_kinds(scale, batches, seed, plain / "times")).run(slots)
        (plain / "best").symlink_to(versions["hex5-best"][-1])
        print(f"seed {seed}, one folder: {(theirs := side_of(plain, slots))}", flush=True)
        return Comparison(ours, theirs, nodes_share, win_rate(fleet / "best", plain / "best"))
    finally:
        delete_run(folder)


def targets(compared: list[Comparison]) -> list[tuple[str, str, bool]]:
    """Each with its measured value, and whether it was missed. A single seed has no error, and cannot miss 50 %."""
    rates = [comparison.win_rate for comparison in compared]
    wins, is_weaker = ", ".join(f"{rate:.1%}" for rate in rates), False
    if len(rates) > 1:
        error = stdev(rates) / len(rates) ** 0.5
        wins, is_weaker = f"{mean(rates):.1%} +- {error:.1%} ({wins})", mean(rates) + 2 * error < 0.5
    delays = [delay for comparison in compared for delay in comparison.fleet.delays_seconds]
    delay = f"{median(delays):.2f} s, and at most {max(delays):.2f} s"
    share = mean(comparison.fleet.idle_share for comparison in compared)
    has_long_jobs = all(comparison.fleet.player_seconds >= LONG_JOB_SECONDS for comparison in compared)
    return [
        ("the nodes' network wins against the folder's", wins, is_weaker),
        ("from a player's exit to its training", delay, max(delays) > MOST_DELAY_SECONDS),
        ("the orchestrator's share of slot time", f"{share:.2%}", has_long_jobs and share > MOST_SHARE),
    ]


def main() -> None:
    cores = sorted(os.sched_getaffinity(0))[:NODES]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--batches", type=int, default=50, help="number of players' jobs on each side")
    parser.add_argument("--scale", type=float, default=0.5, help="size of the jobs, against the shipped ones")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="one seed for each comparison")
    parser.add_argument("--cores", type=int, default=min(len(cores), 2), choices=range(1, len(cores) + 1))
    options = parser.parse_args()
    if options.batches <= options.cores or options.scale < 0.1:
        parser.error("--batches must exceed --cores, and --scale must be at least 0.1")
    os.sched_setaffinity(0, cores[: options.cores])  # the nodes and the programs inherit that
    compared = [
        compare(seed, scale=options.scale, batches=options.batches, slots=options.cores) for seed in options.seeds
    ]
    measured = targets(compared)
    rows = [(name, f"{value} (MISSED)" if is_missed else value) for name, value, is_missed in measured]
    rows.append(("the nodes' share of CPU time", f"{mean(each.nodes_cpu_share for each in compared):.2%}"))
    games = options.batches * round(shipped_kinds()[SELFPLAY]["params"]["games"] * options.scale)
    seeds = [each._asdict() | {"fleet": each.fleet._asdict(), "folder": each.folder._asdict()} for each in compared]
    line = {"bench": "shipped_loop", "games": games, "seeds": seeds}
    report(f"The shipped loop: {games:,} games on {options.cores} cores", rows, line)
    sys.exit(any(is_missed for _, _, is_missed in measured))


if __name__ == "__main__":
    main()
