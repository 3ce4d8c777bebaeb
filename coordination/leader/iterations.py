"""What comes next in a training loop. Pure.

The queue has all that there is to know of a loop, so any leader can go on with it:

- the newest version of the files ``loops/NAME`` is its state, and the tags of that version say how far it is;
- the newest job of the group ``loops/NAME`` whose unique key ends with ``/last`` says what was submitted last, and from
  which state that began.

                     the newest last job began with the newest state …
    no:  start      (`until` is reached: over)
    yes: under way -> completed: keep what it has left as the next version, and look again
                   -> failed, cancelled: paused

A leader may die between any two of these steps; the next one finds what was done. When somebody drops the state, or
puts another in its place, the newest job has begun with something else, and so the loop starts from what is there now.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Any, NamedTuple, Self

from coordination.jobs.training_loops import ITERATION, STATE, TrainingLoop
from coordination.reads.files import Version

LAST = "last"
DONE = "done"
MOST_LAG = 4.0  # times the weight of the loop that is ahead


class Step(Enum):
    """What a loop needs now."""

    START = "the next iteration"
    UNDER_WAY = "to wait for its jobs"
    KEEP = "to keep what its last job has left"
    PAUSED = "somebody who looks at what has failed"
    OVER = "nothing"


class Progress(NamedTuple):
    """How far a loop is, by the newest version of its state."""

    version: int = 0  # 0: there is none
    root: str = ""
    iteration: int = 0  # 0 also for a state that a person has put there without a tag
    numbers: Mapping[str, float] = {}  # of those in `until`

    @classmethod
    def of(cls, loop: TrainingLoop, state: Version | None) -> Self:
        if state is None:
            return cls()
        numbers = {
            name: number for name in {ITERATION, *loop.until} if (number := _tagged(state.tags, name)) is not None
        }
        return cls(state.version, state.root, int(numbers.pop(ITERATION, 0)), numbers)

    def is_enough(self, loop: TrainingLoop) -> bool:
        """Whether `until` is reached, as it stands in the file now: who raises it later has the loop go on."""
        reached = {**self.numbers, ITERATION: self.iteration}
        return self.version > 0 and any(reached.get(name, float("-inf")) >= least for name, least in loop.until.items())

    def in_words(self, loop: TrainingLoop, *, is_over: bool = False) -> str:
        """``iteration 13 is under way; accuracy 0.93 of 0.95``"""
        now = f"done after iteration {self.iteration}" if is_over else f"iteration {self.iteration + 1} is under way"
        numbers = [f"{name} {number:g} of {loop.until[name]:g}" for name, number in sorted(self.numbers.items())]
        return "; ".join([now, *numbers])


class LastJob(NamedTuple):
    """The last job of the iteration that was submitted last."""

    id: str
    state: str
    batch: str  # what the unique keys of its iteration begin with
    iteration: int
    root: str  # of the state that it began with
    result: Any
    record: Mapping[str, Any] = {}  # all that the queue says of it

    @classmethod
    def of(cls, record: Mapping[str, Any]) -> Self:
        batch = record["unique_key"].rpartition("/")[0]
        root = record["inputs"].get(STATE, {}).get("root", "")
        return cls(record["id"], record["state"], batch, int(batch.split("/")[-2]), root, record["result"], record)


def next_step(loop: TrainingLoop, progress: Progress, last: LastJob | None, kept: str = "") -> Step:
    """`kept`: the last job whose outputs this leader has kept. If somebody drops what came of them, and no other
    iteration has begun since, nothing else tells that job from one whose outputs are still to be kept."""
    if last is None or last.id == kept or (last.iteration, last.root) != (progress.iteration + 1, progress.root):
        return Step.OVER if progress.is_enough(loop) else Step.START
    match last.state:
        case "completed":
            return Step.KEEP
        case "failed" | "cancelled":
            return Step.PAUSED
    return Step.UNDER_WAY


def name_of(loop: str) -> str:
    """Of the files that are its state, and of the group that its jobs are in."""
    return f"loops/{loop}"


def keys_of(loop: TrainingLoop, batch: str) -> list[str]:
    """The unique keys of an iteration's jobs."""
    return [*(f"{batch}/{n}" for n in range(len(loop.jobs) - 1)), f"{batch}/{LAST}"]


def jobs_of(name: str, loop: TrainingLoop, batch: str, progress: Progress) -> list[dict[str, Any]]:
    """The iteration that comes after `progress`, as bodies of ``POST /jobs``."""
    number = progress.iteration + 1
    state = {STATE: f"{name_of(name)}@{progress.version}"} if progress.version else {}
    bodies = []
    for job, key in zip(loop.jobs, keys_of(loop, batch), strict=True):
        body = {"name": f"{name} {number}", **_filled(job.model_dump(mode="json", exclude_unset=True), str(number))}
        inputs = {**body.get("inputs", {}), **state}
        bodies.append({**body, "group": name_of(name), "unique_key": key, "inputs": inputs})
    return bodies


def tags_of(loop: TrainingLoop, last: LastJob) -> tuple[str, ...]:
    """What this job's version of the state is found by, and what `Progress` reads: ``iteration-12 accuracy-0.93``."""
    result = last.result if isinstance(last.result, dict) else {}
    numbers = {name: result[name] for name in loop.until if name != ITERATION and _is_number(result.get(name))}
    tags = [
        f"{ITERATION}-{last.iteration}",
        *(f"{name}-{number:.15g}".replace("+", "") for name, number in numbers.items()),
    ]
    is_over = Progress(1, "", last.iteration, numbers).is_enough(loop)
    return (*tags, DONE) if is_over else tuple(tags)


def weights_of(reached: Mapping[str, int]) -> dict[str, float]:
    """Of the groups of these loops, in fair share: more for those that are behind. Together they have no more than
    groups of weight 1. `reached`: iterations by group."""
    ahead = max(reached.values(), default=0)
    lag = {group: min((ahead + 1) / (number + 1), MOST_LAG) for group, number in reached.items()}
    return {group: one * len(lag) / sum(lag.values()) for group, one in lag.items()}


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < 1e300


def _tagged(tags: str, name: str) -> float | None:
    """The number in the tag ``name-number``."""
    for tag in tags.split():
        if tag.startswith(f"{name}-"):
            try:
                return float(tag.removeprefix(f"{name}-"))
            except ValueError:
                continue  # a longer name that begins so
    return None


def _filled(value: Any, iteration: str) -> Any:
    """The value with `{iteration}` filled in, wherever there is text."""
    if isinstance(value, str):
        return value.replace("{iteration}", iteration)
    if isinstance(value, list):
        return [_filled(one, iteration) for one in value]
    return {key: _filled(one, iteration) for key, one in value.items()} if isinstance(value, dict) else value
