"""The rules for a job's `from`: the jobs and arrays whose outputs it receives, by path. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from config.units import listed

MAX_SOURCES = 100
MAX_FOLDERS = 1_000  # members of an array whose outputs one job receives
CONDITIONS = ("ended", "failed")
IN_PLACE = "."  # the path that puts outputs where their job wrote them, relative to where the receiving job runs


def is_in_place(path: object) -> bool:
    """Whether this is a spelling of ``.``."""
    return isinstance(path, str) and path.startswith(".") and set(path.split("/")) <= {"", "."}


def split(word: str) -> tuple[str, str]:
    """Splits ``JOB[:PATH]``. The default path is JOB as it is written. Raises ValueError."""
    job, colon, path = word.partition(":")
    if path in CONDITIONS:
        raise ValueError(f"{word[:80]!r}: a path follows the colon; a condition belongs in the job's dependencies")
    return job, path if colon else job


def by_path(value: Any) -> Any:
    """Turns a list of ``JOB[:PATH]`` into a mapping, and leaves other values to the validation of the field. Several
    sources may be at ``.``, so each gets its own spelling of that path as a key: ``.``, ``./.`` and so on."""
    if isinstance(value, dict) and value.keys() == {"job", "best"}:
        raise ValueError("a source needs a path: {model: {job: train, best: val}}")
    if not isinstance(value, str | int | list | dict):
        return value
    found: dict[str, Any] = {}
    in_place: list[Any] = []
    for path, source in value.items() if isinstance(value, dict) else map(_pair, listed(value)):
        if is_in_place(path):
            in_place += source if isinstance(source, list) and source else [source]
        elif (other := found.setdefault(path, source)) is not source and other != source:
            raise ValueError(f"{path[:80]!r} would hold the outputs of both {other[:80]} and {source[:80]}")
    if len(in_place) > MAX_SOURCES:
        raise ValueError(f"a job has at most {MAX_SOURCES} sources")
    unique = [source for n, source in enumerate(in_place) if source not in in_place[:n]]
    return {IN_PLACE + "/." * n: source for n, source in enumerate(unique)} | found


def _pair(word: Any) -> tuple[str, str]:
    if not isinstance(word, str | int):
        raise ValueError("a list has JOB or JOB:PATH; for the best run write {model: {job: train, best: val}}")
    job, path = split(str(word))
    return path, job


def dependencies(depends_on: Sequence[str], sources: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    """`depends_on` and the dependencies that the sources imply. The best member of an array is chosen even if others
    fail. A source that is listed in `depends_on` with ``:ended`` need not succeed either."""
    named = list(depends_on)
    for source in sources:
        any_end = f"{source['job']}:ended"
        if source["job"] not in named and any_end not in depends_on:
            named.append(any_end if source.get("best") else source["job"])
    return (*depends_on, *dict.fromkeys(named[len(depends_on) :]))
