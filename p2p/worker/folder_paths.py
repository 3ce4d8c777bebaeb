"""The absolute paths at which a job's program has seen the folder of an attempt (docs/internals/snapshots.md).

A resumed attempt lists them in a file in its folder, which outlasts a restart of the node. The job can change that
file, and with it the manifest of its snapshots, so neither is trusted.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux.processes import HOST_FOLDER
from p2p.system.portable import READ_NO_FOLLOW

FILE = "folder-paths"
MOST_PATHS, MOST_PATH_BYTES = 8, 1_024
_PATH = re.compile(r"(/[^/\0\n:]+)+/[^/\0\n:]+\.[0-9]+")
_LINKED_VARIABLES = ("PWD", "P2P_OUTPUT_DIR", "P2P_CHECKPOINT_DIR")


class View(NamedTuple):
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


def valid(paths: Iterable[object]) -> list[str]:
    """The first `MOST_PATHS` different values that can be the path of an attempt's folder."""
    texts = (os.fsdecode(path) for path in paths if isinstance(path, bytes) and len(path) <= MOST_PATH_BYTES)
    normal = (text for text in texts if _PATH.fullmatch(text) and os.path.normpath(text) == text)
    return list(dict.fromkeys(normal))[:MOST_PATHS]


def write(folder: Path, paths: Iterable[str]) -> None:
    """Blocks. Raises OSError."""
    (folder / FILE).write_bytes(b"\0".join(map(os.fsencode, paths)))


def read(folder: Path) -> list[str]:
    """The paths that the attempt's files may name, starting with the one at which it sees its folder. Blocks."""
    with suppress(OSError), os.fdopen(os.open(folder / FILE, READ_NO_FOLLOW), "rb", 0) as file:
        if paths := valid((file.read(MOST_PATHS * (MOST_PATH_BYTES + 1)) or b"").split(b"\0")):
            return paths
    return [str(folder)]
