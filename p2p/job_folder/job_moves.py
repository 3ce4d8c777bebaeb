"""Moves a job's files between folders, also inside `behalf.run` before Linux 5.19. Blocks.

The first version of Landlock forbids every such move. The node then makes it between two folders that it has opened and
found within the job's reach, so a link that the job creates meanwhile cannot redirect it.
"""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import ExitStack
from pathlib import Path

from p2p.runner.confinement import behalf
from p2p.system import job_user
from p2p.system.reach import Reach


def rename(source: bytes | Path, target: bytes | Path) -> None:
    """Like `os.rename`, for absolute paths."""
    try:
        os.rename(source, target)  # noqa: PTH104 - bytes
    except OSError as error:
        if error.errno != errno.EXDEV or (reach := behalf.current_reach()) is None:
            raise
        with ExitStack() as stack:
            old, new = (_open_parent(path, stack) for path in (source, target))
            behalf.run(job_user.current(), None, _rename_within, reach, old, new)


def move(source: Path, target: Path) -> None:
    """Like `shutil.move`, which copies what cannot be renamed."""
    try:
        rename(source, target)
    except OSError:
        shutil.move(source, target)


def _open_parent(path: bytes | Path, stack: ExitStack) -> tuple[int, bytes]:
    parent, name = os.path.split(os.fsencode(path))
    stack.callback(os.close, handle := os.open(parent, os.O_PATH | os.O_DIRECTORY))
    return handle, name


def _rename_within(reach: Reach, old: tuple[int, bytes], new: tuple[int, bytes]) -> None:
    for handle, name in (old, new):
        if not reach.allows(os.readlink(f"/proc/self/fd/{handle}"), writing=True):  # noqa: PTH115 - faster
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), os.fsdecode(name))
    os.rename(old[1], new[1], src_dir_fd=old[0], dst_dir_fd=new[0])
