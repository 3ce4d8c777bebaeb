"""The jobs of a run, and the faults that each one gets. The same seed gives the same faults for every release."""

from __future__ import annotations

import itertools
import random
from typing import NamedTuple

POWER_CUT, HANG, LOST_GPU, CRASH = "power cut", "hang", "lost GPU", "crash"
TARGET_SECONDS = {POWER_CUT: 35, HANG: 90, LOST_GPU: 20, CRASH: 3}  # from the fault to the next step


class Job(NamedTuple):
    name: str
    nodes: int = 1
    megabytes: int = 50
    seconds_per_save: int = 10
    installs_packages: bool = False  # otherwise every host already has PyTorch
    program: str = "train.py"


class Fault(NamedTuple):
    due: float  # seconds from the start of the measurement
    kind: str
    rank: int = 0
    blocks: bool = False  # whether a program on a lost GPU blocks, or crashes


Schedule = dict[Job, list[Fault]]
JOBS = (Job("first"), Job("second"), Job("gang", nodes=2))
# On such a link, one copy of a checkpoint takes 10 s.
SLOW_MEGABITS = 100
SLOW_LINK_JOBS = tuple(job._replace(megabytes=120, seconds_per_save=30, program="train_sharded.py") for job in JOBS)


def mixed(seconds: float, period: float, seed: int, jobs: tuple[Job, ...] = JOBS) -> Schedule:
    """One fault per job and period. The seed selects their order, moments and ranks, but not how many each kind has.

    The jobs take turns in the first 60% of a period, so that the last fault's cost falls within the run.
    """
    rng, kinds, blocks = random.Random(seed), itertools.cycle(TARGET_SECONDS), itertools.cycle((True, False))
    schedule: Schedule = {}
    for turn, job in enumerate(jobs):
        dealt = list(itertools.islice(kinds, round(seconds / period)))
        rng.shuffle(dealt)
        schedule[job] = [
            Fault(
                due=period * (index + 0.1 + 0.17 * turn + rng.uniform(0, 0.12)),
                kind=kind,
                rank=rng.randrange(job.nodes),
                blocks=kind == LOST_GPU and next(blocks),
            )
            for index, kind in enumerate(dealt)
        ]
    return schedule


def large(seconds: float) -> Schedule:
    """A plain power cut, and then one under a job that has much more to move."""
    return {
        Job("plain"): [Fault(0.1 * seconds, POWER_CUT)],
        Job("large", megabytes=2_000, seconds_per_save=60, installs_packages=True): [Fault(0.5 * seconds, POWER_CUT)],
    }
