"""Gives restored files what programs look at besides their content: modes, and the order of their times. Blocks.

This is the last change that the node makes to them, and it reads them afterwards only with `open_quietly`.
"""

from __future__ import annotations

import stat
from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

from p2p.job_folder import file_times
from p2p.job_folder.file_times import WantedFileTimes
from p2p.snapshots import names

# The owner of a restored file may be another user than the one who set these bits, such as root.
PRIVILEGES = stat.S_ISUID | stat.S_ISGID


def set_in_order(files: Iterable[tuple[Any, WantedFileTimes]], wait_seconds: float = file_times.WAIT_SECONDS) -> int:
    """Each file comes with a key for the order of its ctime. Returns how many keys got no later ctime than the one
    before. Call it on the job's behalf."""
    by_key = defaultdict[Any, list[WantedFileTimes]](list)
    for key, wanted in files:
        by_key[key].append(wanted)
    steps = [sorted(by_key[key], key=lambda wanted: (wanted.mtime_ns, wanted.location)) for key in sorted(by_key)]
    return file_times.set_in_order(steps, _compared, _importance, wait_seconds)


def _compared(location: bytes) -> Sequence[Hashable]:
    """Programs choose among the files of a sequence, of a folder, and of one name in any folder."""
    folder, _, name = location.rpartition(b"/")
    kind = names.sequence_of(name)
    return ("sequence", folder, kind), ("folder", folder), ("name", kind)


def _importance(location: bytes) -> int:
    """The ten newest weights go before pictures."""
    return 2 * names.role_of(names.name_of(location))


def permissions_of(kind: int, mode: int) -> int | None:
    """Those that a restore gives to a path which had this mode."""
    if kind == stat.S_IFLNK:
        return None
    return stat.S_IMODE(mode) & ~(stat.S_ISUID if kind == stat.S_IFDIR else PRIVILEGES)


def order_of(member: int, times: Mapping[bytes, int], ctimes: Mapping[bytes, int]) -> dict[bytes, tuple[int, int, int]]:
    """Keys that sort one member's paths by ctime, or by mtime if they have none. Each restore renews all ctimes, so
    those of two members cannot be compared. The newest mtime so far decides between members instead."""
    changed = {path: ctimes.get(path, mtime_ns) for path, mtime_ns in times.items()}
    written_by: dict[int, int] = {}
    newest_ns = 0
    for path in sorted(changed, key=changed.__getitem__):
        newest_ns = written_by[changed[path]] = max(newest_ns, min(times[path], changed[path]))
    return {path: (written_by[ctime_ns], member, ctime_ns) for path, ctime_ns in changed.items()}
