"""Runs the benchmark that the package describes."""

from __future__ import annotations

import argparse
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bench import goodput
from bench.goodput import schedule
from bench.goodput.cluster import Training, cluster
from bench.goodput.faults import Faults
from bench.goodput.footprint import CpuMeter, trim_disks
from bench.goodput.project.gpu import EVENTS, HURRY, STEP_SECONDS, now
from bench.goodput.record import Record, read
from bench.goodput.summary import summarize
from bench.harness import ROOT
from tests.lab.lab import Lab, eventually, why_not

HEAD_START_SECONDS = 120  # of steps, for the jobs that start before the last one
FINISH_SECONDS = 600  # for the last recovery and the remaining steps at full speed
SAMPLE_SECONDS, TRIM_SECONDS, PROGRESS_SECONDS = 5, 30, 300


def main() -> None:
    options = _options()
    if not options.report:
        if reason := why_not():
            sys.exit(reason)
        seconds = 60 * (options.minutes or (5 if options.large else 20 if options.megabits else 60))
        jobs = schedule.SLOW_LINK_JOBS if options.megabits else schedule.JOBS
        mixed = schedule.mixed(seconds, 60 * options.every, options.seed, jobs)
        plan = schedule.large(seconds) if options.large else mixed
        options.raw.parent.mkdir(exist_ok=True)
        print(f"raw data: {options.raw}", flush=True)
        with cluster(plan, options.release, options.megabits) as lab:
            run(lab, plan, seconds, options)
    sys.exit(0 if summarize(read(options.report or options.raw)) else 1)


def run(lab: Lab, plan: schedule.Schedule, seconds: float, options: argparse.Namespace) -> None:
    record = Record(options.raw, lab.laptop.path(str(EVENTS)))
    steps = round((seconds + HEAD_START_SECONDS) / STEP_SECONDS)  # no job finishes during the measurement
    trainings: list[Training] = []
    for job in sorted(plan, key=lambda job: not job.installs_packages):  # the slowest to start comes first
        trainings.append(Training(lab, job, steps))
        eventually(lambda: record.newest("step", trainings[-1].job.name)["at"])

    undisturbed: dict[Training, str] = {}
    reference = _in_background(
        lambda: undisturbed.update((training, training.undisturbed_weights()) for training in trainings)
    )
    begin = record.add("begin", release=options.release, seed=options.seed, jobs=[job._asdict() for job in plan])
    record.say(f"all jobs are working; measuring for {seconds / 60:g} min")
    faults = Faults(lab, record, begin, begin + seconds, options.megabits)
    injectors = [_in_background(faults.inject, training, plan[training.job]) for training in trainings]
    record.add("end", cores=_keep_house(lab, record, trainings, begin, seconds))

    record.say("the jobs finish at full speed")
    lab.laptop.path(str(HURRY)).touch()
    deadline = now() + FINISH_SECONDS
    for thread in (*injectors, reference):
        thread.join(max(0, deadline - now()))
    for training in trainings:
        while (state := lab.job(training.id)["state"]) not in ("completed", "failed") and now() < deadline:
            time.sleep(1)
        record.collect()
        if state != "completed":
            result = f"missing, because the job is {state}"
        elif training not in undisturbed:
            result = "not compared, because the undisturbed run did not finish"
        else:
            result = "identical" if training.fetched_weights() == undisturbed[training] else "DIFFERENT"
        record.add("weights", job=training.job.name, result=result, history=lab.job(training.id)["history"])


def _keep_house(lab: Lab, record: Record, trainings: list[Training], begin: float, seconds: float) -> float:
    """Wait for the end of the measurement, and return the mean number of cores that it has used."""
    meter = CpuMeter()
    for elapsed in range(SAMPLE_SECONDS, int(seconds) + 1, SAMPLE_SECONDS):
        time.sleep(max(0, begin + elapsed - now()))
        record.collect()
        cores = meter.sample() / elapsed
        if elapsed % TRIM_SECONDS == 0:
            _in_background(trim_disks, lab)
        if elapsed == TRIM_SECONDS or elapsed % PROGRESS_SECONDS == 0:
            done = ", ".join(
                f"{training.job.name} {record.newest('step', training.job.name)['done']}" for training in trainings
            )
            record.say(f"steps: {done}; {cores:.2f} cores so far")
    return meter.sample() / seconds


def _in_background(function: Callable[..., None], *arguments: Any) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=goodput.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--minutes", type=float, help="length of the measurement (default: 60, 20 with --slow-link, 5 with --large)"
    )
    parser.add_argument("--every", type=float, default=10, help="minutes between a job's faults (default: 10)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the faults (default: 1)")
    parser.add_argument("--release", help="commit to install instead of this checkout")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--large", action="store_true", help="compare a plain power cut with a 2 GB job's")
    mode.add_argument(
        "--slow-link",
        dest="megabits",
        action="store_const",
        const=schedule.SLOW_MEGABITS,
        help="make a copy take a third of the time between saves (target: 85 %%)",
    )
    raw = ROOT / "data" / time.strftime("goodput-%Y%m%d-%H%M%S.jsonl")
    parser.add_argument("--raw", type=Path, default=raw, help="file for the raw data (default: a new one in data/)")
    parser.add_argument("--report", type=Path, help="raw data of an earlier run to summarize, instead of a new run")
    return parser.parse_args()


if __name__ == "__main__":
    main()
