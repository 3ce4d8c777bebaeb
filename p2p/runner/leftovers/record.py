"""The file in an attempt's folder that lists the background processes which were working when the wait ended."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FILE = ".killed-work.json"
MOST_PROCESSES, MOST_FILES = 20, 1_000  # files of each process
STOPPED = "[p2p: stopped a background process] "  # before its name, in the log of a side command such as a setup


class KilledWork(NamedTuple):
    """One leftover process, with its descendants. Files are inodes, because it may see them at other paths."""

    command: str
    since_ns: int  # the wall clock when the wait began
    waited_seconds: float
    is_busy: bool  # it was computing or moving data
    created: Sequence[int]
    rewritten: Sequence[int]


def write(folder: str, work: Sequence[KilledWork]) -> None:
    with suppress(OSError):  # the job may have no folder
        (path := Path(folder, FILE)).unlink(missing_ok=True)  # the job may have put a link there
        with path.open("x", encoding="ascii") as file:
            json.dump(work[:MOST_PROCESSES], file)


def parse(text: bytes) -> list[KilledWork]:
    """Raises ValueError and TypeError, because the job can write the file too."""
    return [
        KilledWork(str(command), int(since), float(waited), bool(busy), [*map(int, created)], [*map(int, rewritten)])
        for command, since, waited, busy, created, rewritten, *_ in json.loads(text)
    ]
