"""Reports what a working directory leaves behind: one line for the submitter, and the job's ``not_sent`` field, from
which a worker explains a failure (`p2p.worker.outputs.missing_files`). Blocks, for a bounded time.

Only names and sizes of ignored files are looked at, never their content.
"""

from __future__ import annotations

import json
import os
import re
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from coordination.job_warnings import MOST_NAMED, first_of
from coordination.wording import size_of
from p2p.transfer.content import read_start
from p2p.transfer.sending.choose import MARKS, NEVER_SENT, OF_ENVIRONMENT, OWN, Chosen
from p2p.transfer.sending.omitted import ENVIRONMENT, LFS, STEP_OUTPUT, Collector, Ignored, Omitted, as_line

LARGE_BYTES = 10_000_000
MAX_FIELD_BYTES = 1_500  # every job of an array stores the field
MAX_ENTRIES, MAX_SECONDS = 5_000, 1.0  # for measuring one pattern, and for measuring all of them
MAX_PEEKED = 200  # entries of a directory that are searched for Python files
POINTER_START = b"version https://git-lfs.github.com/spec/"
POINTER_BYTES = range(120, 400)  # the three required lines have about 130 bytes; extensions add a few more
MAX_OPENED = 5_000  # files of that size
_CACHES = NEVER_SENT | {"node_modules", ".cache", ".pixi", ".hypothesis"}
NOT_DATA = MARKS | {"raft.db"}  # a directory with one of these is an environment, a cache or a node's data
# What tools and editors leave behind, and the copies that ``p2pctl run`` keeps. No program reads its settings there.
_LEFTOVERS = re.compile(
    r".*(\.py[co]|\.egg-info|\.sw[a-p]|~|\.log|[._]cache)|\.coverage.*|\.(idea|vscode|eggs)|htmlcov|Thumbs\.db|p2p-runs"
)


class Large(NamedTuple):
    """The ignored files of one pattern. Unless `is_complete`, the numbers are lower bounds."""

    pattern: str
    size: int
    files: int
    is_complete: bool


class UnsentFiles:
    """What `chosen` leaves out of the directory `top`."""

    def __init__(self, top: Path, chosen: Chosen) -> None:
        self._top, self._chosen = top, chosen
        self._measured: dict[str, Large] = {}

    @cached_property
    def pointers(self) -> list[str]:
        """The Git LFS pointers among the files that are sent."""
        candidates = sorted((size, path) for path, size in self._chosen.sizes.items() if size in POINTER_BYTES)
        prefix = os.fsencode(self._top) + b"/"
        return sorted(os.fsdecode(path) for _, path in candidates[:MAX_OPENED] if _is_pointer(prefix + path))

    def job_field(self) -> dict[str, list[str]]:
        """Patterns by rule, as many as fit into `MAX_FIELD_BYTES`."""
        field: dict[str, list[str]] = {}
        free = MAX_FIELD_BYTES - len("{}")
        for rule, pattern in self._patterns():
            cost = len(json.dumps(pattern)) + 1 + (0 if rule in field else len(json.dumps(rule)) + len(":[],"))
            if cost <= free and (rule + pattern).isprintable():
                field.setdefault(rule, []).append(pattern)
                free -= cost
        return field

    def _patterns(self) -> Iterator[tuple[str, str]]:
        pointers = Collector()
        for path in self.pointers:
            pointers.add(path, partial(Ignored, path, LFS))
        for omitted in pointers.summary(lambda asked: [LFS] * len(asked))[:MOST_NAMED]:
            yield LFS, omitted.pattern
        for pattern, rule, _, _ in self._chosen.omitted:
            if not pattern.endswith("/") or rule == ENVIRONMENT:
                yield rule, pattern
            elif any(os.path.lexists(self._top / pattern / mark) for mark in OF_ENVIRONMENT):
                yield ENVIRONMENT, pattern
            else:
                yield rule, pattern
                # An ignored wandb/ of logs must not be blamed when the package wandb is not installed.
                if _has_python_files(self._top / pattern):
                    yield rule, f"{pattern}*.py"

    @property
    def _unintended(self) -> list[Omitted]:
        return unintended(self._chosen)

    def others(self, *, with_leftovers: bool = False) -> list[str]:
        """The ignored patterns that are neither `large` nor caches, with files before folders. `with_leftovers` adds
        logs and the files of editors."""
        large = {omission.pattern for omission in self.large()}
        found = [
            omission.pattern
            for omission in self._unintended
            if omission.pattern not in large and not self._is_cache(omission)
        ]
        if with_leftovers:
            rest = (
                omission.pattern for omission in self._unintended if _CACHES.isdisjoint(omission.pattern.split("/"))
            )
            found += [pattern for pattern in rest if pattern not in large and _is_leftover(pattern)]
        return sorted(found, key=lambda pattern: pattern.endswith("/"))

    def _is_cache(self, omitted: Omitted) -> bool:
        if _is_leftover(omitted.pattern) or not _CACHES.isdisjoint(omitted.pattern.split("/")):
            return True
        if not omitted.pattern.endswith("/"):
            return False
        names = set(_first_names(self._top / omitted.pattern, MAX_PEEKED))
        return bool(names and names <= _CACHES) or not NOT_DATA.isdisjoint(names)

    def large(self) -> list[Large]:
        """The largest first."""
        deadline = time.monotonic() + MAX_SECONDS
        for omitted in self._unintended:
            if omitted.pattern not in self._measured:
                self._measured[omitted.pattern] = self._measure(omitted, deadline)
        found = [self._measured[omitted.pattern] for omitted in self._unintended]
        large = [
            omission
            for omission in found
            if omission.size >= LARGE_BYTES or (not omission.is_complete and omission.files >= 1_000)
        ]
        return sorted(large, key=lambda omission: (omission.is_complete, -omission.size))

    def _measure(self, omitted: Omitted, deadline: float) -> Large:
        waiting = [path.rstrip("/") for path in omitted.paths]
        size = files = seen = 0
        is_complete = omitted.total == len(omitted.paths)
        while waiting:
            if seen and (seen >= MAX_ENTRIES or time.monotonic() > deadline):
                return Large(omitted.pattern, size, files, False)
            path = waiting.pop()
            seen += 1
            if path.rpartition("/")[2] in _CACHES or os.fsencode(path) in self._chosen.sizes:
                continue
            with suppress(OSError):
                status = os.lstat(f"{self._top}/{path}")
                if stat.S_ISREG(status.st_mode):
                    size, files = size + status.st_size, files + 1
                elif stat.S_ISDIR(status.st_mode):
                    names = _first_names(self._top / path, MAX_ENTRIES)
                    if NOT_DATA.isdisjoint(names):
                        waiting += (f"{path}/{name}" for name in names)
        return Large(omitted.pattern, size, files, is_complete)

    def line(self) -> str:
        """The large ignored files and the pointers, with how to include them; empty if there are none."""
        parts = []
        if large := self.large():
            named = first_of([self._describe(omission) for omission in large])
            parts.append(f"ignored and not sent: {named} (to send, add {as_line(large[0].pattern)} to {OWN})")
        if self.pointers:
            parts.append(f"Git LFS pointers without their content: {first_of(self.pointers)} (run git lfs pull)")
        return "; ".join(parts)

    def _describe(self, large: Large) -> str:
        prefix = os.fsencode(large.pattern)
        is_partly_sent = prefix.endswith(b"/") and any(path.startswith(prefix) for path in self._chosen.sizes)
        amount = size_of(large.size) if large.size >= LARGE_BYTES else f"{large.files:,} files"
        return f"{'the rest of ' * is_partly_sent}{large.pattern} {'over ' * (not large.is_complete)}{amount}"


def unintended(chosen: Chosen) -> list[Omitted]:
    """The ignored paths without those that ``.p2pignore`` excludes, because the user chose that."""
    return [
        omitted
        for omitted in chosen.omitted
        if omitted.rule not in (ENVIRONMENT, STEP_OUTPUT) and not omitted.rule.partition(":")[0].endswith(OWN)
    ]


def is_of_a_tool(name: str) -> bool:
    """Whether a file or folder is a cache, or something else that only a tool or an editor reads."""
    return name in _CACHES or name == "wandb" or (_is_leftover(name) and not name.endswith(".log"))


def _is_leftover(pattern: str) -> bool:
    return any(map(_LEFTOVERS.fullmatch, pattern.split("/")))


def _first_names(directory: Path, limit: int) -> list[str]:
    with suppress(OSError), os.scandir(directory) as entries:
        return [entry.name for entry in islice(entries, limit)]
    return []


def _has_python_files(directory: Path) -> bool:
    return any(name.endswith((".py", ".so")) for name in _first_names(directory, MAX_PEEKED))


def _is_pointer(path: bytes) -> bool:
    text = read_start(path, POINTER_BYTES.stop)
    return text.startswith(POINTER_START) and b"\noid " in text and b"\nsize " in text
