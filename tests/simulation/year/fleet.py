"""The jobs.yaml of the simulated fleet, and the work that it declares."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from coordination.space.amounts import Space
from tests.simulation.copies.world import GB, MB
from tests.simulation.learning.definitions import FOLDER, Definition
from tests.simulation.learning.scenario import DAY, HOUR

MACHINES, GPUS = 5, 5
TIME_ZONE, NIGHTLY_CRON = "Europe/Berlin", "30 2 * * *"  # spring skips this time, and autumn repeats it
NIGHTLY, LOOP = "nightly", "league"
HOARDED = "experiment"  # the kind that the user of `hoarder` submits
BROKEN = "ImportError: broken"  # the error of a broken deploy


class Program(NamedTuple):
    mean_seconds: float
    size_bytes: int  # of its outputs
    files: int


# A job costs the real leader the same whatever its duration, so long jobs are what makes a year affordable.
PROGRAMS = {
    "selfplay": Program(12 * HOUR, 100 * MB, 100),
    "training": Program(HOUR, 200 * MB, 4),
    "gauntlet": Program(HOUR, 200 * MB, 4),
    "report": Program(HOUR, 10 * MB, 10),
    "match": Program(3 * HOUR, 10 * MB, 10),
    "summary": Program(HOUR, 10 * MB, 2),
    HOARDED: Program(2 * HOUR, 2 * GB, 2),
}
# The self-play guide's file, with smaller counts.
GUIDE = Definition(players=30, window="last100", after=5, keeps=(100, 5, 5))


class Work(NamedTuple):
    """A series, a schedule or a loop. Without a fault, one of its jobs completes at least every `period_seconds`. If
    they keep failing, an alert says so within `alert_seconds` of the first failed attempt, or of the last of
    `failed_jobs`. Each attempt waits for a GPU for a random time, so no duration bounds the failures of a series."""

    name: str
    kind: str
    size: int | None
    period_seconds: float
    alert_seconds: float
    failed_jobs: int = 0

    def __str__(self) -> str:
        return self.name if self.size is None else f"{self.name} size={self.size}"


def _series(kind: str, period_seconds: float) -> list[Work]:
    return [Work(kind, kind, size, period_seconds, alert_seconds=2 * HOUR, failed_jobs=5) for size in GUIDE.sizes]


SELFPLAY, TRAINING, GAUNTLET = _series("selfplay", DAY), _series("training", 36 * HOUR), _series("gauntlet", 36 * HOUR)
SCHEDULED = Work(NIGHTLY, "report", None, 31 * HOUR, alert_seconds=52 * HOUR)
LOOPED = Work(LOOP, "summary", None, DAY, alert_seconds=DAY)


DECLARED = [*SELFPLAY, *TRAINING, *GAUNTLET, SCHEDULED, LOOPED]


def work_of(job: Mapping[str, Any], declared: list[Work]) -> Work | None:
    """None for the loop's matches, whose success does not complete an iteration."""
    size = int(job["command"][1])
    return next((work for work in declared if work.kind == job["kind"] and work.size in (None, size)), None)


LARGE_DISK = Space(400 * GB, 1_000_000)


def jobs_file(revision: int) -> str:
    return json.dumps(_learning_fleet(revision))


def _learning_fleet(revision: int) -> dict[str, Any]:
    kinds = {name: kind.as_yaml(revision) for name, kind in GUIDE.kinds.items()}
    other = {"working_dir": FOLDER, "params": {"size": 9}, "outputs": ["out"], "keep": 5}
    kinds |= {name: other | {"command": [f"./{name}", "{size}"]} for name in ("report", "match", "summary", HOARDED)}
    kinds["report"] |= {"inputs": {"best": "best-9@latest"}, "publish": "report"}
    for name, kind in kinds.items():
        kind |= {"requires": {"gpus": 1}, "priority": 50 if name == "selfplay" else 60}
    iteration = [{"kind": "match", "array": 2}, {"kind": "summary", "depends_on": ["#0"]}]
    return {
        "kinds": kinds,
        "schedules": {NIGHTLY: {"cron": NIGHTLY_CRON, "timezone": TIME_ZONE, "job": {"kind": "report"}}},
        "loops": {LOOP: {"jobs": iteration, "on_failure": "retry"}},
    }
