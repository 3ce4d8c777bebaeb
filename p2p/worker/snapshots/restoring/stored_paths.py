"""Finds the folders of earlier attempts and runs that a job's files name. Blocks.

The search covers ``checkpoint.json``, the targets of links, the newest small files and both ends of the newest large
ones. It skips logs, and cannot see into compressed data. It looks for a folder's name alone, because formats escape or
fold a path, and pickle splits a ``Path``.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from p2p.transfer.tree import shown
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders import folder_paths
from p2p.worker.folders.folder_layout import CHECKPOINT_FILE
from p2p.worker.folders.folder_scan import open_quietly
from p2p.worker.snapshots import names, uploaded_project
from p2p.worker.snapshots.places import SnapshotPlaces, user_path
from p2p.worker.snapshots.restore import Contents

SMALL_BYTES, MOST_SMALL_FILES = 64 << 10, 4_000
# A larger file is read at both ends. The pickle of `torch.save` is at the start of its file, and is not compressed.
END_BYTES, MOST_LARGE_BYTES = 4 << 20, 256 << 20
MOST_RUNS = 64  # paths of an upload that are searched for
_TABLES = (b"csv", b"tsv", b"jsonl", b"ndjson")  # written like logs, but they may list files that the program reads


class StoredPaths(NamedTuple):
    named: dict[str, str]  # the paths, the best first, each with a file that contains it
    uploaded: Collection[str]  # the paths that the submitter has listed, whether or not a file names them


class _File(NamedTuple):
    shown: str
    location: bytes
    size: int
    target: bytes | None  # of a link


def find(job: LocalJob, contents: Contents) -> StoredPaths:
    """Searches the restored files for the paths of earlier attempts, and the uploaded ones for those of other runs."""
    of_attempts = folder_paths.valid(map(os.fsencode, [*contents.own_paths, *contents.other_paths]))
    named = _named(job, of_attempts, _restored(job, contents))
    manifest = uploaded_project.of(job)
    if manifest is None:
        return StoredPaths(named, ())
    of_runs = folder_paths.valid(manifest.paths, MOST_RUNS)
    named |= _named(job, [path for path in of_runs if path not in named], _uploaded(job, manifest.brought))
    return StoredPaths(dict(islice(named.items(), folder_paths.MOST_PATHS - 1)), of_runs)


def _named(job: LocalJob, paths: Sequence[str], files: Iterable[_File]) -> dict[str, str]:
    folders = {path: os.fsencode(Path(path).name) for path in paths if Path(path).name != job.folder.name}
    if not folders:
        return {}
    checkpoint = json.dumps(job.spec.checkpoint).encode()
    found = {name: CHECKPOINT_FILE for name in folders.values() if name in checkpoint}
    found |= job.act(_mentions, files, set(folders.values()))
    return {path: found[name] for path, name in folders.items() if name in found}


def _restored(job: LocalJob, contents: Contents) -> Iterator[_File]:
    """The newest first, and caches last. Results are skipped, because a retry writes them again."""
    places = SnapshotPlaces(job)
    paths = [path for path in contents.entries if places.of(path) and not _is_record(path)]
    paths = [path for path in paths if names.role_of(path) is not names.FileRole.RESULT or places.is_for_resuming(path)]
    for path in sorted(paths, key=lambda path: (path in contents.unreturned, -contents.times.get(path, 0))):
        if (entry := contents.entries[path]).is_link or entry.is_file:
            yield _File(user_path(path), places.locate(path), entry.size, entry.content if entry.is_link else None)


def _uploaded(job: LocalJob, paths: Sequence[bytes]) -> Iterator[_File]:
    top = os.fsencode(job.work) + b"/"
    for path in islice((path for path in paths if not _is_record(b"/" + path)), MOST_SMALL_FILES):
        with suppress(OSError, ValueError):
            if stat.S_ISREG((status := os.lstat(top + path)).st_mode):
                yield _File(shown(path), top + path, status.st_size, None)


def _mentions(files: Iterable[_File], wanted: Collection[bytes]) -> dict[bytes, str]:
    """For each of the `wanted` names that is found, a file or link that contains it."""
    pattern = re.compile(b"|".join(map(re.escape, sorted(wanted, key=len, reverse=True))))
    found: dict[bytes, str] = {}
    for file, data in _samples(list(files)):
        found = dict.fromkeys(pattern.findall(data), file.shown) | found
        if len(found) == len(wanted):
            break
    return found


def _samples(files: Sequence[_File]) -> Iterator[tuple[_File, bytes]]:
    """Links, then small files, then large ones, within the limits."""
    yield from ((file, file.target) for file in files if file.target is not None)
    for file in [file for file in files if file.target is None and file.size <= SMALL_BYTES][:MOST_SMALL_FILES]:
        yield file, _ends(file)
    left = MOST_LARGE_BYTES
    for file in files:
        if file.size > SMALL_BYTES and left > 0:
            left -= min(file.size, 2 * END_BYTES)
            yield file, _ends(file)


def _is_record(path: bytes) -> bool:
    """Whether a file names paths that no program follows, as logs, bytecode and the runs of wandb do."""
    is_log = names.is_log(path) and names.suffix(path) not in _TABLES
    return is_log or path.endswith((b".pyc", b".pid")) or b"/wandb/" in path


def _ends(file: _File) -> bytes:
    """Leaves the access time as it is, because this is not a read by the job."""
    with suppress(OSError), open_quietly(file.location) as handle:
        start = os.pread(handle, min(file.size, END_BYTES), 0)
        if file.size <= END_BYTES:
            return start
        return start + os.pread(handle, END_BYTES, max(file.size - END_BYTES, END_BYTES))
    return b""
