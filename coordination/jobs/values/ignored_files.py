"""The request of ``p2pctl run`` for the files that an upload lacks, if the command names the project's folder. Pure.

It is sent in a variable of the job.
"""

from __future__ import annotations

import json
from typing import NamedTuple

VARIABLE = "P2PCTL_IGNORED_FILES"
MAX_CHARS = 8_000  # every job of an array stores the variable
REMEDY = "name it in the command by its absolute path, or pass --output none to use your own folder without snapshots"


class IgnoredFiles(NamedTuple):
    folder: str  # the project on the submitter's machine
    patterns: list[str]  # as in the field ``not_sent``
    withheld: list[str]  # the paths among them that earlier runs wrote

    def packed(self) -> str:
        return json.dumps(self._asdict())


def unpacked(text: str) -> IgnoredFiles:
    """Raises ValueError."""
    match json.loads(text):
        case {"folder": str(folder), "patterns": list(patterns), "withheld": list(withheld)}:
            if folder.startswith("/") and all(map(_is_inside, [*patterns, *withheld])):
                return IgnoredFiles(folder, patterns, withheld)
    raise ValueError("it does not name a folder and paths inside it")


def _is_inside(path: object) -> bool:
    return isinstance(path, str) and {"", ".", ".."}.isdisjoint(path.removesuffix("/").split("/"))
