"""Copies a local folder that may contain Python environments. Blocks.

An environment's path is rewritten in its scripts and editable installs. Files that an installer hard-linked from its
cache are linked again, so large environments copy quickly. All other files are really copied.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from p2p.syscalls import copy_in_kernel

OF_ENVIRONMENT = "pyvenv.cfg"  # marks an environment
_WITH_PATHS = (".pth", "direct_url.json", OF_ENVIRONMENT)
MOST_TEXT = 1 << 20  # bytes; larger files are assumed to be binaries

Moved = tuple[bytes, bytes]  # the source and target paths


def copy_folder(source: Path, target: Path) -> None:
    """Creates `target`, which must not exist. Sockets, pipes and devices are skipped."""
    _copy(source, target, (os.fsencode(source), os.fsencode(target)), in_environment=False)


def _copy(source: Path, target: Path, moved: Moved, *, in_environment: bool) -> None:
    target.mkdir()
    entries = list(os.scandir(source))
    in_environment = in_environment or any(entry.name == OF_ENVIRONMENT for entry in entries)
    for entry in entries:
        path, copy = Path(entry.path), target / entry.name
        if entry.is_symlink():
            copy.symlink_to(os.fsdecode(os.fsencode(path.readlink()).replace(*moved)))
        elif entry.is_dir():
            _copy(path, copy, moved, in_environment=in_environment)
        elif entry.is_file() and not (in_environment and (_rewrite(path, copy, moved) or _link(path, copy))):
            _copy_content(path, copy)
            shutil.copystat(path, copy)
    shutil.copystat(source, target)


def _rewrite(path: Path, copy: Path, moved: Moved) -> bool:
    """Copies a text file that contains the source path, replacing that path. Returns whether it did."""
    named = path.parent.name == "bin" or path.name.endswith(_WITH_PATHS) or path.name.startswith("__editable__")
    if not named or path.stat().st_size > MOST_TEXT:
        return False
    text = path.read_bytes()
    if moved[0] not in text or b"\0" in text:
        return False
    copy.write_bytes(text.replace(*moved))
    shutil.copystat(path, copy)
    return True


def _link(path: Path, copy: Path) -> bool:
    """Links a file that its installer has linked too. Returns whether it did."""
    if path.stat().st_nlink == 1:
        return False
    try:
        copy.hardlink_to(path)
    except OSError:  # for example, the link limit was reached
        return False
    return True


def _copy_content(path: Path, copy: Path) -> None:
    """Shares blocks where the file system supports it."""
    with path.open("rb") as read, copy.open("xb") as written:
        if copy_in_kernel(read.fileno(), written.fileno()):
            return
    shutil.copyfile(path, copy)
