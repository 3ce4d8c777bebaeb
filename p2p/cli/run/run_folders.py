"""The folders ``p2p-runs/NUMBER``, which have the versions of a run that are not where the program wrote them.

They are in the folder where the job starts, or at the top of the project for a path above that. Each member of an array
has a subfolder. Paths are relative to the top, with slashes.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from p2p.cli.run.local_project import LocalProject

RUNS = "p2p-runs"
_FOLDER = re.compile(rf"((?:.*?/)??{RUNS}/[^/]+)(/\d+(?=/))?", re.DOTALL)


class RunFolders:
    """For a job that starts in `start`. `RUNS` is in `beside`, which differs only if an array's members start apart."""

    def __init__(self, top: Path, start: str, beside: str) -> None:
        self._top, self._start, self._beside = top, start, beside

    def place(self, path: str, folder: str) -> str:
        """Where the version of a path goes in this folder of `RUNS`."""
        is_above = self._start and not path.startswith(f"{self._start}/")
        if is_above or LocalProject(self._top).obstacle_above(f"{self._beside}/{RUNS}"):
            return f"{RUNS}/{folder}/{path}"
        return posixpath.join(self._beside, RUNS, folder, path.removeprefix(f"{self._start}/"))

    def places(self, path: str, folder: str) -> Iterator[str]:
        """`place`, and then its alternatives. Another cluster may have had a job of the same number."""
        return (self.place(path, f"{folder}~{number}" if number > 1 else folder) for number in count(1))

    def is_free(self, place: str) -> bool:
        """The user may have made `RUNS` a link to a larger disk."""
        above, _, below = place.partition(f"{RUNS}/")
        return LocalProject(self._top / above / RUNS).is_free(below)


def folder_of(place: str, *, of_member: bool = False) -> str:
    """The run's folder that has this path. With `of_member`, its numbered subfolder if there is one."""
    found = _FOLDER.match(place)
    return place if found is None else found[0] if of_member else found[1]
