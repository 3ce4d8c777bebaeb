"""Gives the files of a mounted input their own modification times. Blocks.

The lower layer of an overlay consists of hard links to the store's objects, so files with equal content have one time
there (`p2p.filestore.storing.shared_folder`). A file that needs another time gets a private copy in the upper layer.
A mount exists to avoid large copies, so beyond a limit the job gets a warning instead.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Container, Iterable
from functools import partial
from itertools import accumulate
from pathlib import Path

from coordination.wording import files_of
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.storing.store import Store
from p2p.transfer.times import Times, of_folders
from p2p.transfer.tree import Tree, tree_of
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inputs.copies import LARGE_BYTES
from p2p.worker.inputs.input_times import set_time

MOST_COPIED_BYTES = LARGE_BYTES  # for one input


def correct(job: LocalJob, store: Store, tree: Tree, target: Path, times: Times, place: Callable[..., int]) -> str:
    """Call it after the input's mount was added to the job. `place` is `InputCopies.place`. Returns a warning to follow
    the input's path, or ""."""
    shown, lower = store.shared_times(tree), os.fsencode(job.launch.mounts[-1].lower)
    wanted = {path: times[path] for path in shown.keys() & times.keys() if shown[path] != times[path]}
    copied = _smallest_files(tree, wanted)
    left, why = len(wanted) - len(copied.entries), "copies would be too large"
    if copied.entries and (problem := _copy(job, copied, target, partial(place, copied, target, times=wanted))):
        left, why = len(wanted), problem
    if not tree.is_single_file:
        empty = {entry.path for entry in tree.entries if stat.S_ISDIR(entry.mode)} & times.keys()
        folders = of_folders(times) | {path: times[path] for path in empty}
        differing = [path for path in folders if os.lstat(lower + b"/" + path).st_mtime_ns != folders[path]]
        job.act(_date_folders, os.fsencode(target), folders, differing)
    if not left:
        return ""
    return f"has wrong times for {files_of(left)}, because this node has the same content with other times, and {why}"


def _smallest_files(tree: Tree, paths: Container[bytes]) -> Tree:
    """As many of these files as `MOST_COPIED_BYTES` allows."""
    entries = sorted((entry for entry in tree.entries if entry.path in paths), key=lambda entry: entry.size)
    totals = accumulate(entry.size for entry in entries)
    fitting = {entry.path for entry, total in zip(entries, totals, strict=True) if total <= MOST_COPIED_BYTES}
    return tree_of(entry for entry in tree.entries if entry.path in fitting)


def _copy(job: LocalJob, others: Tree, target: Path, place: Callable[[], int]) -> str:
    """Returns why the files were not copied, or "". The mount of a single file has no upper layer in the job's
    directory, so the copy replaces that mount."""
    if others.is_single_file:
        target.unlink()
    try:
        job.act(place)
    except NoRoom as error:
        if others.is_single_file:
            target.touch()
        return str(error)
    if others.is_single_file:
        job.launch.mounts.pop()
    return ""


def _date_folders(upper: bytes, times: Times, differing: Iterable[bytes]) -> None:
    """A folder in the upper layer hides the time of the same folder in the lower one."""
    for path in differing:
        os.makedirs(upper + b"/" + path, exist_ok=True)  # noqa: PTH103 - bytes
    for path, time_ns in times.items():
        if os.path.isdir(upper + b"/" + path):  # noqa: PTH112 - bytes
            set_time(upper + b"/" + path, time_ns)
