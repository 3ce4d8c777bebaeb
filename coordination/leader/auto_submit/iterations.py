"""Decides the next step of a training loop. Pure.

All of a loop's state is in the queue, so any leader can continue it:

- The newest version of the named files ``loops/NAME`` is its state, and that version's tags record its progress.
- The newest job in the group ``loops/NAME`` whose unique key ends with ``/last`` identifies the latest iteration and
  the state that it started from. The key also has a digest of the definition under which it was submitted.
- Its failures in a row are in its streak (`coordination.queue.tables.streaks`).

    Did that job start from the newest state?
    no:   start the next iteration, unless `until` is reached
    yes:  wait for it -> completed: store its outputs as the next version, and decide again
                      -> called off, as by a roll-back: start again immediately
                      -> failed, cancelled: repeat the iteration when `repeat_in` says so

If a leader dies between two steps, the next one sees what was done. If a user drops or replaces the state, the newest
job no longer matches it, so the loop starts from the current state.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Any, NamedTuple, Self

from coordination.jobs.training_loops import ITERATION, STATE, TrainingLoop, name_of
from coordination.leader.auto_submit.delays import delay_left
from coordination.reads.files.names import NameVersion

LAST = "last"
DONE = "done"
MOST_LAG = 4.0  # maximum weight relative to the loop that is furthest ahead


class IterationStep(Enum):
    """The next step of a loop."""

    START = "the next iteration"
    UNDER_WAY = "to wait for its jobs"
    KEEP = "to store the outputs of its last job"
    PAUSED = "to wait after a failure"
    OVER = "nothing"


class LoopProgress(NamedTuple):
    """A loop's progress, according to the newest version of its state."""

    version: int = 0  # 0: there is none
    root: str = ""
    iteration: int = 0  # also 0 for a state that a user stored without a tag
    numbers: Mapping[str, float] = {}  # the metrics that `until` names

    @classmethod
    def of(cls, loop: TrainingLoop, state: NameVersion | None) -> Self:
        if state is None:
            return cls()
        numbers = {
            name: number for name in {ITERATION, *loop.until} if (number := _tagged(state.tags, name)) is not None
        }
        return cls(state.version, state.root, int(numbers.pop(ITERATION, 0)), numbers)

    def is_enough(self, loop: TrainingLoop) -> bool:
        """Whether the currently configured `until` is reached. Raising it later resumes the loop."""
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
    batch: str  # the prefix of its iteration's unique keys
    iteration: int
    root: str  # of the state that it started from
    result: Any
    record: Mapping[str, Any] = {}  # the job's full record
    was_called_off: bool = False  # see `streaks.was_called_off`

    @classmethod
    def of(cls, record: Mapping[str, Any], *, was_called_off: bool = False) -> Self:
        batch = record["unique_key"].rpartition("/")[0]
        root = record["inputs"].get(STATE, {}).get("root", "")
        iteration = int(batch.split("/")[-2])
        return cls(record["id"], record["state"], batch, iteration, root, record["result"], record, was_called_off)

    @property
    def definition(self) -> str:
        """The digest that `batch` has after a plus sign (`definition_digests`), or "" if it has none."""
        return self.batch.rpartition("/")[2].partition("+")[2].partition("+")[0]


def next_step(loop: TrainingLoop, progress: LoopProgress, last: LastJob | None, kept: str = "") -> IterationStep:
    """`kept` is the last job whose outputs this leader stored. Without it, a job whose version was dropped would look
    like one whose outputs have not been stored yet."""
    is_current = last is not None and (last.iteration, last.root) == (progress.iteration + 1, progress.root)
    if last is None or not is_current or last.id == kept or last.was_called_off:
        return IterationStep.OVER if progress.is_enough(loop) else IterationStep.START
    match last.state:
        case "completed":
            return IterationStep.KEEP
        case "failed" | "cancelled":
            return IterationStep.PAUSED
    return IterationStep.UNDER_WAY


def repeat_in(
    loop: TrainingLoop, last: LastJob, failures: int, definition: str, applied_ms: int, now_ms: int
) -> float | None:
    """Seconds until a failed iteration is repeated, or None if the loop waits for an operator. `definition` is the
    digest of the one in force, and `applied_ms` is when that was applied, or 0."""
    is_changed = last.definition != definition if last.definition else applied_ms > last.record["created_at"] * 1000
    if is_changed:
        return 0.0
    if loop.on_failure == "pause":
        return None
    # The queue does not see every failure, such as outputs that are lost later. Those must not cause a busy loop.
    return delay_left(max(failures, 1), now_ms / 1000 - last.record["finished_at"])


def keys_of(jobs: int, batch: str) -> list[str]:
    """The unique keys of an iteration with this many jobs."""
    return [*(f"{batch}/{n}" for n in range(jobs - 1)), f"{batch}/{LAST}"]


def jobs_of(name: str, loop: TrainingLoop, batch: str, progress: LoopProgress) -> list[dict[str, Any]]:
    """The iteration that comes after `progress`, as bodies of ``POST /jobs``."""
    number = progress.iteration + 1
    state = {STATE: f"{name_of(name)}@{progress.version}"} if progress.version else {}
    bodies = []
    for job, key in zip(loop.jobs, keys_of(len(loop.jobs), batch), strict=True):
        body = {"name": f"{name} {number}", **_filled(job.model_dump(mode="json", exclude_unset=True), str(number))}
        inputs = {**body.get("inputs", {}), **state}
        bodies.append({**body, "group": name_of(name), "unique_key": key, "inputs": inputs})
    return bodies


def tags_of(loop: TrainingLoop, last: LastJob) -> tuple[str, ...]:
    """The tags of the version that this job produces, for `LoopProgress`: ``iteration-12 accuracy-0.93``."""
    result = last.result if isinstance(last.result, dict) else {}
    numbers = {name: result[name] for name in loop.until if name != ITERATION and _is_number(result.get(name))}
    tags = [
        f"{ITERATION}-{last.iteration}",
        *(f"{name}-{number:.15g}".replace("+", "") for name, number in numbers.items()),
    ]
    is_over = LoopProgress(1, "", last.iteration, numbers).is_enough(loop)
    return (*tags, DONE) if is_over else tuple(tags)


def weights_of(reached: Mapping[str, int]) -> dict[str, float]:
    """Fair-share weights for the groups of loops, with a mean of 1 and more for loops that lag. `reached` maps each
    group to its iteration."""
    ahead = max(reached.values(), default=0)
    lag = {group: min((ahead + 1) / (number + 1), MOST_LAG) for group, number in reached.items()}
    return {group: group_lag * len(lag) / sum(lag.values()) for group, group_lag in lag.items()}


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < 1e300


def _tagged(tags: str, name: str) -> float | None:
    """The number in the tag ``name-number``."""
    for tag in tags.split():
        if tag.startswith(f"{name}-"):
            try:
                return float(tag.removeprefix(f"{name}-"))
            except ValueError:
                continue  # a longer name with this prefix
    return None


def _filled(value: Any, iteration: str) -> Any:
    """The value with `{iteration}` substituted in every string."""
    if isinstance(value, str):
        return value.replace("{iteration}", iteration)
    if isinstance(value, list):
        return [_filled(nested, iteration) for nested in value]
    return {key: _filled(nested, iteration) for key, nested in value.items()} if isinstance(value, dict) else value
