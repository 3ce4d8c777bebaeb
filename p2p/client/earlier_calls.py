"""Lets later jobs find the files that calls have written, even if git ignores them, as local calls would. Blocks.

The list outlasts the program. If it is lost, a call that updates such a file fails, and both versions are kept.
"""

from __future__ import annotations

import json
import os
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path

from config.atomic_files import write_atomically
from p2p.transfer.content import digest_of
from p2p.transfer.sending.choose import Chosen
from p2p.transfer.sending.own_rules import OwnRules
from p2p.transfer.sending.remembered import usual_place
from p2p.transfer.sending.sender import LARGE_BYTES

MOST_FILES = 50_000  # of one directory; the oldest are forgotten
_lock = threading.Lock()
_noted = Counter[Path]()


def note(top: Path, file: Path) -> None:
    """Lists a file whose whole content came from a job, so that uploading it reveals nothing new."""
    with _lock, suppress(OSError):
        _noted[top] += 1
        status, listing = file.lstat(), _listing(top)
        listing.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with listing.open("ab") as rows:
            rows.write(_row(file.relative_to(top).as_posix(), status.st_size, status.st_mtime_ns))
        if _noted[top] % MOST_FILES == 0:
            _unchanged(top)


def count(top: Path) -> int:
    """How often this program has listed a file."""
    return _noted[top]


def add_files(top: Path, chosen: Chosen) -> None:
    """Adds the listed files that ``.p2pignore`` does not exclude, unless the upload would become too large."""
    with _lock:
        listed = _unchanged(top)
    rules = OwnRules(top)
    paths = [path for path in listed if os.fsencode(path) not in chosen.sizes and not rules.leave_out(path)]
    if not paths or chosen.size + sum(listed[path][0] for path in paths) > LARGE_BYTES:
        return
    for path in paths:
        chosen.sizes[os.fsencode(path)], chosen.times[os.fsencode(path)] = listed[path]
    chosen.files += len(paths)
    chosen.drop_folders_above(paths)


def _unchanged(top: Path) -> dict[str, tuple[int, int]]:
    """The size and time of each listed file that is still as a call left it. Drops the others from the list."""
    rows, found = list[bytes](), dict[str, tuple[int, int]]()
    with suppress(OSError):
        rows = _listing(top).read_bytes().splitlines()
    for row in list(dict.fromkeys(rows))[::-1]:
        with suppress(OSError, ValueError, TypeError):
            path, size, mtime_ns = json.loads(row)
            status = (file := top / path).lstat()
            is_same = (status.st_size, status.st_mtime_ns) == (size, mtime_ns)
            if is_same and len(found) < MOST_FILES and file.resolve() == file:  # an upload follows no link
                found[path] = size, mtime_ns
    if len(found) < len(rows):
        with suppress(OSError):
            write_atomically(_listing(top), b"".join(_row(path, *found[path]) for path in reversed(found)))
    return found


def _row(path: str, size: int, mtime_ns: int) -> bytes:
    return json.dumps([path, size, mtime_ns]).encode() + b"\n"


def _listing(top: Path) -> Path:
    return usual_place().with_name("call-files") / digest_of(os.fsencode(top)).hex()[:32]
