"""Finds the changes that each call makes to its job's working directory. `returned_files` applies them in the program.

It runs in the job, so it imports only the standard library. Comparing the files decides *what* has changed. An audit
hook (PEP 578) adds *how*, if Python code did it, because calls in different jobs do not see each other's files. A
change is *blind* if the call made it without looking at the file first, so that it holds for any earlier content.

Each change is a dictionary with a `path` and a `kind`, and with these keys where they apply:

- `mode` and `size` of a file, whose content is at `source`. With `start`, only the bytes from there on were appended.
- `target` of a link.
- `is_blind`, and `is_update` if the call has looked at an existing file and then changed it.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import update_wrapper
from typing import Any

FILE, LINK, FOLDER, DELETED = "file", "link", "folder", "deleted"
OUTSIDE = (
    "outside"  # a file that was meant for the program's machine, but is in an input or outside the working directory
)
STASH = "call-files"  # in a job's outputs; it has a folder for each call
FEW_PATHS = 20  # comparing this many costs less than a call, and a user has few inotify instances
TICK_SECONDS = 0.01  # the resolution of modification times
_WRITES = os.O_WRONLY | os.O_RDWR
_AUDITED = frozenset({"open", "os.rename", "os.remove", "os.truncate", "os.listdir", "os.scandir"})
_CACHE = re.compile(r"(?i)cache|\.lock$|(^|/)\.")  # libraries keep such files beside the data that they read
_lstat = os.lstat  # `_Accesses` replaces it
Change = dict[str, Any]
Stamp = tuple[int, int, int, int]  # mode, inode, size and modification time


class CallFiles:
    """See `returned_files.watch_settings` for the `settings`. It may change the current directory."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings, self._env = settings, dict(os.environ)
        job = os.path.realpath(self._env["P2P_JOB_DIR"])
        if os.getcwd() in (job, "/"):  # there, a call's files would mix with those of the node
            os.makedirs(own := os.path.join(job, "calls"), exist_ok=True)
            os.chdir(own)
        self._top = os.path.join(os.path.normpath(os.path.join(os.getcwd(), settings["top"])), "")
        self._names, self._skipped = frozenset(settings["names"]), {self._top + path for path in settings["inputs"]}
        self._home = os.path.expanduser("~")  # an image may start there, beside its caches
        self._stashed: set[str] = set()
        self._stamps: dict[str, Stamp] = {}
        self._children: dict[str, set[str]] = {}  # of each folder
        self._events: _Events | None = None
        self._accesses: _Accesses | None = None
        self._has_tried_events, self._compares_all = False, True

    def start(self) -> None:
        """Call it before each call, in the process that runs it."""
        if self._accesses is None:
            if not (self._settings["outputs"] and self._env.get("P2P_ATTEMPT", "1") != "1"):  # restored files count
                self._compare(self._top[:-1], set(), [], is_deep=True)
            self._accesses = _Accesses(self._top, self._program_folder(), self._settings["inputs"])
        self._accesses.reset()

    def _program_folder(self) -> str | None:
        """The path of the program's own directory, unless this node shares that directory."""
        path, inode = self._settings["program_folder"] or (None, None)
        with suppress(OSError):
            if path is not None and os.stat(path).st_ino == inode:
                return None
        return path and os.path.join(path, "")

    def take(self) -> list[Change]:
        """The changes since the previous call. Each deletion comes before what takes its place."""
        accesses, changes = self._accesses, list[Change]()
        assert accesses is not None
        if len(self._stamps) > FEW_PATHS:
            self._open_events()
        named = self._events.take() if self._events else None
        written = {path for path, is_written in (named or {}).items() if is_written}
        if named is None or self._compares_all:
            self._compares_all = False
            self._compare(self._top[:-1], written, changes, is_deep=True)
        for path in sorted(named or ()):
            if os.path.dirname(path) in self._children:
                self._compare(path, written, changes)
        if changes:
            self._open_events()
            if self._events is None:
                time.sleep(TICK_SECONDS)  # so that the next write gets another time
        changes = [change for change in changes if self._is_wanted(change["path"])]
        if accesses.outside and not self._settings["outputs"]:
            changes += self._outside(accesses.outside)
        return changes

    def _open_events(self) -> None:
        if not self._has_tried_events:
            self._has_tried_events, self._events = True, _Events.open(self._top)
            self._compares_all = True  # once more, for what has changed before its folder was watched
            for folder in self._children:
                self._watch(folder)

    def _watch(self, folder: str) -> None:
        if self._events and not self._events.watch(folder) and os.path.isdir(folder):
            self._events.close()
            self._events, self._compares_all = None, True

    def _is_wanted(self, path: str) -> bool:
        outputs = self._settings["outputs"]
        return not outputs or f"{path}/".startswith(tuple(outputs))

    def _outside(self, paths: dict[str, bool]) -> Iterator[Change]:
        own = [self._env.get(name) for name in ("P2P_OUTPUT_DIR", "P2P_CHECKPOINT_DIR")]
        for path in sorted(paths):
            is_kept = any(folder and path.startswith(f"{folder}/") for folder in own)
            if not is_kept and self._names.isdisjoint(path.split("/")) and (stamp := _stamp(path)):
                yield {"path": path, "kind": OUTSIDE, "size": stamp[2] if paths[path] else None}

    def _compare(self, path: str, written: set[str], changes: list[Change], *, is_deep: bool = False) -> None:
        """Updates the stamp of a path, and those below it if it `is_deep` or is a new folder. The paths in
        `written` count as changed once, even if their stamps are the same."""
        old, (folder, name) = self._stamps.get(path), os.path.split(path)
        is_top = len(path) < len(self._top)
        if not is_top and (name in self._names or path in self._skipped or (folder, name[0]) == (self._home, ".")):
            return
        new = _stamp(path)
        is_folder = new is not None and stat.S_ISDIR(new[0])
        if old is not None and (new is None or is_folder != (path in self._children)):
            self._forget(path, changes)
            old = None
        if new is None:
            return
        self._stamps[path] = new
        self._children.get(folder, set()).add(name)
        if not is_folder:
            if (new != old or path in written) and self._accesses is not None:
                changes.append(self._change(path, old, new, self._accesses))
            written.discard(path)
        elif old is None or is_deep or new[1] != old[1] or path in written:
            self._watch(path)
            names = _names_in(path)
            if old is None and not is_top:
                if not names.isdisjoint(self._settings["marks"]):  # an environment or a cache
                    self._skipped.add(path)
                    return
                changes.append({"path": path.removeprefix(self._top), "kind": FOLDER})
            for name in sorted(self._children.setdefault(path, set()) | names):
                self._compare(f"{path}/{name}", written, changes, is_deep=True)

    def _forget(self, path: str, changes: list[Change]) -> None:
        for name in self._children.pop(path, ()):
            if f"{path}/{name}" not in self._skipped:
                self._forget(f"{path}/{name}", changes)
        del self._stamps[path]
        folder, name = os.path.split(path)
        self._children.get(folder, set()).discard(name)
        changes.append({"path": path.removeprefix(self._top), "kind": DELETED})

    def _change(self, path: str, old: Stamp | None, new: Stamp, accesses: _Accesses) -> Change:
        mode, inode, size, _ = new
        change: Change = {"path": path.removeprefix(self._top)}
        if stat.S_ISLNK(mode):
            target = os.readlink(path)
            inside = os.path.relpath(target, os.path.dirname(path)) if target.startswith(self._top) else target
            return {**change, "kind": LINK, "target": inside}
        change |= {"kind": FILE, "mode": stat.S_IMODE(mode), "size": size, "source": path}
        change["is_update"] = old is not None and accesses.is_blind.get(path) is False
        has_grown = old is None or (inode == old[1] and size >= old[2])
        if path in accesses.appending and path not in accesses.rewritten and has_grown:
            return {**change, "start": old[2] if old else 0, "is_blind": accesses.is_blind.get(path, True)}
        return {**change, "is_blind": accesses.is_blind.get(path, False) and path in accesses.rewritten}

    def stash(self, number: int, *, is_last: bool) -> list[Change]:
        """Like `take`, for the call of a job with this `number`. Each `source` is a path in the job's outputs."""
        changes = self.take()
        for change in (change for change in changes if change["kind"] == FILE):
            source, change["source"] = change["source"], f"{STASH}/{number}/{change['path']}"
            kept = os.path.join(self._env["P2P_OUTPUT_DIR"], change["source"])
            os.makedirs(os.path.dirname(kept), exist_ok=True)
            with open(source, "rb") as content, open(kept, "wb") as file:
                content.seek(change.get("start", 0))
                shutil.copyfileobj(content, file)
            self._stashed.add(source)
        for path in self._stashed if is_last and not self._settings["outputs"] else ():
            with suppress(OSError):  # or the node would warn that it does not keep the file
                os.remove(path)
        return changes


def _stamp(path: str) -> Stamp | None:
    """None also for a socket, a pipe or a device."""
    try:
        status = _lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    if stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
        return None
    return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns


def _names_in(folder: str) -> set[str]:
    try:
        return set(os.listdir(folder))
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return set()


class _Accesses:
    """What the current call's Python code does with the files below `top`. Its hooks are never removed."""

    def __init__(self, top: str, program_folder: str | None, inputs: list[str]) -> None:
        self._top, self._program_folder = top, program_folder
        self._inputs = [f"{top}{path}/" for path in inputs]
        self._job = os.path.join(os.environ["P2P_JOB_DIR"], "")
        self.appending: set[str] = set()  # outlasts a call, as the file of a logger does
        self.reset()
        sys.addaudithook(self._on_event)
        for name in ("stat", "lstat"):  # `os.path.exists` raises no audit event
            setattr(os, name, _NotedStat(getattr(os, name), self._on_event))

    def reset(self) -> None:
        self.is_blind: dict[str, bool] = {}  # whether the first access was a write
        self.rewritten: set[str] = set()  # in any way other than by appending
        self.outside: dict[str, bool] = {}  # whether the program knows the file by the same path
        self._listed: set[str] = set()

    def _on_event(self, event: str, arguments: tuple[Any, ...], audited: frozenset[str] = _AUDITED) -> None:
        if event in audited:  # a default argument is still there while the interpreter shuts down
            with suppress(Exception):  # a file descriptor is no path, and an error would fail the call's own operation
                self._note(event, arguments)

    def _note(self, event: str, arguments: tuple[Any, ...]) -> None:
        given = os.fsdecode(os.curdir if arguments[0] is None else arguments[0])
        if event in ("os.listdir", "os.scandir"):
            if "importlib" not in sys._getframe(2).f_code.co_filename:
                self._listed.add(os.path.abspath(given))
        elif event in ("os.rename", "os.remove") and max(arguments[-1 - (event == "os.rename") :]) >= 0:
            pass  # the path is relative to an open folder
        elif event == "os.rename":
            self._note_write(given, 0)
            self._note_write(os.fsdecode(arguments[1]), os.O_TRUNC)
        elif event != "open":
            self._note_write(given, os.O_TRUNC if event == "os.remove" else 0)
        elif arguments[2] & _WRITES:
            self._note_write(given, arguments[2])
        elif (path := os.path.abspath(given)).startswith(self._top):
            self.is_blind.setdefault(path, False)

    def _note_write(self, given: str, flags: int) -> None:
        path = os.path.abspath(given)
        if not path.startswith(self._top):
            is_beside = not os.path.isabs(given) and f"{os.getcwd()}/".startswith(self._top)
            is_programs = self._program_folder and path.startswith(self._program_folder)
            if is_beside or (is_programs and not path.startswith(self._job)):
                self.outside[path] = not is_beside
            return
        for folder in self._inputs:
            if f"{path}/".startswith(folder) and not _CACHE.search(path[len(folder) :]):
                self.outside[path] = False
        appends = flags & (os.O_APPEND | os.O_TRUNC | os.O_RDWR) == os.O_APPEND
        is_blind = appends or bool(flags & os.O_TRUNC)
        self.is_blind.setdefault(path, is_blind and os.path.dirname(path) not in self._listed)
        if appends:
            self.appending.add(path)
        else:
            self.appending.discard(path)
            self.rewritten.add(path)


class _NotedStat:
    """Reports a call of `os.stat` or `os.lstat` as a read. A function in its place would become a method in a class."""

    def __init__(self, function: Callable[..., Any], on_event: Callable[[str, tuple[Any, ...]], None]) -> None:
        update_wrapper(self, function)
        self._function, self._on_event, self.__module__ = function, on_event, "os"  # where pickle looks for it
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            if function in supported:
                supported.add(self)

    def __call__(self, path: Any, **options: Any) -> Any:
        self._on_event("open", (path, None, os.O_RDONLY))
        return self._function(path, **options)

    def __reduce__(self) -> str:
        return self._function.__name__


class _Events:
    """An instance of inotify(7), which selects the paths to compare."""

    _MODIFY, _ATTRIB, _CLOSE_WRITE, _OPEN, _MOVE, _CREATE, _DELETE = 0x2, 0x4, 0x8, 0x20, 0xC0, 0x100, 0x200
    _EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name

    def __init__(self, libc: Any) -> None:
        self._libc, self._handle = libc, libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._folders: dict[int, str] = {}

    @classmethod
    def open(cls, top: str) -> _Events | None:
        """Some sandboxes and file systems accept watches but report nothing."""
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            events = cls(ctypes.CDLL(None))
            if events.watch(top, cls._OPEN):
                os.close(os.open(top, os.O_RDONLY))
                if events.take():
                    return events
            events.close()
        return None

    def watch(self, folder: str, mask: int = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVE | _CREATE | _DELETE) -> bool:
        number: int = self._libc.inotify_add_watch(self._handle, os.fsencode(folder), mask)
        if number >= 0:
            self._folders[number] = folder
        return number >= 0

    def take(self) -> dict[str, bool] | None:
        """The paths with events, and whether each was written or created. None if events may have been lost."""
        paths, is_complete = dict[str, bool](), True
        with suppress(BlockingIOError):
            while data := os.read(self._handle, 1 << 16):
                offset = 0
                while offset < len(data):
                    number, mask, _, length = self._EVENT.unpack_from(data, offset)
                    offset += self._EVENT.size + length
                    is_complete &= number in self._folders
                    name = os.fsdecode(data[offset - length : offset].rstrip(b"\0"))
                    path = f"{self._folders.get(number)}/{name}".rstrip("/")
                    paths[path] = paths.get(path, False) or bool(mask & (self._MODIFY | self._CREATE))
        return paths if is_complete else None

    def close(self) -> None:
        os.close(self._handle)
