"""The file in which a keeper describes its container to the runner. It contains nothing of the job's environment."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes

FOLDER = "containers"  # in the runner's directory
SUFFIX = ".json"
KEEPER_NAME = "p2p-container"  # in ps


class Record(NamedTuple):
    """A process is ``[pid, start time]``."""

    boot_id: str
    keeper: list[int]
    remove: list[str]  # the engine's command that removes the container; empty if it has none
    env: dict[str, str]  # for that command
    init: list[int] | None = None
    main_pid: int = 0  # of the job's command, once it has started
    usage: list[float] | None = None  # of the command: user seconds, system seconds, peak RSS in MB
    failure: str = ""  # why the command was not started
    out_of_memory: bool = False  # the kernel killed a process at the container's memory limit
    cut_short: str = ""  # the command line of a process that was killed because the main process exited
    removed: bool = False

    def is_alive(self, process: list[int] | None) -> bool:
        stat = processes.read_stat(process[0]) if process and self.boot_id == processes.boot_id() else None
        return stat is not None and stat.alive and [stat.pid, stat.start] == process


def read(path: str | Path) -> Record | None:
    """Ignores the fields of later releases."""
    try:
        values = json.loads(Path(path).read_bytes())
        return Record(**{name: values[name] for name in Record._fields if name in values})
    except (OSError, ValueError, TypeError):
        return None


def create(path: Path, record: Record) -> None:
    """Writes a record that survives a power cut, as the engine's record of the container does. Raises OSError."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    update(path, record)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def update(path: Path, record: Record) -> None:
    draft = path.with_suffix(".new")
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        json.dump(record._asdict(), file)
        file.flush()
        os.fsync(file.fileno())
    draft.rename(path)
