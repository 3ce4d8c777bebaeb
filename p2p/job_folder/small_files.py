"""Reads and writes the small files in a job's folder, where it may have put anything. Blocks."""

from __future__ import annotations

import json
import math
import os
import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from coordination.job_warnings import NOT_FINITE, JobWarning
from coordination.jobs.validation import MAX_DEPTH, nested_deeper
from p2p.system.disk import open_unnoticed
from p2p.system.portable import READ_NO_FOLLOW

MAX_RESULT_BYTES = 1 << 20
MAX_PROGRESS_BYTES = 64 << 10
MAX_CHECKPOINT_BYTES = 64 << 10


@contextmanager
def opened(path: str | Path) -> Iterator[int | None]:
    """A descriptor of the file; None unless it is a regular file that can be read. Reads leave its access time."""
    try:
        handle = open_unnoticed(os.fsencode(path))
    except OSError:
        yield None
        return
    try:
        yield handle if stat.S_ISREG(os.fstat(handle).st_mode) else None
    finally:
        os.close(handle)


def names_in(folder: str) -> list[str]:
    """The entries of a folder; none if it cannot be listed."""
    try:
        return os.listdir(folder)  # noqa: PTH208 - once per job: a Path costs more
    except OSError:
        return []


def last_bytes(path: Path, max_bytes: int) -> bytes:
    """The end of a regular file; empty if it cannot be read."""
    with suppress(OSError), opened(path) as handle:
        if handle is not None:
            return os.pread(handle, max_bytes, max(os.fstat(handle).st_size - max_bytes, 0))
    return b""


def read_end(path: Path, max_bytes: int) -> str:
    """`last_bytes` as text."""
    return last_bytes(path, max_bytes).decode(errors="replace")


def write_new(path: Path, data: bytes) -> None:
    """Replaces the file, link or pipe of this name. Raises OSError."""
    path.unlink(missing_ok=True)
    with path.open("xb") as file:
        file.write(data)


def read_json(
    path: str | Path, limit: int, notes: list[JobWarning] | None = None, *, unique: Collection[str] = ()
) -> bytes | None:
    """Returns the file as compact JSON, or None if it is missing. Changed values are reported in `notes`. Raises
    ValueError if the content is invalid or too large, or has two values for a part of the dotted names in `unique`."""
    try:
        # Neither blocks nor follows links: a job may leave a pipe or a link of that name.
        handle = os.open(path, READ_NO_FOLLOW)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ValueError(f"{Path(path).name} cannot be read: {error.strerror}") from None
    try:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise ValueError(f"{Path(path).name} is not a file")
        raw = b""
        while len(raw) <= limit and (chunk := os.read(handle, limit + 1 - len(raw))):
            raw += chunk
    finally:
        os.close(handle)
    if len(raw) > limit:
        raise ValueError(f"{Path(path).name} is larger than {limit} bytes")
    replaced: list[str] = []

    def finite(text: str) -> float | None:
        """Python's own json writes NaN and Infinity, which are not JSON, and reads 1e999 as infinity."""
        if math.isfinite(number := float(text)):
            return number
        replaced.append(text)
        return None

    repeated: list[str] = []

    def checked(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        fields = dict(pairs)
        if len(fields) < len(pairs):
            differing = (key for key, value in pairs if value != fields[key])
            repeated.extend(key for key in differing if any(f".{key}." in f".{name}." for name in unique))
        return fields

    try:
        value = json.loads(
            raw, parse_constant=finite, parse_float=finite, object_pairs_hook=checked if unique else None
        )
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{Path(path).name} is not JSON: {error}") from None
    if repeated:
        raise ValueError(f"{Path(path).name} has the key {repeated[0]!r} twice, with different values")
    if notes is not None and replaced:
        name = Path(path).name
        notes.append(NOT_FINITE(f"{name} has {replaced[0][:40]}, which is not finite and was replaced with null"))
    if nested_deeper(value, MAX_DEPTH):
        raise ValueError(f"{Path(path).name} is nested more than {MAX_DEPTH} levels deep")
    return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()
