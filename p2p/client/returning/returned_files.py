"""The files that an executor's call writes in its working directory appear in yours before its result does, as with
`ProcessPoolExecutor`. So do its deletions, also if it raises an exception. The same holds for joblib, submitit and
Hydra, but not for `submit` and `map`, whose files stay in the cluster. Environments and caches such as
``__pycache__`` do not come back.

Later uploads include the files that calls have written, even if git ignores them, unless ``.p2pignore`` excludes them
or the upload would exceed 1 GiB. A second run of a study therefore finds the files of the first.

Each worker has its own copy of the directory, and does not see what other workers write until you call
`Client.refresh_working_dir`. If your file differs from the one that the call found in its copy, the first rule that
applies decides:

- If Python code appended to the file without looking at it, the new bytes are appended to yours.
- If Python code overwrote it without looking at it, the call's file replaces yours, unless something other than a call
  has changed yours since the upload. To look is to read the file, test whether it exists, or list its folder.
- Otherwise the call raises `FilesNotReturned`. None of your files change, and the call's go to ``p2p-runs/JOB/``.

A call also raises that exception if its Python code writes beside the copy, into one of its `inputs`, or to the
absolute path of your directory on a node that does not share it. Other absolute paths are those of the node.

With the field `outputs`, only those paths come back, and with ``outputs="none"`` nothing does. With `publish` or
several `nodes`, the files stay in the cluster as the job's outputs. If your program exits first, they stay there too.
A call that ran without a warm worker has them in the folder ``call-files`` of its job's outputs.
"""

from __future__ import annotations

import os
import posixpath
import shutil
import stat
import tempfile
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

from coordination.job_warnings import first_of
from coordination.jobs.values import kept_paths
from p2p.client import call_writes, earlier_calls
from p2p.client.call_files import DELETED, FILE, FOLDER, LINK, OUTSIDE, Change
from p2p.client.call_writes import Stamp, stamp_of
from p2p.client.folder_watch import changed_at
from p2p.client.own_writes import unrecorded
from p2p.client.pinned_folder import FolderVersion
from p2p.client.run_calls import FOLDER as CALLS_FOLDER
from p2p.system.portable import BINARY, READ_NO_FOLLOW
from p2p.transfer.content import hash_file
from p2p.transfer.fetching.local_names import Names, as_bytes, as_text
from p2p.transfer.sending.choose import MARKS, NEVER_SENT

RUNS = "p2p-runs"  # as for ``p2pctl run``
Read = Callable[[Change], Iterable[bytes]]  # downloads the content of a change


def watch_settings(version: FolderVersion, job: Mapping[str, Any], cwd: str) -> dict[str, Any] | None:
    """The settings of `CallFiles` for a job with these fields that starts in `cwd`, or None if no files come back."""
    outputs, inputs = job.get("outputs") or [], job.get("inputs") or []
    if job.get("publish") or job.get("nodes", 1) != 1 or kept_paths.NONE in outputs:
        return None
    return {
        "top": posixpath.relpath("/", f"/{cwd}"),
        "names": sorted(NEVER_SENT | {CALLS_FOLDER}),
        "marks": sorted(MARKS),
        "inputs": _input_paths(inputs),
        "outputs": [_prefix(cwd, path) for path in outputs],
        "program_folder": (str(version.top), version.top.stat().st_ino) if version.fields else None,
    }


def _input_paths(inputs: str | Iterable[str]) -> list[str]:
    names = inputs.split(",") if isinstance(inputs, str) else inputs
    return [posixpath.normpath(name.partition("@")[0]) for name in names]


def _prefix(cwd: str, output: str) -> str:
    """How the paths of an output begin, each with a slash at its end. The output may have a placeholder."""
    return f"{posixpath.normpath(posixpath.join(cwd, output))}/".removeprefix("./").partition("{")[0]


class Download:
    """The changes of one call, with their contents in a temporary folder. `read` raises OSError if it cannot get one,
    which fails the call. Its other errors are passed on."""

    def __init__(self, changes: list[Change], read: Read) -> None:
        self.changes, self.problem = [change for change in changes if change["kind"] != OUTSIDE], ""
        if lost := [change["path"] for change in changes if change["kind"] == OUTSIDE and not _is_here(change)]:
            remedy = "use a relative path that is inside the working directory and outside the inputs"
            self.problem = f"it wrote {first_of(lost)} on its node; {remedy}"
        try:
            folder = Path(tempfile.mkdtemp(prefix="p2p-"))
            self.delete = weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)
            for number, change in enumerate(self.changes):
                if change["kind"] in (FILE, LINK):
                    change["draft"] = draft = folder / str(number)
                    _write_draft(draft, change, read)
        except OSError as error:
            self.changes, self.problem = [], f"they could not be downloaded: {error}"


def _is_here(outside: Change) -> bool:
    with suppress(OSError):
        return Path(outside["path"]).lstat().st_size == outside.get("size")
    return False


def _write_draft(draft: Path, change: Change, read: Read) -> None:
    if change["kind"] == LINK:
        draft.symlink_to(change["target"])
        return
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | BINARY, change["mode"] & 0o777 | 0o600), "wb") as file:
        file.writelines([change.pop("content")] if "content" in change else read(change))
        if file.tell() != change["size"] - change.get("start", 0):
            raise OSError(f"{change['path']} was still being written after the call had returned")


class JobCopy:
    """One attempt's copy of the working directory, as far as the program knows it. Its calls must be applied in the
    order in which they ran."""

    def __init__(self, version: FolderVersion, job: str) -> None:
        self._version, self._job, self._names = version, job, Names(())
        self._changed: dict[str, Stamp | None] = {}  # the stamp of the local file that has the same content, if any

    def apply(self, download: Download) -> str:
        """Applies the changes of a call. Returns why that has failed, or ""."""
        with call_writes.LOCK:
            try:
                problem = self._apply(download.changes)
            except OSError as error:
                problem = f"they could not be written: {error}"
            if problem:
                problem += self._keep_apart(download.changes)
        if download.changes:
            download.delete()
        return "; ".join(filter(None, (download.problem, problem)))

    def _apply(self, changes: list[Change]) -> str:
        deleted = {change["path"] for change in changes if change["kind"] == DELETED}
        new = [change for change in changes if not self._is_redundant(change, deleted)]
        verdicts = {change["path"]: self._may_apply(change) for change in reversed(new)}  # a deletion goes first
        if refused := sorted(path for path, is_allowed in verdicts.items() if not is_allowed):
            return (
                f"{first_of(refused)} in {self._version.top} {'differs' if len(refused) == 1 else 'differ'} from what "
                "the call found in its copy, because of an edit, another call, or a rule that leaves it out of the "
                "upload. Move earlier results away, give each call its own files, or choose those that come back with "
                'outputs=[...] or "none"'
            )
        for change in new:
            self._write(change, self._local(change["path"]))
        return ""

    def _local(self, path: str) -> Path:
        if {"", ".", ".."} & set(path.split("/")):
            raise OSError(f"{path!r} is not inside the working directory")
        return self._version.top / as_text(self._names.local(as_bytes(path)))

    def _is_redundant(self, change: Change, deleted: set[str]) -> bool:
        """Whether the local file is already as the call has left it, or the call has only touched its own."""
        path, local = change["path"], self._local(change["path"])
        if "draft" not in change or "start" in change or path in deleted:
            return False
        ours, theirs = stamp_of(local), stamp_of(change["draft"])
        assert theirs is not None
        is_alike = ours is not None and (ours.size, ours.kind) == (theirs.size, theirs.kind)
        is_lost_update = change.get("is_update") and not self._is_as_in_copy(path, local)  # as of a shared counter
        if is_alike and not is_lost_update and _content(local) == _content(change["draft"]):
            self._changed[path] = ours
            return True
        sent = self._version.entries.get(as_bytes(path))
        if sent is None or path in self._changed or change.get("is_blind"):
            return False
        return (sent.size, sent.mode & stat.S_IXUSR, sent.content) == (
            theirs.size,
            theirs.kind & stat.S_IXUSR,
            _content(change["draft"]),
        )

    def _may_apply(self, change: Change) -> bool:
        local = self._local(change["path"])
        if (ours := stamp_of(local)) is None:
            return True
        if change["kind"] == FOLDER or stat.S_ISDIR(ours.kind):  # only an empty folder is ever deleted
            return change["kind"] in (FOLDER, DELETED) and local.is_dir()
        if change.get("is_blind") and ("start" in change or self._is_unedited(local, ours)):
            return True
        return self._is_as_in_copy(change["path"], local)

    def _is_unedited(self, local: Path, ours: Stamp) -> bool:
        return call_writes.has_made(local, ours) or changed_at(local.lstat())[0] < self._version.at_ns

    def _is_as_in_copy(self, path: str, local: Path) -> bool:
        """Whether the local file is the one that the call found."""
        ours, sent = stamp_of(local), self._version.entries.get(as_bytes(path))
        if path in self._changed:
            return ours == self._changed[path]
        if ours is None or sent is None:
            return ours is None and sent is None
        return stat.S_IFMT(ours.kind) == stat.S_IFMT(sent.mode) and _content(local) == sent.content

    def _write(self, change: Change, local: Path) -> None:
        path, kind, ours = change["path"], change["kind"], stamp_of(local)
        is_same = is_made = True
        call_writes.note(local)
        if kind == FOLDER:
            local.mkdir(parents=True, exist_ok=True)
        elif kind == DELETED and ours is not None and stat.S_ISDIR(ours.kind):
            with suppress(OSError):  # it has files that the call did not see
                local.rmdir()
        elif kind == DELETED:
            if ours is not None:
                local.unlink()
        elif "start" in change and ours is not None:
            is_same, is_made = self._is_as_in_copy(path, local), self._is_unedited(local, ours)
            with change["draft"].open("rb") as added, local.open("ab") as file:
                shutil.copyfileobj(added, file)
            change.pop("draft")
        else:
            is_same = not change.get("start")
            _replace(change["draft"], local, ours)
            change.pop("draft")
        if kind == FILE:
            with suppress(PermissionError):  # a time of our own, which no write in the same clock tick can repeat
                os.utime(local, ns=(time.time_ns(),) * 2)
            if is_same:
                earlier_calls.note(self._version.top, local)
        self._changed[path] = stamp_of(local) if is_same else None
        call_writes.note(local, stamp_of(local) if is_made else None)

    def _keep_apart(self, changes: list[Change]) -> str:
        """Moves the files that were not applied to a new folder. Returns a message about them."""
        self._changed |= {change["path"]: None for change in changes}
        if not (kept := [change for change in changes if "draft" in change]):
            return ""
        runs = self._version.top / RUNS
        try:
            with unrecorded():
                folder = next(place for place in _places(runs / self._job) if not os.path.lexists(place))
                folder.mkdir(parents=True)
                if not (runs / ".gitignore").exists():
                    (runs / ".gitignore").write_text("*\n")
                for change in kept:
                    place = folder / self._local(change["path"]).relative_to(self._version.top)
                    place.parent.mkdir(parents=True, exist_ok=True)
                    shutil.move(change["draft"], place)
        except OSError as error:
            return f". The call's files could not be kept in {runs}: {error}"
        return f". The call's files are in {folder}"


def _places(folder: Path) -> Iterator[Path]:
    return (folder.with_name(f"{folder.name}~{number}") if number > 1 else folder for number in count(1))


def _content(path: Path) -> bytes:
    """As in `Entry.content`."""
    if path.is_symlink():
        return os.readlink(os.fsencode(path))  # noqa: PTH115 - a Path would normalize the target
    handle = os.open(path, READ_NO_FOLLOW)
    try:
        return hash_file(handle)[1]
    finally:
        os.close(handle)


def _replace(draft: Path, local: Path, ours: Stamp | None) -> None:
    """Atomically. A file keeps its permissions, except for whether it is executable."""
    local.parent.mkdir(parents=True, exist_ok=True)
    if ours is not None and stat.S_ISREG(ours.kind) and not draft.is_symlink():
        mode = stat.S_IMODE(local.stat().st_mode) & 0o666
        draft.chmod(mode | (draft.stat().st_mode & 0o111 & mode >> 2))
    beside = local.with_name(f".p2p-{os.getpid()}.new")  # the draft may be on another file system
    call_writes.note(beside)
    try:
        shutil.move(draft, beside)
        if stamp_of(local) != ours:
            raise OSError(f"{local} was changed meanwhile")
        beside.replace(local)
    except OSError:
        if os.path.lexists(draft):
            beside.unlink(missing_ok=True)
        else:
            shutil.move(beside, draft)
        raise
