"""Where a client's responses about jobs get their types. It needs no pydantic.

`AnyRecord` is a plain dict. Type checkers see every key that the record of a job, of an array or of a member to come
may have (``any_record.pyi``, generated from `records`). None is required, because each of these records lacks some.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypedDict, cast
from urllib.parse import quote

if TYPE_CHECKING:
    from coordination.jobs.any_record import AnyRecord as AnyRecord
    from coordination.jobs.records import Submitted, SubmittedBatch
else:

    class AnyRecord(TypedDict):
        pass


Response = Mapping[str, Any]


def job_path(id: str) -> str:
    return f"/jobs/{quote(id, safe='')}"


def get_record(get: Callable[[str], Response], id: str) -> AnyRecord:
    """The record of a job, an array or a member. `get` sends a request."""
    return as_record(get(job_path(id)))


def as_record(response: Response) -> AnyRecord:
    return cast(AnyRecord, response)


def records_in(page: Response) -> list[AnyRecord]:
    """The rows of ``GET /jobs`` or ``GET /job_list``."""
    return cast("list[AnyRecord]", page["jobs"])


def as_submitted(response: Response) -> Submitted:
    return cast("Submitted", response)


def as_batch(response: Response) -> SubmittedBatch:
    return cast("SubmittedBatch", response)
