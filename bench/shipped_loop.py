"""Compares the loop of ``config/jobs.yaml`` on three nodes with the same programs in one folder.

Both sides play the same number of games on the same cores, with one program on each core at a time. They run one after
the other. `bench.one_folder` applies the loop's triggers, stages and gate without the orchestrator. All jobs are
made longer by the factor that gives a player ``--job-seconds`` of CPU time with a trained network.

The *share of slot time* is the time in which a core ran none of the programs, from the start of the first player to
that of the last. Work is always waiting then. The nodes also take CPU time from the running programs, so that is
reported beside it. The last rows judge the two best networks on solved positions, and in 1,000 games.

Exits with 1 if the share misses its target, which is meant for jobs of a minute on an idle machine.

Usage: python -m bench.shipped_loop [--batches 6] [--job-seconds 60] [--cores 2]
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

import numpy as np
import psutil
import yaml
from threadpoolctl import threadpool_limits

from bench.harness import delete_run, new_folder, report
from bench.one_folder import OneFolder
from examples.learner.game import load_rules
from examples.learner.judging import measured_accuracy
from examples.learner.models import load_model, new_model
from examples.learner.selfplay import AT_ONCE, play
from examples.learner.training import learn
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
MOST_SHARE = 0.03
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
    trainings: int
    training_delay_seconds: float  # the longest
    idle_share: float  # of slot time
    accuracy: float | None

    def __str__(self) -> str:
        work = f"{self.seconds:.0f} s, {self.player_seconds:.0f} s per player, {self.trainings} trainings"
        delay = f"each within {self.training_delay_seconds:.2f} s of a player's exit"
        return f"{work}, {delay}; {self.idle_share:.2%} of slot time without a program"


def player_cpu_seconds(kinds: dict[str, Any]) -> float:
    """An estimate for one job as it is shipped. A network plays shorter games after its first training."""
    rules, rng, params = load_rules(GAME), np.random.default_rng(1), kinds[SELFPLAY]["params"]
    network = new_model(rules, seed=0)
    with threadpool_limits(1):
        learn(rules, network, play(rules, network, AT_ONCE, simulations=32, rng=rng), steps=100, rng=rng)
        began = time.process_time()
        play(rules, network, 2 * AT_ONCE, simulations=params["simulations"], rng=rng)
    return float((time.process_time() - began) * params["games"] / (2 * AT_ONCE))


def scaled_kinds(factor: float, batches: int, times: Path) -> dict[str, Any]:
    kinds = shipped_kinds()
    for name, kind in kinds.items():
        kind["command"] = ["sh", "-c", TIMED, str(times), name, *kind["command"]]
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
        trainings=sum(run.kind == TRAINING for run in runs),
        training_delay_seconds=max((delay_of(run, runs) for run in runs if run.kind == TRAINING), default=0.0),
        idle_share=idle_share(runs, slots),
        accuracy=measured_accuracy(load_rules(GAME), GAME, load_model(folder / "best/network.npz")),
    )


def main() -> None:
    cores = sorted(os.sched_getaffinity(0))[:NODES]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--batches", type=int, default=6, help="number of players' jobs on each side")
    parser.add_argument("--job-seconds", type=float, default=60, help="CPU time of one player's job")
    parser.add_argument("--cores", type=int, default=min(len(cores), 2), choices=range(1, len(cores) + 1))
    options = parser.parse_args()
    if options.batches <= options.cores or options.job_seconds < 1:
        parser.error("--batches must exceed --cores, and --job-seconds must be at least 1")
    os.sched_setaffinity(0, cores[: options.cores])  # the nodes and the programs inherit that
    factor = options.job_seconds / player_cpu_seconds(shipped_kinds())
    folder = new_folder()
    try:
        (fleet := folder / "fleet").mkdir()
        (plain := folder / "plain").mkdir()
        nodes_share = run_fleet(fleet, scaled_kinds(factor, options.batches, fleet / "times"), options.cores)
        print(f"three nodes: {(ours := side_of(fleet, options.cores))}", flush=True)
        kinds = scaled_kinds(factor, options.batches, plain / "times")
        (plain / "best").symlink_to(OneFolder(plain, kinds).run(options.cores)["hex5-best"][-1])
        theirs, against_plain = side_of(plain, options.cores), win_rate(fleet / "best", plain / "best")
    finally:
        delete_run(folder)
    games, is_missed = options.batches * kinds[SELFPLAY]["params"]["games"], ours.idle_share > MOST_SHARE
    rows = [
        ("three nodes", str(ours)),
        ("one folder", str(theirs)),
        ("the orchestrator's share of slot time", f"{ours.idle_share:.2%} ({'MISSED' if is_missed else 'met'}: 3%)"),
        ("the nodes' share of CPU time", f"{nodes_share:.2%}"),
        ("best moves in solved positions", f"{ours.accuracy:.1%} on three nodes, {theirs.accuracy:.1%} in one folder"),
        ("the nodes' network against the folder's", f"wins {against_plain:.1%}"),
    ]
    line = {"bench": "shipped_loop", "games": games, "fleet": ours._asdict(), "folder": theirs._asdict()}
    line |= {"nodes_cpu_share": nodes_share, "win_rate": against_plain}
    report(f"The shipped loop: {games:,} games on {options.cores} cores", rows, line)
    sys.exit(is_missed)


if __name__ == "__main__":
    main()
