"""The lines that ``run`` prints before the job starts.

People stop reading lines that are the same each time. What holds for every project is therefore printed only with
``-v``, and a decision about this project only if the run before did not have it. The problems among them are repeated
if the job fails. A warning that the result may be wrong is printed each time, and again at the end.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from config.atomic_files import write_atomically
from p2p.cli.output.terminal import say
from p2p.merge.ledger import memory_of
from p2p.system import state_folder

MOST_WARNED_JOBS = 200
_WARNINGS = "warnings.json"
_AMOUNT = re.compile(r"(?:over )?(?<![\w.])\d[\d.,]* (?:[kMGT]?B|files?)\b")


class Opening:
    """For one run of the project at `top`. A line is recognized by its `key`, or else by its text without amounts."""

    def __init__(self, top: Path, *, verbose: bool = False) -> None:
        self._file = memory_of(top) / "opening.json"
        self._keys: set[str] = set()
        self._problems: list[str] = []
        self._top = top
        self._warnings: list[str] = []
        self._say = cache(say)  # the components of a job have most lines in common
        self._last_keys: set[str] = set()
        self._last_problems: dict[str, list[str]] = {}  # by job
        self.verbose = verbose
        with suppress(OSError, ValueError, LookupError, TypeError):
            last = json.loads(self._file.read_bytes())
            self._last_keys, self._last_problems = set(last["keys"]), dict(last["problems"])

    def detail(self, line: str | None) -> None:
        """For a line that is no news, such as a default or the size of the upload."""
        if line and self.verbose:
            self._say(line)

    def notice(self, line: str) -> None:
        """For a line that every run prints."""
        self._say(line)

    def decision(self, line: str | None, key: str | None = None) -> None:
        if line and (self.is_new(key or _AMOUNT.sub("", line)) or self.verbose):
            self._say(line)

    def problem(self, line: str | None, key: str | None = None) -> None:
        """For a line that may explain a failure."""
        if line and line not in self._problems:
            self._problems.append(line)
            self.decision(line, key)

    def warning(self, line: str) -> None:
        if line not in self._warnings:
            self._warnings.append(line)
            self._say(line)

    def is_new(self, key: str) -> bool:
        """Whether the last run did not have this key. Records it for the next one."""
        self._keys.add(digest := hashlib.sha256(key.encode(errors="backslashreplace")).hexdigest()[:16])
        return digest not in self._last_keys

    def new_first(self, topic: str, names: Iterable[str]) -> list[str]:
        """The names for a list that may be cut short, starting with those that the last run did not have."""
        return sorted(names, key=lambda name: not self.is_new(f"{topic} {name}"))

    def save(self, job: str) -> None:
        """Call when the job is submitted. If this fails, the next run prints the lines again."""
        with suppress(OSError), state_folder.exclusive(self._file.parent):
            content = {"keys": sorted(self._keys), "problems": {job: self._problems}}
            write_atomically(self._file, json.dumps(content).encode())
            if self._warnings:
                newest = [*_warnings(self._top).items(), (job, self._warnings)][-MOST_WARNED_JOBS:]
                write_atomically(memory_of(self._top) / _WARNINGS, json.dumps(dict(newest)).encode())

    def problems_of(self, job: str) -> list[str]:
        """Those of this run, or of the project's last run if that is `job`."""
        return self._problems or self._last_problems.get(job, [])


def warnings_of(top: Path, job: str) -> list[str]:
    """Those that were printed when this job was submitted."""
    return _warnings(top).get(job, [])


def _warnings(top: Path) -> dict[str, list[str]]:
    with suppress(OSError, ValueError, TypeError):
        return dict(json.loads((memory_of(top) / _WARNINGS).read_bytes()))
    return {}
