"""Checks the values that an untrusted node sends, before they reach the journal or the leader's memory. Pure.

The state machine and the readers of the queue rely on the types, and on JSON being valid. An entry that broke either
rule would stop every voter. All checks raise ValueError.
"""

from __future__ import annotations

import dataclasses
import json
import math
import re
import sys
from collections.abc import Callable, Mapping
from functools import cache
from types import NoneType, UnionType
from typing import Any, Union, cast, get_args, get_origin, get_type_hints

from config import json_text
from coordination.jobs.experiments.metric_summary import Extent
from coordination.jobs.validation import MAX_DEPTH, nested_deeper
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot

MOST_INTEGER = 1 << 53  # sums of a few still fit in a column
MOST_ITEMS, MOST_LENGTH = 100_000, 8 << 20  # of a list, and of a text
MOST_CHARS = 20_000  # longer messages are cut
LAST_MS = 32_503_680_000_000  # the year 3000, which can still be formatted
# A worker limits the files of a job to 1 MiB and 64 KiB. Escapes make their JSON up to six times as long.
RESULT_BYTES, SMALL_BYTES = 6 << 20, 6 * (64 << 10)
_CAUSE = re.compile(r"[a-z_]{1,40}")


def require(condition: object, problem: str) -> None:
    if not condition:
        raise ValueError(problem)


def check_arguments(function: Callable[..., Any], arguments: Mapping[str, Any]) -> None:
    for name, value in arguments.items():
        check_type(value, hints(function)[name], name)


def check_type(value: Any, kind: Any, name: str) -> None:
    require(_has_type(value, kind), f"{name}: has a wrong type, is too long, or has a number that is out of range")


def _has_type(value: Any, kind: Any) -> bool:
    if kind is int:
        return type(value) is int and abs(value) < MOST_INTEGER
    if kind is float:
        return type(value) in (int, float) and abs(value) <= sys.float_info.max
    if kind in (str, bytes):
        return type(value) is kind and len(value) <= MOST_LENGTH
    if kind in (bool, NoneType):
        return type(value) is kind
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (UnionType, Union):
        return any(_has_type(value, argument) for argument in arguments)
    if origin in (dict, Mapping):
        return isinstance(value, dict) and _all(value, arguments[0]) and _all(value.values(), arguments[1])
    if origin is not None:
        return isinstance(value, list | tuple | set | frozenset) and _all(value, arguments[0])
    if issubclass(kind, tuple) or dataclasses.is_dataclass(kind):
        fields = hints(cast("Any", kind))
        return type(value) is kind and all(
            _has_type(getattr(value, name), field_type) for name, field_type in fields.items()
        )
    return isinstance(value, dict)  # a TypedDict, which the call validates itself


def _all(values: Any, kind: Any) -> bool:
    return len(values) <= MOST_ITEMS and all(_has_type(value, kind) for value in values)


@cache
def hints(annotated: Any) -> dict[str, Any]:
    return get_type_hints(annotated)


def check_time(unix_ms: int | None) -> None:
    require(0 <= (unix_ms or 0) <= LAST_MS, "a time is out of range")


def parsed(raw: bytes | None, most_bytes: int = SMALL_BYTES) -> Any:
    """The value of JSON as a worker writes it."""
    if raw is None:
        return None
    require(len(raw) <= most_bytes, f"JSON is longer than {most_bytes} bytes")
    try:
        value = json.loads(raw.decode(), parse_constant=json_text.no_constant, parse_float=_finite)
    except RecursionError:
        raise ValueError("JSON is nested too deeply") from None
    require(not nested_deeper(value, MAX_DEPTH + 1), "JSON is nested too deeply")
    return value


def _finite(text: str) -> float:
    require(math.isfinite(number := float(text)), "a number is not finite")
    return number


def valid_metrics(summary: bytes | None) -> bytes | None:
    """None unless it is the result of `metric_summary.packed`. No result or snapshot is rejected for its metrics."""
    try:
        rows, fields = parsed(summary), len(hints(Extent))
    except ValueError:
        return None
    is_table = isinstance(rows, dict) and all(isinstance(row, list) and len(row) >= fields for row in rows.values())
    return summary if is_table and all(_has_type(Extent(*row[:fields]), Extent) for row in rows.values()) else None


def checked_snapshot(packed: bytes) -> Snapshot:
    parsed(packed)
    check_type(snapshot := Snapshot.unpacked(packed), Snapshot, "snapshot")
    return snapshot._replace(metrics=(valid_metrics(snapshot.metrics.encode()) or b"").decode())


def checked_result(item: c.AttemptDone) -> c.AttemptDone:
    """Without the fields that only the leader sets."""
    require(_CAUSE.fullmatch(item.cause), "cause: must be a word")
    require(abs(item.exit_code or 0) <= 255 and item.gpu_memory_mb >= 0, "a number is out of range")
    check_time(item.started_ms)
    parsed(item.result, RESULT_BYTES)
    parsed(item.checkpoint)
    if item.outputs is not None:
        check_type(Outputs.of(parsed(item.outputs)), Outputs, "outputs")
        Outputs.project_in(item.outputs)
    error, metrics = item.error and item.error[:MOST_CHARS], valid_metrics(item.metrics)
    return item._replace(error=error, metrics=metrics, is_final=False)
