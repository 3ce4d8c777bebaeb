"""Records which files of a folder this program's Python code changes, which modules it loads from there, and when it
starts a child process.

It uses an audit hook (PEP 578), which sees neither what native code writes nor what a child process does.
"""

# ruff: noqa: PTH118 - the hook runs for every file that the program writes, and Path objects are slow

from __future__ import annotations

import ast
import os
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from p2p.system.portable import with_slashes
from p2p.transfer.sending.choose import folders_above

MOST_PATHS = 100_000  # between two submissions; further changes count as those of an unknown writer
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT
# For each event, the positions of the paths that it changes, each with that of its `dir_fd`.
_CHANGES: dict[str, tuple[tuple[int, int | None], ...]] = {
    "open": ((0, None),),
    "os.truncate": ((0, None),),
    "os.remove": ((0, 1),),
    "os.chmod": ((0, 2),),
    "os.symlink": ((1, 2),),
    "os.link": ((1, 3),),
    "os.rename": ((0, 2), (1, 3)),
    "shutil.rmtree": ((0, 1),),
}
_OF_FOLDERS = ("os.rename", "shutil.rmtree")
_STARTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn", "os.fork", "os.forkpty"})
_RECORDED = _STARTS.union(_CHANGES, ["exec"])
_PATCHES_MODULE = "maybe_reload_module"  # IPython's autoreload reads a file there, and runs only its changed parts

_recorders: set[weakref.ref[WriteRecorder]] = set()
_thread = threading.local()


@dataclass
class Writes:
    """`paths` are relative to the folder, and so are the `folders` that were moved or deleted as a whole. `child_at_ns`
    is when the first child process was started."""

    paths: set[bytes] = field(default_factory=set)
    folders: set[str] = field(default_factory=set)
    child_at_ns: int | None = None

    def __contains__(self, path: bytes) -> bool:
        return path in self.paths or bool(self.folders and self.folders & folders_above([os.fsdecode(path)]))


class Load(NamedTuple):
    """The latest import or reload of a module. Loads are numbered from 1."""

    number: int
    source: bytes


class WriteRecorder:
    """Adds to `writes` and `loads` for as long as it exists. `top` is a resolved path."""

    def __init__(self, top: Path) -> None:
        self._prefix = os.path.join(top, "")
        self.writes = Writes()
        self.loads: dict[bytes, Load] = {}
        self.load_count = 0
        _recorders.add(weakref.ref(self, _recorders.discard))
        _install_hook()

    def take(self) -> Writes:
        """The writes since the previous call."""
        writes, self.writes = self.writes, Writes()
        return writes

    def add(self, path: str, *, with_contents: bool) -> None:
        if path.startswith(self._prefix) and len(self.writes.paths) < MOST_PATHS:
            inside = with_slashes(path.removeprefix(self._prefix))
            self.writes.paths.add(os.fsencode(inside))
            if with_contents:
                self.writes.folders.add(inside)

    def add_load(self, path: str) -> None:
        """Reads the source now, because the user may edit it again before the next submission."""
        if path.startswith(self._prefix):
            source = Path(path).read_bytes()
            self.loads[os.fsencode(with_slashes(path.removeprefix(self._prefix)))] = Load(self.load_count + 1, source)
            self.load_count += 1


@contextmanager
def unrecorded() -> Iterator[None]:
    """Ignores what this thread does meanwhile, such as running git for an upload."""
    _thread.is_ignored = True
    try:
        yield
    finally:
        _thread.is_ignored = False


@cache
def _install_hook() -> None:
    sys.addaudithook(_on_event)


def _on_event(event: str, arguments: tuple[Any, ...], recorded: frozenset[str] = _RECORDED) -> None:
    if event in recorded:  # a default argument is still there while the interpreter shuts down
        with suppress(Exception):  # an error would fail the program's own operation
            if not _recorders or getattr(_thread, "is_ignored", False):
                return
            if event == "exec":
                _record_load(arguments[0].co_filename)
            elif event != "open" or arguments[2] & _WRITES:
                _record(event, arguments)
            elif str(arguments[0]).endswith(".py") and sys._getframe(2).f_code.co_name == _PATCHES_MODULE:
                ast.parse(Path(arguments[0]).read_bytes())  # or the reload fails, and the program keeps its version
                _record_load(arguments[0])


def _record_load(file: str) -> None:
    if file.endswith(".py") and "site-packages" not in file:
        for reference in _recorders.copy():
            if (recorder := reference()) is not None:
                recorder.add_load(os.path.realpath(file))


def _record(event: str, arguments: tuple[Any, ...]) -> None:
    paths = set()
    for at, dir_fd_at in _CHANGES.get(event, ()):
        if not isinstance(arguments[at], int) and (dir_fd_at is None or arguments[dir_fd_at] in (None, -1)):
            folder, name = os.path.split(os.fsdecode(arguments[at]))
            is_followed = event in ("open", "os.truncate", "os.chmod") or not name
            path = os.path.join(os.path.realpath(folder), name)
            paths.add(os.path.realpath(path) if is_followed else path)
    for reference in _recorders.copy():
        if (recorder := reference()) is not None:
            if event in _STARTS:
                recorder.writes.child_at_ns = recorder.writes.child_at_ns or time.time_ns()
            for path in paths:
                recorder.add(path, with_contents=event in _OF_FOLDERS)
