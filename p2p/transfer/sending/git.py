"""Runs git: to list a folder's tracked and unignored files, to find the rule that ignores a path, and for queries."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

# A caller such as a hook may set these to select another repository.
_ELSEWHERE = (
    "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_PREFIX", "GIT_NAMESPACE",
    "GIT_OBJECT_DIRECTORY", "GIT_ALTERNATE_OBJECT_DIRECTORIES",
)  # fmt: skip


class GitFails(Exception):
    """Git is missing or failed. The message is its error output."""


class GitTooSlow(GitFails):
    """Git was killed at its time limit."""


def checkout_of(folder: Path) -> Path | None:
    """The root of the checkout that contains this folder."""
    folder = folder.resolve()
    return next((above for above in (folder, *folder.parents) if os.path.lexists(above / ".git")), None)


def listed(folder: Path) -> tuple[list[str], list[str]]:
    """Returns (paths, warnings), including deleted tracked files and nested repositories. Raises GitFails."""
    text, warnings = _call(folder, ["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
    return [path.rstrip("/") for path in text.split("\0")[:-1]], warnings


def rules(folder: Path, paths: Sequence[str], top: Path) -> list[str | None]:
    """For each path in `folder`, the rule that ignores it as ``FILE:LINE:PATTERN``, or None. FILE is relative to `top`
    unless it is outside the checkout. Raises GitFails."""
    # With "./" in front, a name that starts with a colon is not read as pathspec magic.
    given = os.fsencode("".join(f"./{path.rstrip('/')}\0" for path in paths))
    arguments = ["check-ignore", "-z", "--stdin", "--verbose", "--non-matching", "--no-index"]
    fields = _call(folder, arguments, given, accepted=(0, 1))[0].split("\0")[:-1]
    if len(fields) != 4 * len(paths):
        raise GitFails("git check-ignore did not respond for every path")
    checkout, top = checkout_of(folder) or folder, top.resolve()
    names = {file: file for file in fields[::4]}
    names |= {file: Path(os.path.relpath(checkout / file, top)).as_posix() for file in names if not Path(file).anchor}
    return [
        f"{names[file]}:{line}:{pattern}" if file and not pattern.startswith("!") else None
        for file, line, pattern in zip(fields[::4], fields[1::4], fields[2::4], strict=True)
    ]


def output(folder: Path, arguments: Sequence[str], *, seconds: float | None = None) -> str:
    """What git prints for these arguments. Raises GitFails, and GitTooSlow after `seconds`."""
    return _call(folder, arguments, seconds=seconds)[0]


def _call(
    folder: Path,
    arguments: Sequence[str],
    given: bytes = b"",
    accepted: Sequence[int] = (0,),
    seconds: float | None = None,
) -> tuple[str, list[str]]:
    """What git prints, and its warnings."""
    environment = {name: value for name, value in os.environ.items() if name not in _ELSEWHERE}
    # The repository's config may name an fsmonitor program, which must not be run.
    command = ["git", "-c", "core.fsmonitor=false", "-C", os.fspath(folder), *arguments]
    try:
        found = subprocess.run(
            command, input=given, capture_output=True, check=False, env=environment | {"LC_ALL": "C"}, timeout=seconds
        )
    except subprocess.TimeoutExpired:
        raise GitTooSlow(f"git did not finish within {seconds:g} s") from None
    except OSError as error:
        raise GitFails(f"git cannot be run: {error.strerror}") from None
    said = [line for line in found.stderr.decode(errors="replace").splitlines() if line.strip()]
    if found.returncode not in accepted:
        raise GitFails(said[0] if said else f"git exited with code {found.returncode}")
    return os.fsdecode(found.stdout), said
