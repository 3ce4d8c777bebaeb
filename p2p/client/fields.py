"""The fields of a job as keywords of Python: those of ``POST /jobs``, and what it needs of its node without the
``requires`` around it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from typing_extensions import TypedDict

from coordination.errors import InvalidInput


class Needs(TypedDict, total=False):
    """See `coordination.jobs.job.Requires`."""

    cpus: float
    memory_mb: int | str
    disk_mb: int | str
    gpus: int
    gpu_memory_mb: int | str
    gpu_model: str
    gpu_share: float
    min_compute_capability: str
    labels: dict[str, str]
    not_labels: dict[str, str]
    node: str
    anti_affinity: str


class Fields(Needs, total=False):
    """See `coordination.jobs.job.JobSpec`."""

    name: str
    group: str
    user: str
    priority: int
    timeout_seconds: float | str
    max_attempts: int
    retry_backoff_seconds: float | str
    no_retry_exit_codes: Sequence[int | str]
    depends_on: Sequence[str]
    not_before: float | str
    unique_key: str
    env: Mapping[str, str]
    inputs: Mapping[str, str]
    outputs: Sequence[str | os.PathLike[str]] | str | os.PathLike[str]
    setup: str
    folder: bool
    grace_seconds: float | str
    lost_after_seconds: float | str
    fence: str
    signal: str
    preemptible: bool
    cuda_devices: str
    nodes: int


def body_of(fields: Mapping[str, Any]) -> dict[str, Any]:
    """The job with these fields. Raises InvalidInput for a name that there is not."""
    body: dict[str, Any] = {}
    requires: dict[str, Any] = {}
    for name, value in fields.items():
        if name not in Fields.__annotations__ and name not in Needs.__annotations__:
            raise InvalidInput(name, f"there is no such field; there are: {', '.join(sorted(Fields.__annotations__))}")
        (requires if name in Needs.__annotations__ else body)[name] = value
    if "outputs" in body:
        body["outputs"] = _paths(body["outputs"])
    return {**body, **({"requires": requires} if requires else {})}


def _paths(value: Any) -> list[str]:
    """One path or several, as a list of strings. Raises InvalidInput."""
    many = isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping)
    try:
        return [os.fsdecode(path) for path in (value if many else [value])]
    except TypeError:
        raise InvalidInput("outputs", "must be a path or a list of paths") from None
