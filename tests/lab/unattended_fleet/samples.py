"""Measures a host from outside: its processes, everything that is written to its disk, and the rows of its queue."""

from __future__ import annotations

import os
import sqlite3
import stat
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import closing, suppress
from pathlib import Path

import psutil

from tests.lab.machine import Machine

MB = 1e6
# Each entry of these folders is a figure of its own, unless it is one of them.
OPENED = {
    "~": ".",
    "fleet": "p2p-fleet",
    "logs": "p2p-fleet/logs",
    "data": "p2p-fleet/data/*",
    "files": "p2p-fleet/data/*/files",
    "runner": "p2p-fleet/data/*/runner",
    "state": ".local/state/p2p-jobs-*",
}
TEMPORARY = ("/tmp", "/var/tmp", "/dev/shm")
DATED = "tables that keep a day, MB"


def measure(host: Machine) -> dict[str, float]:
    """The figures by name. Each name ends with its unit."""
    figures = {**_processes(host), **_disk(host), **_folders(host), **_queue(host)}
    dated_mb = figures.pop(DATED, 0)  # these tables are judged by their rows
    for name, copies in (("data/state.db, MB", 1), ("data/snapshots, MB", 2)):
        figures[name] = max(figures.get(name, 0) - copies * dated_mb, 0)
    return figures


def cpu_seconds(host: Machine) -> dict[str, float]:
    """Of each process with the children that it has reaped, by pid."""
    found = {}
    for process in host.processes():
        with suppress(psutil.Error):
            found[str(process.pid)] = sum(process.cpu_times()[:4])
    return found


def _processes(host: Machine) -> Counter[str]:
    found: Counter[str] = Counter()
    for process in host.processes():
        found["all, processes"] += 1
        with suppress(psutil.Error):
            command = " ".join(process.cmdline())
            roles = {"keeper.py": "keeper", "p2p.runner": "runner", "p2p_orchestrator": "node"}
            if role := next((role for word, role in roles.items() if word in command), None):
                memory_mb, descriptors = process.memory_info().rss / MB, process.num_fds()
                figures = {"resident MB": memory_mb, "descriptors": descriptors, "threads": process.num_threads()}
                for unit, value in figures.items():  # a child has its parent's command until it executes another
                    found[f"{role}, {unit}"] = max(found[f"{role}, {unit}"], value)
    return found


def _disk(host: Machine) -> dict[str, float]:
    disk = os.statvfs(host.path("/"))
    used_mb = (disk.f_blocks - disk.f_bfree) * disk.f_frsize / MB
    return {"whole disk, MB": used_mb, "whole disk, inodes": disk.f_files - disk.f_ffree}


def _folders(host: Machine) -> Counter[str]:
    """A file with several links counts in each place."""
    home = host.path(".")
    opened = {folder: label for label, pattern in OPENED.items() for folder in _expand(home, pattern)}
    places = {f"{label}/{entry.name}": entry for folder, label in opened.items() for entry in folder.iterdir()}
    found: Counter[str] = Counter()
    for name, place in (places | {name: host.path(name) for name in TEMPORARY}).items():
        sizes = list(_sizes(str(place), set(map(str, opened))))
        found[f"{name}, MB"], found[f"{name}, inodes"] = sum(sizes) / MB, len(sizes)
    return found


def _expand(home: Path, pattern: str) -> list[Path]:
    return [home] if pattern == "." else list(home.glob(pattern))


def _sizes(path: str, omitted: Container[str]) -> Iterator[int]:
    """The bytes of each inode at and below this path."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if path not in omitted:
            status = os.lstat(path)
            yield status.st_blocks * 512
            for name in os.listdir(path) if stat.S_ISDIR(status.st_mode) else ():  # noqa: PTH208 - for speed
                yield from _sizes(f"{path}/{name}", omitted)


def _queue(host: Machine) -> dict[str, float]:
    """Reads the newest snapshot of the queue, because the node must be the only one to open state.db."""
    with suppress(OSError, ValueError, sqlite3.Error), closing(sqlite3.connect(":memory:")) as database:
        snapshots = host.path(f"p2p-fleet/data/{host.name}/snapshots").glob("state-*.db")
        content = bytearray(max(snapshots, key=lambda file: file.stat().st_mtime).read_bytes())
        content[18:20] = b"\1\1"  # a database in memory cannot be in WAL mode
        database.deserialize(content)
        tables = [name for (name,) in database.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
        count = 'SELECT count(*) FROM "{}"'.format
        found = {f"table {table}, rows": database.execute(count(table)).fetchone()[0] for table in tables}
        del found["table minutes, rows"]
        (found["table minutes, minutes"],) = database.execute("SELECT count(DISTINCT minute) FROM minutes").fetchone()
        free_before = _free_bytes(database)
        database.executescript("DELETE FROM keys; DELETE FROM minutes")
        return found | {DATED: (_free_bytes(database) - free_before) / MB}
    return {}


def _free_bytes(database: sqlite3.Connection) -> int:
    return database.execute(
        "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size"
    ).fetchone()[0]
