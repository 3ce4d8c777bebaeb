"""The field `requires` of a job. `coordination.scheduling.fit` compares it with what a node has."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from coordination.jobs.declaration import job_field
from coordination.jobs.field_types import (
    AS_WRITTEN,
    Mib,
    Number,
    ShortWord,
    StrictModel,
    Whole,
    as_written,
    capability_text,
    fast_pattern,
)

LabelValue = Annotated[str, Field(max_length=200, json_schema_extra=AS_WRITTEN), BeforeValidator(as_written)]


class Requires(StrictModel):
    """The resources that a job needs on one node. Placement treats equal requirements as one *shape*."""

    gpus: Whole = Field(0, ge=0, le=64, description="number of GPUs")
    gpu_memory_mb: Mib = Field(0, ge=0, le=10_000_000, description="free memory on each GPU, in MiB or such as `16G`")
    gpu_model: Annotated[str, Field(min_length=1, max_length=200), AfterValidator(fast_pattern)] | None = Field(
        None, description="pattern to search for in the GPU's model name; A|B matches either"
    )
    gpu_share: Number = Field(1.0, gt=0, le=1, description="fraction of one GPU; a value below 1 needs `gpus: 1`")
    min_compute_capability: (
        Annotated[
            str,
            Field(pattern=r"^\d{1,2}\.\d{1,2}$", json_schema_extra={"x-or": [{"type": "number"}]}),
            BeforeValidator(capability_text),
        ]
        | None
    ) = Field(None, description='minimum CUDA compute capability, such as "8.0"')
    cpus: Number = Field(1.0, ge=0, le=10_000, description="CPU cores; fractions allowed")
    memory_mb: Mib = Field(0, ge=0, le=100_000_000, description="RAM, in MiB or such as `16G`")
    disk_mb: Mib = Field(0, ge=0, le=1_000_000_000, description="free space on the data disk, in MiB or such as `16G`")
    labels: dict[ShortWord, LabelValue] = Field(
        default_factory=dict, max_length=32, description="labels that the node must have"
    )
    node: ShortWord | None = Field(None, description="id of the only node that may run the job")
    not_labels: dict[ShortWord, LabelValue] = Field(
        default_factory=dict, max_length=32, description="label values that the node must not have"
    )
    not_nodes: list[ShortWord] = job_field(
        "ids of nodes that must not run the job",
        list,
        max_length=1_000,
    )
    anti_affinity: ShortWord | None = Field(None, description="a node runs at most one job with this value at a time")
    routes: Literal["prefer", "require", "ignore"] = job_field(
        "whether the nodes of a gang must be able to connect to each other; with `prefer`, a gang for which there are "
        "no such nodes starts on others after a while",
        "prefer",
    )

    @field_validator("gpus", mode="before")
    @classmethod
    def _gpus_are_whole(cls, value: Any) -> Any:
        if isinstance(value, float) and 0 < value < 1:
            raise ValueError(f"must be a whole number; for a part of a GPU, use gpus: 1 and gpu_share: {value:g}")
        return value

    @model_validator(mode="after")
    def _share_is_of_one_gpu(self) -> Requires:
        if self.gpu_share < 1 and self.gpus != 1:
            raise ValueError("gpu_share: below 1 it needs gpus: 1")
        for name, value in self.not_labels.items():
            if self.labels.get(name) == value:
                raise ValueError(f"not_labels: {name}={value} is also required by labels, so no node can match")
        if self.node in self.not_nodes:
            raise ValueError(f"not_nodes: {self.node} is also required by node, so no node can match")
        return self

    def demands(self) -> dict[str, Any]:
        """These requirements without the defaults."""
        return self.model_dump(exclude_defaults=True)

    def amounts(self) -> tuple[Any, ...]:
        """A hashable key for these requirements, which is faster to compute than `demands`."""
        values = {**self.__dict__, "not_nodes": tuple(self.not_nodes)}.values()
        return tuple([tuple(value.items()) if type(value) is dict else value for value in values])
