"""Keeps the version of the working directory that a client's jobs get. It follows the program's own changes, but edits
of source files do not change a running study (`folder_revision`).

When the program imports or reloads a module of the directory, as IPython's autoreload does, later jobs and calls get
the version that it has loaded. Earlier calls keep theirs, even if they have not started.

Before each `submit` or `map`, the client also looks for files that were changed, created or deleted. It can identify
only the writes of the program's own Python code, and later jobs always get those. For other changes it guesses, and
logs a warning unless the file is a module that the program has imported. The first rule that applies decides:

- Jobs get a change to a source file that the program has written earlier.
- If the program has started a child process since its last submission, jobs get changes to all files other than
  uploaded code and the program's redirected output.
- Jobs keep the uploaded version of other source files: code, scripts, executables, and settings such as ``.yaml``,
  ``.toml`` and ``.json``. The same holds for ``.log``, ``.out`` and ``.err`` files, and for redirected output.
- Jobs get any other change, such as a new file, or data that a C library wrote.

Each change costs an upload, so list files that jobs do not need, such as fetched results, in ``.p2pignore``. If the
changed directory cannot be uploaded, for example because it has grown beyond 1 GiB, the client warns and keeps the
previous version. After a reload, it raises an error instead.

An executor's workers keep the files of its first call. A new executor, a new ``joblib.Parallel`` call, a call after a
reload, and an executor that was idle for half an hour get the same files as `submit`, on new workers if those differ.
`Client.refresh_working_dir` gives the current files to all later jobs and calls.
"""

from __future__ import annotations

import logging
import os
import re
import sys
import tempfile
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path
from typing import Any, NamedTuple

from coordination.errors import InvalidInput
from coordination.http.connection import Connection
from coordination.job_warnings import first_of
from p2p.client import call_writes, earlier_calls
from p2p.client.folder import send_folder, send_times
from p2p.client.folder_revision import Entries, Revision
from p2p.client.folder_watch import FINE_TICK_NS, FolderWatch
from p2p.client.own_writes import WriteRecorder, Writes, unrecorded
from p2p.transfer.content import hash_bytes
from p2p.transfer.sending import earlier_outputs
from p2p.transfer.sending.choose import NEVER_SENT, Chosen

log = logging.getLogger("p2p.client")

CHECK_SECONDS = 1.0  # the minimum time between two checks for changes that an executor's calls do not get
RENEW_SECONDS = 1_800.0  # the cluster keeps files that no job needs for at least an hour
MOST_GUESSES = 10  # warnings
MANY_UPLOADS = 100
REFRESH = "call refresh_working_dir() to use the current files"
WITHHELD = f"but this client's jobs keep using the version that it uploaded; {REFRESH}"
Record = dict[str, Any]


class FolderVersion(NamedTuple):
    """An upload of the directory `top`, which was current at `at_ns`. `fields` name it in a job, and are empty if
    nothing is uploaded. It has the first `loads` modules that the program has loaded (`WriteRecorder.loads`)."""

    top: Path
    fields: Record
    entries: Entries
    at_ns: int
    loads: int = 0


class PinnedFolder:
    """One directory, which is uploaded on first use. If `pins` is True that version stays, and if it is False every
    use uploads the directory as it is. Thread-safe."""

    def __init__(self, connection: Connection, path: Path, *, pins: bool | None = None) -> None:
        self._connection, self.path = connection, path
        self.pins, self._pins_all = pins is None or bool(pins), bool(pins)
        self._lock = threading.Lock()
        self._recorder = WriteRecorder(path) if self.pins else None
        self._watch: FolderWatch | None = None
        self._fields: Record = {}
        self._chosen = Chosen()
        self._times = ""  # the root of their manifest, once a command has needed it
        self._checked: set[str] = set()  # the outputs that `check_outputs` has seen with these files
        self._sent: Entries = {}
        self._seen: Entries = {}
        self._generated: set[bytes] = set()
        self._logs: set[bytes] = set()  # that are pinned; their growth is no reason to read the folder
        self._warned: set[str] = set()
        self._named: set[tuple[bytes, str]] = set()
        self._sent_at, self._guesses, self._uploads = 0.0, 0, 0
        self._loads = 0  # how many of them `_sent` accounts for
        self._withheld_modules: set[bytes] = set()  # only a command, which imports them again, would notice
        self._call_files = 0  # `earlier_calls.count` at the last upload; ignored folders are not watched
        self.refreshes = 0

    def fields(self) -> Record:
        """The fields of a job that is submitted now."""
        return self.version().fields

    def version(self) -> FolderVersion:
        """The version for a job that is submitted now."""
        with self._lock:
            loads = self.load_count
            if self._watch is None or self._recorder is None:
                self._send_all()
            else:
                writes, loaded = self._recorder.take(), self.reloaded(self._sent, self._loads)
                if loaded or self._needs_reading(self._watch, writes):
                    if not self._watch.is_reliable:  # or a program that writes before each submission would keep it so
                        time.sleep(FINE_TICK_NS / 1e9)
                    self._send_changes(writes, self._loaded_since(self._loads), has_reloaded=bool(loaded))
            self._loads = loads
            return FolderVersion(self.path, self._fields, self._sent, time.time_ns(), loads)

    @property
    def load_count(self) -> int:
        """Does not wait for an upload."""
        return self._recorder.load_count if self._recorder and not self._pins_all else 0

    def reloaded(self, entries: Entries, loads: int) -> list[bytes]:
        """The modules that the program has loaded after the first `loads`, in another version than `entries` have."""
        loaded = self._loaded_since(loads).items()
        return [path for path, source in loaded if path not in entries or entries[path].content != hash_bytes(source)]

    def _loaded_since(self, loads: int) -> dict[bytes, bytes]:
        if self._recorder is None or self.load_count <= loads:
            return {}
        return {path: load.source for path, load in self._recorder.loads.copy().items() if load.number > loads}

    def times(self) -> Record:
        """The field that gives the files of the last `fields` their modification times."""
        with self._lock, unrecorded():
            self._times = self._times or send_times(self._connection, self._chosen.times)
            return {"project": self._times}

    def refresh(self) -> None:
        """Uploads the directory as it is now, with all edits."""
        with self._lock:
            self._loads = self.load_count
            self._send_all()
            self.refreshes += 1

    def change_since(self, fields: Record) -> Path | None:
        """A path that has changed since `fields` were current, if there is one. Uploads nothing."""
        with self._lock:
            if self._watch is None or self._recorder is None:
                return None
            if any(fields.get(name) != self._fields.get(name) for name in ("working_dir", "env_files")):
                return self.path
            written = (path for path in self._recorder.writes.paths.copy() if _is_uploaded_kind(path))
            edited = self._watch.changed() & self._seen.keys()
            changed = (self.path / os.fsdecode(path) for path in (*written, *(edited - self._imported(edited))))
            return min(filterfalse(call_writes.has_changed, changed), default=None)

    def _imported(self, paths: Collection[bytes]) -> set[bytes]:
        """Those paths that are modules of the program. As in the program, an edit of them waits for a reload."""
        if self._pins_all or not (modules := [path for path in paths if path.endswith(b".py")]):
            return set()
        names = {os.fsdecode(path).rpartition("/")[2] for path in modules}
        files = (_file_of(module) for module in sys.modules.copy().values())
        imported = {Path(file).resolve() for file in files if file.endswith(tuple(names))}
        return {path for path in modules if self.path / os.fsdecode(path) in imported}

    def _needs_reading(self, watch: FolderWatch, writes: Writes) -> bool:
        is_due = time.time() - self._sent_at > RENEW_SECONDS or earlier_calls.count(self.path) != self._call_files
        return is_due or not watch.is_reliable or bool(watch.changed()) or any(path in writes for path in self._logs)

    def _send_all(self) -> None:
        writes = self._recorder.take() if self._recorder else Writes()
        self._send(Revision(self.path, {}, {}, writes, set()))
        self._named.clear()
        self._withheld_modules.clear()

    def _send_changes(self, writes: Writes, sources: dict[bytes, bytes], *, has_reloaded: bool) -> None:
        before = self._fields
        try:
            with tempfile.TemporaryDirectory(prefix="p2p-") as place:
                loaded = {path: Path(place, str(number)) for number, path in enumerate(sources)}
                for path, file in loaded.items():
                    file.write_bytes(sources[path])
                revision = Revision(
                    self.path, self._sent, self._seen, writes, self._generated, loaded=loaded, pins_all=self._pins_all
                )
                self._send(revision)
            if self._pins_all:  # they are not in the tree that a revision pins
                kept = {name: before[name] for name in ("env_files",) if name in before}
                self._fields = {name: value for name, value in self._fields.items() if name != "env_files"} | kept
        except InvalidInput as error:
            self._restore(writes)
            if has_reloaded:
                raise
            self._warn(f"this client's jobs keep using an earlier version of {self.path}, because {error}")
            return
        except BaseException:
            self._restore(writes)
            raise
        self._report(revision, is_new=self._fields["working_dir"] != before["working_dir"])

    def _restore(self, writes: Writes) -> None:
        """Keeps the writes of a failed upload for the next one."""
        assert self._recorder is not None
        later = self._recorder.writes
        later.paths |= writes.paths
        later.folders |= writes.folders
        later.child_at_ns = writes.child_at_ns or later.child_at_ns

    def _send(self, revision: Revision) -> None:
        began, self._call_files = time.time_ns(), earlier_calls.count(self.path)
        with unrecorded():
            fields, directory = send_folder(self._connection, self.path, warn=self._warn, revise=revision.apply)
        pinned, self._chosen, self._checked = revision.pinned, directory.chosen, set()
        self._times = ""
        self._logs = set(filter(revision.is_log, pinned))
        if pinned - self._logs and "git" in self._fields:  # the checkout's commit is not that of the pinned sources
            fields["git"] = {**self._fields["git"], "dirty": True}
        self._fields, self._sent, self._seen, self._sent_at = fields, revision.sent, revision.seen, time.time()
        self._generated.update(path for path in revision.own if not revision.is_log(path))
        if self.pins:
            self._watch = FolderWatch(self.path, directory.chosen.sizes, self._logs, began)

    # -- warnings ----------------------------------------------------------------------------------------------------

    def check_outputs(self, job: Record) -> None:
        """Warns if the uploaded version has files in the job's declared outputs."""
        with self._lock:
            if (key := repr([job.get(name) for name in ("cwd", "outputs", "grid", "array")])) not in self._checked:
                self._checked.add(key)
                if warning := earlier_outputs.in_upload(self._chosen, [job]):
                    self._warn(warning)

    def check_modules(self) -> None:
        """Warns if a command gets an earlier version of a module than it would in a shell."""
        with self._lock:
            self._warn_of(self._withheld_modules, WITHHELD)

    def _report(self, revision: Revision, *, is_new: bool) -> None:
        modules = self._imported(revision.withheld)
        self._withheld_modules = (self._withheld_modules | modules) & revision.pinned
        self._warn_of(set(revision.withheld) - modules, WITHHELD)
        if self._guesses < MOST_GUESSES:
            last = " (further changes of this kind are not reported)" * (self._guesses == MOST_GUESSES - 1)
            what = f"and later jobs get the change, because this program may have made it{last}"
            self._guesses += self._warn_of(self._not_of_calls(revision.guessed), what)
        self._uploads += is_new
        if is_new and self._uploads == MANY_UPLOADS:
            log.warning(
                "the working directory was uploaded %d times, most recently for %s; to submit faster, list the files "
                "that jobs do not need in .p2pignore",
                MANY_UPLOADS,
                self._shown([*revision.own, *revision.guessed] or [b""]),
            )

    def _not_of_calls(self, paths: Collection[bytes]) -> list[bytes]:
        """A call's file that comes back during an upload is not among the writes that the upload has taken."""
        return [path for path in paths if not call_writes.has_changed(self.path / os.fsdecode(path))]

    def _warn_of(self, paths: Collection[bytes], what: str) -> bool:
        """Names each path once. Returns whether there was a new one."""
        new = [path for path in paths if (path, what) not in self._named]
        self._named.update((path, what) for path in new)
        if new:
            log.warning("%s %s changed, %s", self._shown(new), "has" if len(new) == 1 else "have", what)
        return bool(new)

    def _shown(self, paths: Collection[bytes]) -> str:
        return first_of([str(self.path / os.fsdecode(path)) for path in sorted(paths)])

    def _warn(self, message: str) -> None:
        """Logs a message, unless an earlier one differed only in its numbers."""
        if (key := re.sub(r"[\d.,]+", "", message)) not in self._warned:
            self._warned.add(key)
            log.warning("%s", message)


class ExecutorFolder:
    """Keeps an executor's calls on the version of the first one, because each new version would replace all of its
    workers. After a reload, the executor takes a new one for its later calls. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._source: tuple[PinnedFolder | None, int] = (None, 0)  # and its refreshes
        self._version: FolderVersion | None = None
        self._used_at = self._checked_at = 0.0
        self._loads = 0  # that were compared with `_version`
        self._has_warned = self._is_outdated = False

    def is_outdated(self) -> bool:
        """Whether the program has reloaded a module since. From then on, the version never changes."""
        folder, version = self._source[0], self._version
        if folder is not None and version is not None and (loads := folder.load_count) != self._loads:
            self._is_outdated |= bool(folder.reloaded(version.entries, max(self._loads, version.loads)))
            self._loads = loads
        return self._is_outdated

    def version(self, folder: PinnedFolder | None, *, follows: bool = False) -> FolderVersion:
        """The version for a worker of this executor. A job of its calls `follows` the program's changes."""
        with self._lock:
            if self._version is not None and (folder is None or self.is_outdated()):
                return self._version
            if folder is None:
                self._version = FolderVersion(Path.cwd(), {}, {}, time.time_ns())
                return self._version
            source, now = (folder, folder.refreshes), time.time()
            is_due = follows or not folder.pins or source != self._source or now - self._used_at > RENEW_SECONDS
            if is_due or self._version is None:
                self._version, self._source, self._has_warned = folder.version(), source, False
            elif not self._has_warned and abs(now - self._checked_at) >= CHECK_SECONDS:
                self._checked_at = now
                if changed := folder.change_since(self._version.fields):
                    self._has_warned = True
                    log.warning(
                        "%s has changed, but this executor keeps using the files of its first call; %s",
                        changed,
                        REFRESH,
                    )
            self._used_at = now
            return self._version


def _file_of(module: object) -> str:
    """Does not make a lazy module load itself."""
    with suppress(AttributeError):
        return str(object.__getattribute__(module, "__dict__").get("__file__"))
    return ""


def _is_uploaded_kind(path: bytes) -> bool:
    return NEVER_SENT.isdisjoint(os.fsdecode(path).split("/"))
