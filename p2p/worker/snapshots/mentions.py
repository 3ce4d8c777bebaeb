"""Finds the restored files that contain the path of an earlier attempt's folder, with bounded effort. Blocks.

It searches for the folder's name alone, because formats escape or fold a path, and pickle splits a ``Path``.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress

from p2p.system.portable import READ_NO_FOLLOW
from p2p.worker.snapshots import names
from p2p.worker.snapshots.places import Places
from p2p.worker.snapshots.restore import Contents

SMALL_BYTES, MOST_SMALL_FILES = 64 << 10, 4_000
# A larger file is read at both ends. The pickle of `torch.save` is at the start of its file, and is not compressed.
END_BYTES, MOST_LARGE_BYTES = 4 << 20, 256 << 20
_TABLES = (b"csv", b"tsv", b"jsonl", b"ndjson")  # written like logs, but they may list files that the program reads


def find(
    places: Places, contents: Contents, wanted: Collection[bytes], is_result: Callable[[bytes], bool]
) -> dict[bytes, bytes]:
    """For each of the `wanted` names that is found, the path in the listing of a file or link that contains it. Results
    are skipped, because a retry writes them again."""
    found: dict[bytes, bytes] = {}
    for path, data in _samples(places, contents, lambda path: _is_record(path) or is_result(path)):
        found |= {name: path for name in wanted if name not in found and name in data}
        if len(found) == len(wanted):
            break
    return found


def _samples(places: Places, contents: Contents, skip: Callable[[bytes], bool]) -> Iterator[tuple[bytes, bytes]]:
    """Links, then small files, then large ones, each with the newest first."""
    entries = [entry for path, entry in contents.entries.items() if places.of(path) and not skip(path)]
    entries.sort(key=lambda entry: -contents.times.get(entry.path, 0))
    yield from ((entry.path, entry.content) for entry in entries if entry.is_link)
    for entry in [entry for entry in entries if entry.is_file and entry.size <= SMALL_BYTES][:MOST_SMALL_FILES]:
        yield entry.path, _ends(places.locate(entry.path), entry.size)
    left = MOST_LARGE_BYTES
    for entry in entries:
        if entry.size > SMALL_BYTES and left > 0:
            left -= min(entry.size, 2 * END_BYTES)
            yield entry.path, _ends(places.locate(entry.path), entry.size)


def _is_record(path: bytes) -> bool:
    """Whether a file names paths that no program follows, as logs, bytecode and the runs of wandb do."""
    is_log = names.is_log(path) and names.suffix(path) not in _TABLES
    return is_log or path.endswith((b".pyc", b".pid")) or b"/wandb/" in path


def _ends(location: bytes, size: int) -> bytes:
    """Leaves the access time as it is, because this is not a read by the job."""
    with suppress(OSError), os.fdopen(os.open(location, READ_NO_FOLLOW | os.O_NOATIME), "rb", 0) as file:
        start = os.pread(file.fileno(), min(size, END_BYTES), 0)
        return (
            start + os.pread(file.fileno(), END_BYTES, max(size - END_BYTES, END_BYTES)) if size > END_BYTES else start
        )
    return b""
