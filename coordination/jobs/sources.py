"""The rules for a job's `from`: the jobs and arrays whose outputs it receives, by path. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from config.units import listed

MAX_SOURCES = 100
MAX_FOLDERS = 1_000  # members of an array whose outputs one job receives
CONDITIONS = ("ended", "failed")


def split(word: str) -> tuple[str, str]:
    """Splits ``JOB[:PATH]``. The default path is JOB as it is written. Raises ValueError."""
    job, colon, path = word.partition(":")
    if path in CONDITIONS:
        raise ValueError(f"{word[:80]!r}: a path follows the colon; a condition belongs in the job's dependencies")
    return job, path if colon else job


def by_path(value: Any) -> Any:
    """Turns a list of ``JOB[:PATH]`` into a mapping, and leaves other values to the validation of the field."""
    if isinstance(value, dict) and value.keys() == {"job", "best"}:
        raise ValueError("a source needs a path: {model: {job: train, best: val}}")
    if not isinstance(value, str | int | list):
        return value
    found: dict[str, str] = {}
    for word in listed(value):
        if not isinstance(word, str | int):
            raise ValueError("a list has JOB or JOB:PATH; for the best member write {model: {job: train, best: val}}")
        job, path = split(str(word))
        if found.setdefault(path, job) != job:
            raise ValueError(f"{path[:80]!r} would hold the outputs of both {found[path][:80]} and {job[:80]}")
    return found


def dependencies(depends_on: Sequence[str], sources: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    """`depends_on` and the dependencies that the sources imply. The best member of an array is chosen even if others
    fail. A source that is listed in `depends_on` with ``:ended`` need not succeed either."""
    named = list(depends_on)
    for source in sources:
        any_end = f"{source['job']}:ended"
        if source["job"] not in named and any_end not in depends_on:
            named.append(any_end if source.get("best") else source["job"])
    return (*depends_on, *dict.fromkeys(named[len(depends_on) :]))
