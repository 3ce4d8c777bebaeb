"""The numbers of a completed job that the history keeps. Pure, and no result makes it raise."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from coordination.jobs.experiments.metric_summary import READ_RESULT_BYTES

MOST_NAME_CHARS = 64
LARGEST = 1e100  # sums of such numbers stay finite
MOST_BRACKETS = 400  # the depth at which parsing fails depends on the version of Python


def of_job(result: bytes | None, metrics: bytes | None, first: Iterable[str] = ()) -> dict[str, float]:
    """The numbers of the result in its own order, then the last values of the metrics. The names in `first` lead. The
    worker adds the numbers of a large result to the metrics (`metric_summary.packed`)."""
    numbers: dict[str, float] = {}
    if result is not None and len(result) <= READ_RESULT_BYTES:
        value = _parsed(result)
        numbers.update(_flattened(value if isinstance(value, dict) else {"result": value}, ""))
    if metrics is not None and isinstance(rows := _parsed(metrics), dict):
        last_values = {name: row[0] for name, row in rows.items() if isinstance(row, list) and row}
        numbers |= {name: value for name, value in _flattened(last_values, "") if name not in numbers}
    return {name: numbers[name] for name in first if name in numbers} | numbers


def _parsed(raw: bytes) -> Any:
    try:
        return json.loads(raw) if raw.count(b"[") + raw.count(b"{") <= MOST_BRACKETS else None
    except ValueError:
        return None


def _flattened(fields: dict[str, Any], prefix: str) -> Iterator[tuple[str, float]]:
    """A dot leads into an object, as in `publish_if`. Booleans, NaN and the infinities are no numbers."""
    for key, value in fields.items():
        name = prefix + key
        if len(name) > MOST_NAME_CHARS or not _is_text(name):
            continue
        if type(value) is dict:
            yield from _flattened(value, f"{name}.")
        elif type(value) in (int, float) and abs(value) <= LARGEST:
            yield name, float(value)


def _is_text(name: str) -> bool:
    """`str.isprintable` depends on the version of Python beyond ASCII."""
    if name.isascii():
        return bool(name) and name.isprintable()
    return not any(char < " " or "\x7f" <= char <= "\x9f" or "\ud800" <= char <= "\udfff" for char in name)
