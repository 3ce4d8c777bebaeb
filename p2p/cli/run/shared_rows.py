"""Collects the lines that the runs of a grid append to one file, which the command names by its absolute path.

Each run writes to its own copy, which has snapshots and comes back in the run's folder. The project's file only gains
lines. A new file does not show whether it was appended to or overwritten, so it is collected only if its format is a
sequence of lines.
"""

from __future__ import annotations

import json
import os
import posixpath
import re
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from config.atomic_files import write_atomically
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.start_paths import START
from p2p.cli import job_specs, transfers
from p2p.cli.client import CliClient
from p2p.merge.afresh import is_same_program
from p2p.merge.job_changes import ProjectChanges, start_of
from p2p.merge.ledger import memory_of
from p2p.system import state_folder
from p2p.system.errors import CliError
from p2p.transfer.fetching.results import AttemptChoice, left_by
from p2p.transfer.fetching.staging import Staging
from p2p.transfer.tree import Entry, Tree

TABLES = (".csv", ".tsv")
LINE_FORMATS = (*TABLES, ".jsonl", ".ndjson", ".log")
MAX_BYTES = 64 << 20
MAX_REMEMBERED_RUNS = 10_000  # for each file
_MEMORY = "shared-rows.json"
_CREATED = "shared-rows-created.json"  # for each file, its version and then the grid's command
_END_OF_PATH = re.compile(r"""[\s'";|&<>()`,:\]]""")


def collected(top: Path) -> dict[str, list[str]]:
    """The attempts whose lines each file of the project has received."""
    return _read(top, _MEMORY)


def created_by(top: Path, command: list[str]) -> list[str]:
    """The files that exist only because the lines of this program were collected, and that are unchanged since."""
    found = []
    for path, earlier in _read(top, _CREATED).items():
        with suppress(OSError):
            if earlier[:1] == [_version(top / path)] and is_same_program(earlier[1:], command):
                found.append(path)
    return found


def _version(file: Path) -> str:
    status = file.stat()
    return f"{status.st_size} {status.st_mtime_ns}"


def _read(top: Path, name: str) -> dict[str, list[str]]:
    with suppress(OSError, ValueError, TypeError):
        return dict(json.loads((memory_of(top) / name).read_bytes()))
    return {}


class SharedRows:
    """For the array with this `id`, which was started in the project at `top`."""

    def __init__(self, client: CliClient, top: Path, id: str, say: Callable[[str], None]) -> None:
        self._client = client
        self._top = top
        self._say = cache(say)
        spec = job_specs.read(client, id).body
        self._command: list[str] = list(spec.get("command", ()))
        self._named = _named_paths([*self._command, *spec.get("env", {}).values()])

    def add(self, member: AnyRecord) -> None:
        """Appends the lines of a finished run, once. Raises CliError."""
        if not self._named or not (left := left_by(member, self._top, AttemptChoice())):
            return
        paths = {posixpath.normpath(posixpath.join(start_of(member), path)) for path in self._named}
        try:
            with transfers.errors(), state_folder.exclusive(memory_of(self._top)):
                changes = ProjectChanges(member, left, self._client.address())
                for path in sorted(paths & changes.written.keys()):
                    if changes.written[path].entry.is_file:
                        self._collect(changes, path, f"{left.job} {left.attempt}")
        except OSError as error:
            raise CliError(f"cannot collect the lines of the runs: {error}") from None

    def _collect(self, changes: ProjectChanges, path: str, attempt: str) -> None:
        file = self._top / path
        memory = collected(self._top)
        attempts = memory.get(path, []) if file.exists() else []
        if attempt in attempts:
            return
        is_unrelated = os.path.lexists(file) and not attempts and path not in changes.uploaded
        is_behind_link = file.resolve() != self._top.resolve() / path
        lines = None if is_unrelated or is_behind_link else self._new_lines(changes, path)
        if lines is None:
            self._say(
                f"each run has its own {path}, and the project's is unchanged "
                "(with --output none, they share yours on nodes that have its folder, without snapshots)"
            )
            return
        self._say(f"the lines that each run writes to {path} are also appended to the project's")
        is_created = not file.exists() or path in created_by(self._top, self._command)
        self._append(path, lines)
        if is_created:
            created = _read(self._top, _CREATED) | {path: [_version(file), *self._command]}
            write_atomically(memory_of(self._top) / _CREATED, json.dumps(created).encode())
        memory[path] = [*attempts, attempt][-MAX_REMEMBERED_RUNS:]
        write_atomically(memory_of(self._top) / _MEMORY, json.dumps(memory).encode())

    def _new_lines(self, changes: ProjectChanges, path: str) -> bytes | None:
        """None unless the run's version is the uploaded one with more lines of text."""
        old = changes.uploaded.get(path)
        new = changes.written[path]
        may_have_grown = path.endswith(LINE_FORMATS) if old is None else old.is_file and old.size < new.entry.size
        if not may_have_grown or new.entry.size > MAX_BYTES:
            return None
        before = b"" if old is None else self._download(old, changes.uploaded_tree)
        after = self._download(new.entry, new.tree)
        if after.startswith(before) and after.endswith(b"\n") and b"\0" not in after:
            return after.removeprefix(before)
        return None

    def _append(self, path: str, lines: bytes) -> None:
        (self._top / path).parent.mkdir(parents=True, exist_ok=True)
        with (self._top / path).open("a+b") as file:
            file.seek(0)
            header = file.readline(MAX_BYTES)
            if path.endswith(TABLES) and header and lines.startswith(header) and lines != header:
                self._say(f"the first line of {path} is a header that the runs have in common, and is not repeated")
                lines = lines.removeprefix(header)
            file.write(lines)

    def _download(self, entry: Entry, tree: Tree) -> bytes:
        with tempfile.TemporaryDirectory(prefix="p2p-") as place:
            staging = Staging(Path(place, "rows"), [entry])
            staging.download(tree, self._client.address(), {}, lambda size: lambda done: None)
            return staging.take(entry).read_bytes()


def _named_paths(words: list[str]) -> set[str]:
    """The translated paths, from where the job starts. A path ends with its argument, or earlier in a script."""
    rests = {rest for word in words for rest in word.split(f"{START}/")[1:]}
    return rests | {_END_OF_PATH.split(rest)[0] for rest in rests}
