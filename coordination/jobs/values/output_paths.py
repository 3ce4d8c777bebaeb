"""The rules for a job's declared outputs: files and directories, relative to the directory in which the job runs. Pure.

Users submit them as `outputs`. The stored job, its record and its worker call them `output_paths`, because `outputs` of
a record lists the trees that its attempts have published.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from itertools import takewhile

from coordination.jobs.values import image_paths
from coordination.jobs.values.indexes import PLACEHOLDER

MAX_PATHS = 100
MAX_CHARS = 1_000
NAME_MAX = 255  # bytes, on Linux file systems
WHOLE_DIRECTORY = "."
_WILDCARD = re.compile(r"[*?]|\[.+\]")
_OTHER_PATTERN = re.compile(r"\*\*|\{[^{}]*,[^{}]*\}")
_VARIABLE = re.compile(r"\$[A-Za-z_{(]")
_TEMPLATE = re.compile(r"\{[^{}]*\}")


def normalize(path: str, *, in_container: bool = False, may_be_pattern: bool = False) -> str:
    """The path without empty and ``.`` components. Raises ValueError if it cannot be an output. Only a path
    `in_container` may be absolute (`image_paths`)."""
    if in_container and path.startswith("/"):
        absolute = "/" + "/".join(_steps(normalize(f".{path}", may_be_pattern=may_be_pattern)))
        image_paths.folder_for(folder_of(absolute))
        return absolute
    shown, steps = repr(path[:80]), _steps(path)
    if not path:
        raise ValueError("the path is empty; use . for the whole directory")
    if path.startswith("/") or ".." in steps or (steps and steps[0].startswith("~")):
        raise ValueError(f"{shown} must be a relative path inside the directory where the job runs, without .. or ~")
    if len(path) > MAX_CHARS or any(len(step.encode()) > NAME_MAX for step in steps):  # `_WILDCARD` is quadratic
        raise ValueError(f"{shown} is too long: the limit is {MAX_CHARS:,} characters, and {NAME_MAX} bytes per name")
    if _OTHER_PATTERN.search(path):
        raise ValueError(f"{shown} is a pattern that is not supported; name the directory that has the files")
    if not may_be_pattern:
        check_plain(path)
    if _VARIABLE.search(path):
        raise ValueError(f"{shown} has a variable, and variables are not expanded; name the directory above it")
    return "/".join(steps) or WHOLE_DIRECTORY


def check_plain(path: str) -> None:
    """Raises ValueError if it has a wildcard."""
    if has_wildcard(path):
        problem = f"{path[:80]!r} is a pattern, which only a service that publishes can have"
        raise ValueError(f"{problem}; name the directory that has the files")


def has_wildcard(path: str) -> bool:
    return _WILDCARD.search(path) is not None


def folder_of(pattern: str) -> str:
    """The part of a normalized path that comes before its first name with a wildcard."""
    return "/".join(takewhile(lambda step: not has_wildcard(step), pattern.split("/"))) or WHOLE_DIRECTORY


def contains(outer: str, path: str) -> bool:
    """Whether `path` is `outer` or lies below it. Both are normalized."""
    return outer in (WHOLE_DIRECTORY, path) or path.startswith(f"{outer}/")


def outermost(paths: Iterable[str]) -> list[str]:
    """The normalized paths in their order, without duplicates and without those that lie inside another."""
    unique = list(dict.fromkeys(paths))
    return [path for path in unique if not any(other != path and contains(other, path) for other in unique)]


def normalize_filled(path: str, given: str) -> str:
    """`path` is the valid output `given` with its params filled in, which must not make it absolute."""
    return normalize(path, in_container=given.startswith("/"), may_be_pattern=has_wildcard(given))


def resolve(paths: Iterable[str], *, cwd: str | None, inputs: Collection[str], members: int | None) -> list[str]:
    """The `output_paths` of a job, from the results of `normalize_filled`. `inputs` are the paths of its inputs,
    and `members` is the size of its array, if it is one. Raises ValueError."""
    normalized = list(paths)
    image_paths.check_distinct(normalized)
    for path in normalized:
        _check_filled(path, is_array=members is not None)
    resolved = outermost(normalized)
    check_inputs(resolved, cwd, inputs)
    if cwd is not None and is_on_host(cwd):
        if WHOLE_DIRECTORY in map(folder_of, resolved):
            raise ValueError(
                f"'.' needs a directory of the job's own, because a retry would roll back all of {cwd[:200]}; "
                "name the directory that the program writes, or upload a working directory (--working-dir)"
            )
        if members is not None and members > 1:
            _check_separate(resolved, cwd)
    return resolved


def check_inputs(paths: Iterable[str], cwd: str | None, inputs: Collection[str]) -> None:
    """Raises ValueError if an output is an input or lies inside one. Inputs are relative to the top of the working
    directory, and outputs to `cwd`."""
    if is_on_host(cwd or ""):
        return
    for path in paths:
        from_top = path if path.startswith("/") else "/".join(_steps(f"{cwd or ''}/{path}"))
        for input_path in inputs:
            if contains(input_path, from_top):
                raise ValueError(
                    f"{path[:80]!r} is {'' if input_path == from_top else 'inside '}the input at {input_path[:80]!r}, "
                    "and changes to inputs are not kept; use another path for one of them"
                )


def is_on_host(cwd: str) -> bool:
    """Whether the job runs in a directory of the host, which other jobs may share, and not in one of its own."""
    return cwd.startswith(("/", "~"))


def _steps(path: str) -> list[str]:
    return [step for step in path.split("/") if step not in ("", ".")]


def _check_filled(path: str, *, is_array: bool) -> None:
    for placeholder in _TEMPLATE.findall(path):
        if placeholder != PLACEHOLDER:
            raise ValueError(
                f"{path[:80]!r} has {placeholder[:40]}, which is not a param of the job; "
                "give the param, or name the directory above it"
            )
        if not is_array:
            raise ValueError(f"{path[:80]!r} has {PLACEHOLDER}, but the job is not an array")


def _check_separate(paths: Iterable[str], cwd: str) -> None:
    for path in paths:
        if PLACEHOLDER not in path and PLACEHOLDER not in cwd:
            raise ValueError(
                f"all jobs of the array run in {cwd[:200]}, so they would overwrite each other's {path[:80]!r}; "
                f"put {PLACEHOLDER} in the path, or upload a working directory (--working-dir) to give each job a copy"
            )
