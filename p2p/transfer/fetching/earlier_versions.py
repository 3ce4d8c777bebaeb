"""Recognizes the files that another version of a name has left in a folder, so that ``files get`` may replace them.

The `FetchLog` knows them if this machine has downloaded them. Otherwise the folder is compared with the versions that
the cluster has, and holds one only if all files of that version are there and unchanged. Blocks.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable
from pathlib import Path

from p2p.transfer.fetching.fetch_log import FetchedEntry, FetchLog
from p2p.transfer.fetching.folder_changes import LocalFolder
from p2p.transfer.fetching.layout import FetchLayout
from p2p.transfer.tree import Entry


def recognize(
    folder: Path, layout: FetchLayout, log: FetchLog, versions: Iterable[list[Entry]], time_of: Callable[[Entry], int]
) -> set[bytes]:
    """Adds the files of other `versions` to the log. Returns the paths that seem to be the remains of such a version,
    but may be the user's. `time_of` is the modification time that a download gives an entry of the layout."""
    local, remains = LocalFolder(folder), set[bytes]()
    for entries in () if log.is_intact() else versions:
        present = {entry: status for entry in entries if (status := local.status(entry.path)) is not None}
        equal = [entry for entry, status in present.items() if local.has(entry, status)]
        if len(equal) == len(entries):
            log.written |= {entry.path: FetchedEntry(entry, present[entry].st_mtime_ns) for entry in equal}
        elif any(entry.size for entry in equal):
            remains |= {entry.path for entry, status in present.items() if not stat.S_ISDIR(status.st_mode)}

    def is_downloaded(entry: Entry, status: os.stat_result) -> bool:
        return (status.st_mtime_ns == time_of(entry) or log.is_shared(entry)) and local.has(entry, status)

    for path, (entry, _, _) in layout.placed.items():
        if path not in log.written and (status := local.status(path)) is not None and is_downloaded(entry, status):
            log.written[path] = FetchedEntry(entry, status.st_mtime_ns)
    remains -= {*log.written, *layout.placed, *(path for rows in log.others.values() for path in rows)}
    for path, (entry, _) in list(log.written.items()):
        placed = layout.placed.get(path)
        if log.is_shared(entry) and (placed is None or placed.entry.content != entry.content):
            del log.written[path]  # another download needs it as it is
    return remains
