"""A job in the form in which it can be submitted again."""

from __future__ import annotations

from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.responses import AsOf, says


class SpecOfJob(TypedDict):
    """The submitted fields of a job, an array or an array member."""

    id: str
    spec: Annotated[dict[str, Any], says("a body for POST /jobs, without `user`, `not_before` and default values")]
    hidden: Annotated[list[str], says("the masked or omitted parts of `spec`, such as `env.HF_TOKEN` or `slurm`")]
    deleted: Annotated[dict[str, str], says("a message for each deleted `working_dir`, `inputs.PATH` or `from.PATH`")]
    input_roots: Annotated[dict[str, str], says("the root of each named input, by path")]
    as_of: AsOf
