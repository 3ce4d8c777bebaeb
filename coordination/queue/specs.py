"""The type of a stored spec, which is the JSON in `NewJob.spec`, and functions that read and change one. Pure.

A spec says what to run. The queue changes one only to fill in what was left open, such as the versions of its inputs.
The queue's notes about a job's progress are in `tables.job_notes`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, cast

import msgpack
from typing_extensions import TypedDict

from coordination.jobs.records import ArrayPlace, GridFields, Input, ReceivedSource
from coordination.jobs.series import SeriesMark
from coordination.jobs.stored import SpecFields
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.jobs.values.kept_paths import Kept
from coordination.queue.commands import NewJob

AWAITS: Final = "awaits"
_AWAITS = b'"awaits":['  # searching for it saves parsing the specs of other jobs
_LAST = "depends_on_list"  # `Dependencies.forget` reads only the end of a spec


class Publisher(TypedDict):
    user: str
    only_own: bool


_Sources = TypedDict("_Sources", {"from": dict[str, ReceivedSource]}, total=False)


class StoredSpec(SpecFields, GridFields, _Sources, total=False):
    """A field that has its default is omitted. These keys are not stored as they were submitted, or are no fields."""

    command: list[str]
    inputs: dict[str, Input]
    slurm: dict[str, Any]
    samples: int
    seed: int
    array: ArrayPlace  # of a member, without the array's number
    depends_on: list[str]
    depends_on_list: int  # see `dependencies`
    awaits: list[str]  # see `gates`
    publisher: Publisher
    series: SeriesMark
    kept: Kept
    recurring: bool  # see `coordination.jobs.spelling`
    template: dict[str, list[str]]  # this and the next two: see `coordination.jobs.provenance`
    indirect: bool
    definition_version: int
    stands_in_for: str  # see `versions.serving`
    image_batch: str  # see `tables.image_pins`
    given: list[str]  # those of `kinds.RETRY_FIELDS` that are no defaults; if absent, all of them
    own_limit: bool  # the time limit is not that of its kind
    one_cpu: bool  # see `coordination.jobs.lane`
    untrusted_input: str  # the path of an input or a source that may come from an untrusted node
    untrusted_author: str  # the member whose job an admin has rerun


def parsed(spec: bytes) -> StoredSpec:
    return cast(StoredSpec, json.loads(spec))


def job_of_template(template: bytes) -> NewJob:
    """Decodes the column `template` of an array."""
    return NewJob(*msgpack.unpackb(template, use_list=False))


def of_template(template: bytes) -> StoredSpec:
    """The spec in the column `template` of an array."""
    return parsed(job_of_template(template).spec)


def awaited(spec: bytes) -> list[str] | None:
    """The ids of the jobs and arrays whose files this job awaits, or None if it need not be bound (see `gates`)."""
    return parsed(spec).get(AWAITS) if _AWAITS in spec else None


def changed(spec: bytes, changes: Mapping[str, Any]) -> bytes:
    """The spec with these keys replaced. A value of None removes its key."""
    carried = {**json.loads(spec), **changes}
    keys = [key for key in carried if key not in changes or changes[key] is not None]
    return b"{%s}" % b",".join(_encoded(key, carried[key]) for key in sorted(keys, key=lambda key: key == _LAST))


def _encoded(key: str, value: Any) -> bytes:
    text = json.dumps({key: value}, separators=(",", ":"))[1:-1]
    if key == "slurm":  # an array must not fill in the placeholder in a batch script
        text = text.replace(PLACEHOLDER, "\\u007b" + PLACEHOLDER[1:])
    return text.encode()
