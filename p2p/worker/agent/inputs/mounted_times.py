"""Gives the files of a mounted input their own modification times. Blocks.

The lower layer of an overlay consists of hard links to the store's objects, so files with equal content have one time
there (`p2p.filestore.storing.shared_folder`). A file that needs another time gets a private copy in the upper layer.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from coordination.wording import files_of
from p2p.filestore.freeing.keeper import NoRoom
from p2p.filestore.storing.store import Store
from p2p.transfer.times import Times, of_folders
from p2p.transfer.tree import Tree, tree_of
from p2p.worker.agent.inputs.copies import LARGE_BYTES
from p2p.worker.agent.inputs.input_times import set_time
from p2p.worker.attempt.local_job import LocalJob


def correct(job: LocalJob, store: Store, tree: Tree, target: Path, times: Times, place: Callable[..., int]) -> str:
    """Call it after the input's mount was added to the job. `place` is `InputCopies.place`. Returns a warning to follow
    the input's path, or ""."""
    shown, lower = store.shared_times(tree), os.fsencode(job.launch.mounts[-1].lower)
    wanted = {path: times[path] for path in shown.keys() & times.keys() if shown[path] != times[path]}
    warning = ""
    if wanted:
        others = tree_of(entry for entry in tree.entries if entry.path in wanted)
        warning = _copy(job, others, target, partial(place, others, target, times=wanted))
    if not tree.is_single_file:
        empty = {entry.path for entry in tree.entries if stat.S_ISDIR(entry.mode)} & times.keys()
        folders = of_folders(times) | {path: times[path] for path in empty}
        differing = [path for path in folders if os.lstat(lower + b"/" + path).st_mtime_ns != folders[path]]
        job.act(_date_folders, os.fsencode(target), folders, differing)
    return warning


def _copy(job: LocalJob, others: Tree, target: Path, place: Callable[[], int]) -> str:
    """The mount of a single file has no upper layer in the job's directory, so the copy replaces that mount."""
    why = f"this node has the content of {files_of(others.files)} with other modification times"
    if others.is_single_file:
        target.unlink()
    try:
        written = job.act(place)
    except NoRoom as error:
        if others.is_single_file:
            target.touch()
        return f"has wrong times, because {why}, and {error}"
    if others.is_single_file:
        job.launch.mounts.pop()
    return f"needed a copy of {written / 1e9:.1f} GB, because {why}" if written >= LARGE_BYTES else ""


def _date_folders(upper: bytes, times: Times, differing: Iterable[bytes]) -> None:
    """A folder in the upper layer hides the time of the same folder in the lower one."""
    for path in differing:
        os.makedirs(upper + b"/" + path, exist_ok=True)  # noqa: PTH103 - bytes
    for path, time_ns in times.items():
        if os.path.isdir(upper + b"/" + path):  # noqa: PTH112 - bytes
            set_time(upper + b"/" + path, time_ns)
