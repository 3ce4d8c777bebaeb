"""The definition of a training loop: repeated iterations of the same jobs, each starting from the previous outputs.

`coordination.leader.auto_submit.iterations` decides a loop's next step, and
`coordination.leader.auto_submit.training_loops` executes it.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, model_validator

from coordination.jobs.field_types import Number, StrictModel
from coordination.jobs.job import JobSpec
from coordination.jobs.values import output_paths

KEPT_VERSIONS = 5  # of a loop's state
MAX_JOBS = 1_000
STATE = "state"  # the path of the state in each job's folder
ITERATION = "iteration"
DECIDED = {  # fields that such a job cannot have, and why
    "group": "each loop has a group of its own",
    "unique_key": "the loop assigns one to each job",
    "cache": "each iteration has another state",
    "service": "an iteration must finish",
    "not_before": "an iteration starts when the previous one has finished",
}
LoopName = Annotated[str, Field(max_length=40, pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$")]
NumberName = Annotated[str, Field(max_length=40, pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$")]


class TrainingLoop(StrictModel):
    """A set of jobs that is repeated. The last job's `$P2P_OUTPUT_DIR` and declared outputs become the loop's state,
    the named files `loops/NAME`, of which five versions are kept. The jobs of the next iteration receive it in their
    folder as `state`. Several loops share the cluster evenly, and one that has fallen behind gets a larger share."""

    jobs: Annotated[list[JobSpec], Field(min_length=1, max_length=MAX_JOBS)] = Field(
        description="the jobs of one iteration, as in a job file; `{iteration}` is replaced by its number"
    )
    until: Annotated[dict[NumberName, Number], Field(max_length=10)] = Field(
        default_factory=dict,
        description="stop when `iteration`, or a metric in the last job's result, reaches its value; empty: never",
    )
    on_failure: Literal["pause", "retry"] = Field(
        "retry",
        description="what follows a failed iteration; retry: repeat it after a delay that doubles from 10 seconds to "
        "an hour; pause: wait for an operator or a changed definition",
    )

    @model_validator(mode="after")
    def _jobs_leave_room_for_the_loop(self) -> TrainingLoop:
        for job in self.jobs:
            for name, why in DECIDED.items():
                if name in job.model_fields_set:
                    raise ValueError(f"jobs: {name} cannot be given: {why}")
            if any(path.split("/")[0] == STATE for path in job.input_paths):
                raise ValueError(f"jobs: no input can be at {STATE!r}, where the state of the loop is")
            try:
                output_paths.check_inputs(job.outputs, job.own_cwd, (STATE,))
            except ValueError as error:  # the first iteration has no state, so only the second would be rejected
                raise ValueError(f"jobs: output {error}") from None
        if self.jobs[-1].is_array:
            raise ValueError("jobs: the last one cannot be an array, because its outputs become the state of the loop")
        return self


def name_of(loop: str) -> str:
    """The name of both the loop's state files and its job group."""
    return f"loops/{loop}"
