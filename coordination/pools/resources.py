"""The description of a pool's machines, in a request or in the file of ``p2pctl nodes pools add --resources``."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import BeforeValidator, Field, model_validator

from coordination.jobs import field_types
from coordination.pools.records import OfferedResources
from coordination.scheduling.fit import POOL_LABEL

MOST_GPUS = 256
Size = Annotated[field_types.Mib, Field(ge=0, le=1 << 40)]
_OR_LIST: dict[str, Any] = {"x-or": [{"type": "array", "items": {"type": "object"}}]}
_OF_GPU = {"model": "gpu_model", "memory_mb": "gpu_memory_mb", "compute_capability": "compute_capability"}


class PoolResources(field_types.StrictModel):
    """What each machine of a pool offers to jobs."""

    cpus: field_types.Number = Field(gt=0, le=65_536, description="number of cores")
    memory_mb: Size = Field(0, description="memory; 0: unknown, so any request is assumed to fit")
    disk_mb: Size = Field(0, description="free disk space; 0: unknown, so any request is assumed to fit")
    gpus: field_types.Whole = Field(
        0, ge=0, le=MOST_GPUS, description="number of GPUs, or a list of them", json_schema_extra=_OR_LIST
    )
    gpu_model: field_types.Argument = Field("", max_length=200, description="such as H100")
    gpu_memory_mb: Size = Field(0, description="memory of each GPU")
    compute_capability: Annotated[str, BeforeValidator(field_types.capability_text)] = Field(
        "",
        pattern=r"^([0-9]{1,3}(\.[0-9]{1,3})?)?$",
        description="such as 9.0",
        json_schema_extra=field_types.AS_WRITTEN,
    )
    labels: dict[field_types.ShortWord, Annotated[field_types.Argument, Field(max_length=200)]] = Field(
        {}, max_length=64, description="labels of the nodes"
    )

    @model_validator(mode="before")
    @classmethod
    def _from_list_of_gpus(cls, values: Any) -> Any:
        """A node's own resources file lists its GPUs."""
        gpus = values.get("gpus") if isinstance(values, dict) else None
        if not isinstance(gpus, list) or not all(isinstance(gpu, dict) for gpu in gpus):
            return values
        described = [{field: gpu[name] for name, field in _OF_GPU.items() if name in gpu} for gpu in gpus]
        if any(gpu != described[0] for gpu in described):
            raise ValueError("the GPUs of a pool's machine must all be alike")
        return {**values, "gpus": len(gpus), **(described[0] if described else {})}

    @model_validator(mode="after")
    def _is_consistent(self) -> PoolResources:
        if not self.gpus and (self.gpu_model or self.gpu_memory_mb or self.compute_capability):
            raise ValueError("describes a GPU, but `gpus` does not say how many each machine has")
        if POOL_LABEL in self.labels:
            raise ValueError(f"the label `{POOL_LABEL}` is set automatically, to the name of the pool")
        return self

    def as_record(self) -> OfferedResources:
        return OfferedResources(**self.model_dump())
