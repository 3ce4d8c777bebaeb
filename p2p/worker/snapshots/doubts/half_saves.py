"""Finds signs that a save was interrupted, in files that are not being written."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator

from p2p.worker.snapshots import names
from p2p.worker.snapshots.doubts.evidence import Doubt, SaveEvidence
from p2p.worker.snapshots.formats import FEW_BYTES
from p2p.worker.snapshots.names import FileRole, is_weights, parent_of
from p2p.worker.snapshots.places import Listing, user_path

MOST_JUDGED = 200  # of the changed files, the newest
SMALLER = 0.9  # of the size that the previous save had


def signs(evidence: SaveEvidence, drafts: Collection[bytes]) -> Iterator[Doubt]:
    """Compares the files with those of the last snapshot. Drafts, logs and streams are not part of a save."""
    growth, before = evidence.growth, evidence.previous
    listing = {path: stamp for path, stamp in evidence.listing.items() if not (path in drafts or growth.is_log(path))}
    changed = [path for path in evidence.rhythm.paths() if not evidence.open_files.is_stream(path)]
    incidental = _incidental(evidence, changed)
    present = [path for path in changed if path in listing]
    newest = sorted(present, key=lambda path: listing[path].ctime_ns)[-MOST_JUDGED:]
    unknown = []
    for path in (path for path in newest if listing[path].is_file):
        if growth.is_whole(path) is False:
            yield Doubt(f"{user_path(path)} is cut off", path, is_certain=True)
        elif growth.is_whole(path) is None and path not in incidental and not _was_moved(path, listing):
            unknown.append(path)
    gone = [path for path in changed if path not in evidence.listing and path in before and _holds_state(path, before)]
    if gone and not _has_successor(gone, incidental, listing, before):
        yield Doubt(f"{user_path(min(gone))} was deleted, and no checkpoint is left", min(gone))
    yield from _smaller(unknown, listing, before)
    yield from _sparser([path for path in newest if listing[path].is_directory], listing)
    ignored = evidence.open_files.streams
    if (found := evidence.rhythm.missing_partner(ignored, after_crash=evidence.end is not None)) is not None:
        path = min(found[0].paths)
        yield Doubt(f"{user_path(path)} was saved without {user_path(found[1])}", path)


def _incidental(evidence: SaveEvidence, changed: Collection[bytes]) -> set[bytes]:
    """The changed files whose size says nothing about a save: status files, logs that were started again, and
    pictures, texts and results of varying size that accompany weights."""
    rhythm, listing = evidence.rhythm, evidence.listing
    found = {path for pattern in rhythm.status_files() for path in rhythm.changed[pattern].paths}
    found.update(path for path in changed if names.is_log(path) and not evidence.growth.is_repeated(path))
    files = [path for path in changed if path in listing and listing[path].is_file]
    if any(map(is_weights, files)):
        others = (path for path in files if not names.may_be_weights(path))
        texts = {path for path in files if names.suffix(path) in (b"txt", b"json")}
        found.update(texts, (path for path in others if names.role_of(path) <= FileRole.RESULT))
    return {path for path in found if names.sequence_of(path) not in evidence.steady or names.is_log(path)}


def _holds_state(path: bytes, listing: Listing) -> bool:
    return listing[path].is_file and (names.may_be_weights(path) or listing[path].size >= FEW_BYTES)


def _has_successor(gone: Collection[bytes], incidental: Collection[bytes], listing: Listing, before: Listing) -> bool:
    """Whether a save remains after the deletion: another file of their sequence, or one that was written since."""
    deleted, written_ns = set(map(names.sequence_of, gone)), max(before[path].mtime_ns for path in gone)
    left = [path for path in listing if path not in incidental and _holds_state(path, listing)]
    if any(map(names.is_weights, gone)):
        left = list(filter(names.may_be_weights, left))
    return any(listing[path].mtime_ns >= written_ns or names.sequence_of(path) in deleted for path in left)


def _was_moved(path: bytes, listing: Listing) -> bool:
    """Whether it, or a directory above it, was renamed after it was written. That changes only the inode's time."""
    while (stamp := listing.get(path)) is not None:
        if stamp.ctime_ns > stamp.mtime_ns:
            return True
        path = parent_of(path)
    return False


def not_known_whole(evidence: SaveEvidence, paths: Collection[bytes]) -> Iterator[bytes]:
    """Those of these files that neither their format nor a rename shows to be complete."""
    listing = evidence.listing
    sizes = {(names.sequence_of(path), stamp.size) for path, stamp in evidence.previous.items()}
    for path in paths:
        if path not in listing or not listing[path].is_file or _was_moved(path, listing):
            continue
        is_like_predecessor = (names.sequence_of(path), listing[path].size) in sizes
        if not (evidence.growth.is_whole(path) or (is_like_predecessor and _may_be_renamed(evidence, path))):
            yield path


def _may_be_renamed(evidence: SaveEvidence, path: bytes) -> bool:
    """`_was_moved` misses a rename in the clock tick of the last write. The file is then new, and no younger than its
    directory. One that ends in zeros may only have been allocated."""
    stamp, old = evidence.listing[path], evidence.previous.get(path)
    directory = evidence.listing.get(parent_of(path)) or evidence.tops.get(parent_of(path))
    is_new = old is None or old.inode != stamp.inode
    is_filled = any(evidence.growth.tail(path)[-8:])
    return is_new and is_filled and directory is not None and directory.mtime_ns >= stamp.mtime_ns


def _smaller(paths: Collection[bytes], listing: Listing, before: Listing) -> Iterator[Doubt]:
    """Files that are much smaller than their predecessors."""
    if not paths:
        return
    least: dict[bytes, int] = {}
    for path, stamp in before.items():
        if stamp.is_file:
            sequence = names.sequence_of(path)
            least[sequence] = min(least.get(sequence, stamp.size), stamp.size)
    for path in paths:
        size, usual = listing[path].size, before[path].size if path in before else least.get(names.sequence_of(path), 0)
        if not size and (usual or is_weights(path)):
            yield Doubt(f"{user_path(path)} is empty", path)
        elif size < SMALLER * usual and (names.may_be_weights(path) or usual >= FEW_BYTES):
            yield Doubt(f"{user_path(path)} is smaller than in the previous save", path)


def _sparser(directories: Collection[bytes], listing: Listing) -> Iterator[Doubt]:
    """Numbered directories, such as ``checkpoint-2``, that have only some of the files of their predecessors."""
    changed = {names.sequence_of(path) for path in directories if names.is_numbered(path)}
    siblings = defaultdict[bytes, list[bytes]](list)
    for path, stamp in listing.items():
        if stamp.is_directory and (sequence := names.sequence_of(path)) in changed:
            siblings[sequence].append(path)
    for paths in siblings.values():
        # Times do not show the order, because emptying an old directory makes it the newest.
        *older, path = sorted(paths, key=_numbers)
        if not older or path not in directories:
            continue
        previous = older[-1]
        has, had = _contents(path, listing), _contents(previous, listing)
        lacking = sorted(name for name in had.keys() - has.keys() if had[name])
        if any(map(is_weights, has)):  # an evaluation may add its results later
            lacking = [name for name in lacking if names.may_be_weights(name) or names.role_of(name) >= FileRole.STATE]
        if has.keys() < had.keys() and lacking:
            name = lacking[0].decode(errors="backslashreplace")
            yield Doubt(f"{user_path(path)} lacks {name!r}, which the previous save has", path)


def _contents(directory: bytes, listing: Listing) -> dict[bytes, bool]:
    """The sequences of the files below a directory, and whether each may hold a part of a save."""
    start = directory + b"/"
    inside = (path for path, stamp in listing.items() if path.startswith(start) and stamp.is_file)
    return {names.sequence_of(path[len(start) :]): _holds_state(path, listing) for path in inside}


def _numbers(path: bytes) -> list[int]:
    return [int(number) for number in re.findall(rb"[0-9]+", path)]
