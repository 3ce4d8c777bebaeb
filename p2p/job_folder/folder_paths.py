"""The absolute paths at which a job's program has seen the folder of an attempt (docs/internals/snapshots.md).

A resumed attempt lists them in a file, which outlasts a restart of the node. A job can change a file in its folder,
and with it the manifest of its snapshots, so neither is trusted. The list of a confined job is kept out of its reach,
because the node creates directories and mounts at these paths.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.job_folder.small_files import opened, write_new
from p2p.runner.linux.processes import HOST_FOLDER

FILE = "folder-paths"
OF_CONFINED = ".folder-paths"  # a directory beside the folders of attempts
MOST_PATHS, MOST_PATH_BYTES = 8, 1_024
_PATH = re.compile(r"(/[^/\0\n:]+)+/[^/\0\n:]+\.[0-9]+")
_LINKED_VARIABLES = ("PWD", "P2P_OUTPUT_DIR", "P2P_CHECKPOINT_DIR")


class FolderView(NamedTuple):
    """Earlier paths that lead to the `folder` of an attempt. If `is_mounted`, the folder appears at the first of them.
    Otherwise they are directories of the host, with links to its subdirectories."""

    folder: str
    paths: tuple[str, ...]
    is_mounted: bool = True

    def shown(self, text: str) -> str:
        """`text` with the path at which the program sees its folder."""
        return text.replace(self.folder, self.paths[0]) if self.is_mounted else text

    def variables(self, own: Mapping[str, str], shared: Mapping[str, str]) -> dict[str, str]:
        """A job's `own` variables as its program gets them. uv would warn that it cannot link into a mount."""
        if self.is_mounted:
            shown = {name: self.shown(value) for name, value in own.items()}
            return {"UV_LINK_MODE": shared.get("UV_LINK_MODE", "copy"), **shown, HOST_FOLDER: self.folder}
        linked = {name: own[name].replace(f"{self.folder}/", f"{self.paths[0]}/") for name in _LINKED_VARIABLES}
        return {**own, **linked}


def valid(paths: Iterable[object], most: int = MOST_PATHS) -> list[str]:
    """The first `most` different values that can be the path of an attempt's folder."""
    texts = (os.fsdecode(path) for path in paths if isinstance(path, bytes) and len(path) <= MOST_PATH_BYTES)
    normal = (text for text in texts if _PATH.fullmatch(text) and os.path.normpath(text) == text)
    return list(dict.fromkeys(normal))[:most]


def file_of(folder: Path, *, is_confined: bool) -> Path:
    return folder.parent / OF_CONFINED / folder.name if is_confined else folder / FILE


def mark_confined(folders: Iterable[Path]) -> None:
    """Gives these attempts a list, if only an empty one. It tells a restarted node that they are confined, which a
    leader may have failed to record. Blocks."""
    for folder in folders:
        with suppress(OSError):  # the disk is full, and the leader's record remains
            (file := file_of(folder, is_confined=True)).parent.mkdir(mode=0o700, exist_ok=True)
            file.touch(0o600)


def write(folder: Path, paths: Iterable[str], *, is_confined: bool = False) -> None:
    """Blocks. Raises OSError."""
    file = file_of(folder, is_confined=is_confined)
    file.parent.mkdir(mode=0o700, exist_ok=True)
    write_new(file, b"\0".join(map(os.fsencode, paths)))


def read(folder: Path, *, is_confined: bool = False) -> list[str]:
    """The paths that the attempt's files may name, starting with the one at which it sees its folder. Blocks."""
    with suppress(OSError), opened(file_of(folder, is_confined=is_confined)) as handle:
        if handle is not None and (paths := valid(os.read(handle, MOST_PATHS * (MOST_PATH_BYTES + 1)).split(b"\0"))):
            return paths
    return [str(folder)]
