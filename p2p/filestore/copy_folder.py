"""Copies a folder of this machine that may have a Python environment in it. Blocks.

An environment knows the path of its folder: in the first lines of its programs, and in the files that say where a
project lies that is being worked on. In the copy they name the copy. Its packages may be linked out of the cache of an
installer, and then the copy links them too: environments of several GB are copied in a moment. All other files are the
copy's own.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from p2p.syscalls import copy_in_kernel

OF_ENVIRONMENT = "pyvenv.cfg"  # is in the folder of every environment
_WITH_PATHS = (".pth", "direct_url.json", OF_ENVIRONMENT)
MOST_TEXT = 1 << 20  # bytes; what is larger is a program, and no script

Moved = tuple[bytes, bytes]  # the path of the folder, and that of its copy


def copy_folder(source: Path, target: Path) -> None:
    """Makes `target`, which must not be there. Sockets, pipes and devices are left out."""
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
    """Copies a text that names the folder. Returns whether it was one."""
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
    except OSError:  # a file system links a file so many times only
        return False
    return True


def _copy_content(path: Path, copy: Path) -> None:
    """On file systems that can, the two share their blocks."""
    with path.open("rb") as read, copy.open("xb") as written:
        if copy_in_kernel(read.fileno(), written.fileno()):
            return
    shutil.copyfile(path, copy)
