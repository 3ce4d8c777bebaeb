"""The vocabulary in which `coordination.jobs.job_fields` declares the fields of a job.

`job_field` is pydantic's ``Field`` plus a `Declaration`, which says how the cluster handles the value.
`coordination.jobs.fields` reads the declarations.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from pydantic import BaseModel, Field


class FieldRoute(Enum):
    """Where the value of a field goes. All but `QUEUE` are stored in the job's spec and shown in its record."""

    QUEUE = auto()  # `Submission` converts it by hand, because the queue or placement decides by it
    RECORD = auto()  # the worker does not receive it
    WORKER = auto()  # the worker receives it unless it has its default
    WORKER_ALWAYS = auto()  # the worker also receives the default


class Affects(Enum):
    """What the value of a field changes, for jobs with `cache` (`coordination.jobs.cache_keys`)."""

    RESULT = auto()  # it is part of the cache key
    RUN = auto()  # how the job is placed and stopped; members of a reused array that run again take the new value
    NOTHING = auto()


class InKind(Enum):
    """Which jobs inherit a field from their kind (`coordination.jobs.kind_programs`)."""

    PROGRAM = auto()  # those without a folder of their own
    SETTING = auto()  # all


@dataclass(frozen=True)
class Declaration:
    """The keywords of `job_field`."""

    route: FieldRoute = FieldRoute.WORKER
    is_new: bool = False  # the previous release does not know it, so it is rejected until all voters are upgraded
    is_plain: bool = False  # an external worker may get a job with it, even if that worker ignores it (`features`)
    kind_default: Any = None  # if set, kinds have the field too, with this default, and a job's None takes the kind's
    in_kind: InKind | None = None  # if set, kinds have the field too, and a job that omits it takes the kind's
    stored_as: str | None = None  # its name in the spec, if that differs
    checked: str = ""  # for the API description: the checks that the JSON schema cannot express
    per_request: bool = False  # the meaning depends on the time or the batch, so `similar_jobs` must not reuse it later
    needs: tuple[str, str] | None = None  # a field without which this one is rejected, and the message (see `job`)
    affects: Affects = Affects.RESULT
    is_sealed: bool = False  # its texts may have credentials, which the leader encrypts (`coordination.jobs.sealing`)
    in_array: bool = False  # the record of an array shows it; the records of its members show all fields
    in_shell: bool = False  # a shell that reopens a finished job keeps it
    is_keyword: bool = True  # false if `p2p.Client` sets it itself, or has no use for it
    about_job: str = ""  # these three describe the field in the API's JobRecord, ArrayRow and ClaimedJob
    about_array: str = ""
    about_claim: str = ""


def job_field(description: str, default: Any = None, **keywords: Any) -> Any:
    """Declares a field. `keywords` are those of `Declaration` and of pydantic's ``Field``. A callable default is a
    factory."""
    own = {name: keywords.pop(name) for name in keywords.keys() & Declaration.__dataclass_fields__.keys()}
    keywords["default_factory" if callable(default) else "default"] = default
    info = Field(description=description, **keywords)
    info.metadata.append(Declaration(**own))
    return info


def declarations(model: type[BaseModel]) -> dict[str, Declaration]:
    """The declaration of each field of a model. A plain ``Field`` has the defaults of `Declaration`."""
    return {
        name: next((item for item in info.metadata if isinstance(item, Declaration)), Declaration())
        for name, info in model.model_fields.items()
    }
