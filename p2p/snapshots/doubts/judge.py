"""Decides whether there is a doubt about the present state of a job's files. Pure.

**A doubt chooses only the moment of a snapshot, and its rank.** It is a guess, so it must not decide what a snapshot
contains. Without it, a program that cannot load half a save would often be restored to one.

`doubt_about` returns the first doubt that it finds. It looks for files that keep changing or are open, then for the
signs of a save that was interrupted, and last for *drafts*. A draft is a file or folder that is written under a
temporary name, to be renamed afterwards.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Collection, Iterator

from p2p.snapshots import names, timing
from p2p.snapshots.doubts.evidence import Doubt, ProcessEnd, SaveEvidence
from p2p.snapshots.formats import FEW_BYTES
from p2p.snapshots.listing.places import Listing, user_path
from p2p.snapshots.names import FileRole, is_weights, parent_of

MOST_JUDGED = 200  # of the changed files, the newest
SMALLER = 0.9  # of the size that the previous save had


def doubt_about(evidence: SaveEvidence) -> Doubt | None:
    """Why the job may be in the middle of a save, or may have exited during one."""
    return next((doubt for doubt in _doubts(evidence) if doubt.path not in evidence.caches), None)


def _doubts(evidence: SaveEvidence) -> Iterator[Doubt]:
    """Drafts come last, because a doubt about them means that there is no other."""
    if evidence.end is None:
        for sequence in evidence.rhythm.unsettled(evidence.now):
            if not sequence.never_rests(evidence.scan_seconds):
                path = min(sequence.paths, key=evidence.caches.__contains__)
                yield Doubt(f"{user_path(path)} keeps changing", path)
    drafts, uncertain = drafts_in(evidence)
    drafts -= evidence.caches
    uncertain -= evidence.caches
    if evidence.end is None:
        yield from _while_running(evidence, drafts)
    else:
        yield from _after_exit(evidence, evidence.end, drafts)
        if uncertain:
            yield Doubt(f"{user_path(min(uncertain))} may be waiting for a rename", min(uncertain))
    if drafts:
        yield Doubt(f"{user_path(min(drafts))} is waiting for a rename", min(drafts), drafts=frozenset(drafts))


def _while_running(evidence: SaveEvidence, drafts: Collection[bytes]) -> Iterator[Doubt]:
    """A program may change what it saves, so a doubt that is not certain expires."""
    rhythm = evidence.rhythm
    is_always_saving = bool(rhythm.unsettled(evidence.now))
    for path in evidence.open_files.saving:
        if path in evidence.listing and not (is_always_saving and path in drafts):
            yield Doubt(f"{user_path(path)} is open for writing", path)
    has_moved_on = any(sequence.has_repeated for sequence in rhythm.pending_saves(evidence.open_files.streams))
    for doubt in _signs_of_half_save(evidence, drafts):
        # A directory is compared with its neighbour and not with the last snapshot, so each is a new doubt.
        is_directory = doubt.path in evidence.listing and evidence.listing[doubt.path].is_directory
        is_recent = (
            evidence.now < rhythm.changed[names.sequence_of(doubt.path)].settles_at + timing.LONGEST_QUIET_SECONDS
        )
        if doubt.is_certain or (is_recent and (is_directory or not has_moved_on)):
            yield doubt


def _after_exit(evidence: SaveEvidence, end: ProcessEnd, drafts: Collection[bytes]) -> Iterator[Doubt]:
    signs = [doubt for doubt in _signs_of_half_save(evidence, drafts) if not _is_withdrawn(evidence, end, doubt.path)]
    yield from (doubt for doubt in signs if doubt.is_certain)
    if end.was_killed:
        yield from (doubt for doubt in _killed_while_writing(evidence, end) if doubt.path not in drafts)
    if not stopped_between_saves(evidence, end) or (end.was_killed and not _is_settled(evidence)):
        yield from signs


def _is_withdrawn(evidence: SaveEvidence, end: ProcessEnd, path: bytes) -> bool:
    """Whether the program has deleted a file as it ended, as make does with an unfinished target. An earlier snapshot
    would bring that file back."""
    if path in evidence.listing:
        return False
    if end.was_asked:
        return end.graceful_from < math.inf and evidence.stop is not None and path in evidence.stop.present
    return not end.was_killed


def stopped_between_saves(evidence: SaveEvidence, end: ProcessEnd) -> bool:
    """Whether the job was signalled to stop while it was not saving, so that any later save was deliberate."""
    stop = evidence.stop
    if end.trusted_until < math.inf:
        return False
    if stop is None or not stop.was_settled or stop.saving:
        return end.was_asked and _is_settled(evidence)
    return not end.was_killed or end.graceful_from < math.inf or _is_settled(evidence)


def _is_settled(evidence: SaveEvidence) -> bool:
    return evidence.rhythm.is_settled(evidence.now, evidence.open_files.streams)


def _killed_while_writing(evidence: SaveEvidence, end: ProcessEnd) -> Iterator[Doubt]:
    listing, rhythm, stop = evidence.listing, evidence.rhythm, evidence.stop
    sizes = evidence.open_files.saving.items()
    left_open = [path for path, size in sizes if path in listing and listing[path].size == size]
    has_continued = any(
        sequence.last > end.graceful_from + timing.MOMENT_SECONDS for sequence in rhythm.changed.values()
    )
    if stop is not None and not has_continued:
        left_open += [path for path in stop.saving if path in listing]
    for path in left_open:
        yield Doubt(f"{user_path(path)} was still open for writing", path)
    ignored, recent = rhythm.status_files() | evidence.open_files.streams, list[bytes]()
    stopped_at = -math.inf if stop is None else stop.at
    for sequence in rhythm.unsettled(end.at):
        was_closed = (
            sequence.last < evidence.checked_scan_at or sequence.last <= stopped_at or sequence.last > end.graceful_from
        )
        if sequence.pattern not in ignored and not was_closed:
            recent += sorted(sequence.paths)
    for path in _not_known_whole(evidence, recent):
        yield Doubt(f"it was killed just after a write to {user_path(path)}", path)


# -- signs of an interrupted save, in files that are not being written -------------------------------------------------


def _signs_of_half_save(evidence: SaveEvidence, drafts: Collection[bytes]) -> Iterator[Doubt]:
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


def _not_known_whole(evidence: SaveEvidence, paths: Collection[bytes]) -> Iterator[bytes]:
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


# -- drafts ------------------------------------------------------------------------------------------------------------


def drafts_in(evidence: SaveEvidence) -> tuple[set[bytes], set[bytes]]:
    """The drafts, with everything below them, and the recent folders that may be either a draft or the only save.

    A name alone makes no draft, because ``resnet.new`` may hold the only checkpoint.
    """
    drafts: set[bytes] = set()
    uncertain: set[bytes] = set()
    if not evidence.temporary:
        return drafts, uncertain
    listing, contents = evidence.listing, _contents_by_top(evidence.temporary, evidence.listing)
    beside_finished = set(names.beside_finished(contents, listing))
    for path, inside in contents.items():
        files = [other for other in inside if listing[other].is_file]
        is_random = listing[path].is_file and names.is_random(path)
        is_named = is_random or names.has_temporary_suffix(path)
        has_target = is_random or path in beside_finished or (is_named and _is_like_sibling(path, files, listing))
        if not any(map(evidence.rhythm.has_changed, inside)) or _is_in_use(evidence, path, files, has_target):
            continue
        if has_target and (is_named or any(_is_unfinished(evidence, file) for file in files)):
            drafts.update(inside)
        elif is_named and _is_recent(evidence, inside) and _is_only_one(path, contents):
            if names.is_numbered(path) and not _is_rotated_save(evidence, path, files):
                drafts.update(inside)
            elif listing[path].is_directory:
                uncertain.add(path)
    return drafts, uncertain


def _contents_by_top(tops: Collection[bytes], listing: Listing) -> dict[bytes, list[bytes]]:
    """Each of the `tops`, with itself and everything below it."""
    contents = defaultdict[bytes, list[bytes]](list)
    owners: dict[bytes, Collection[bytes]] = {}
    for path in listing:  # a directory precedes its contents
        above = owners.get(names.parent_of(path), ())
        owners[path] = (*above, path) if path in tops else above
        for owner in owners[path]:
            contents[owner].append(path)
    return contents


def _is_like_sibling(path: bytes, files: Collection[bytes], listing: Listing) -> bool:
    """Whether a numbered folder beside this folder has the same files, as ``step-2`` has beside ``ckpt.tmp``."""
    if not listing[path].is_directory:
        return False
    folders = (other for other, stamp in listing.items() if stamp.is_directory)
    siblings = (other for other in folders if names.parent_of(other) == names.parent_of(path))
    finished = (other for other in siblings if names.is_numbered(other) and not names.is_temporary(other))
    return any(all(other + file.removeprefix(path) in listing for file in files) for other in finished)


def _is_in_use(evidence: SaveEvidence, path: bytes, files: Collection[bytes], has_target: bool) -> bool:
    """Whether the program keeps working in it, instead of writing it once."""
    growth = evidence.growth
    if evidence.listing[path].is_file:
        is_saved_again = growth.is_rewritten(path) and not _is_unfinished(evidence, path)
        return is_saved_again or growth.is_log(path) or evidence.open_files.is_stream(path)
    whole = (file for file in files if not names.is_shard(file))
    saves = [file for file in whole if growth.is_repeated(file) or names.is_checkpoint(names.name_of(file))]
    has_several_saves = len(set(map(names.sequence_of, saves))) < len(saves) and not has_target
    return has_several_saves or any(map(growth.is_rewritten, files))


def _is_unfinished(evidence: SaveEvidence, path: bytes) -> bool:
    return path in evidence.open_files.saving or evidence.growth.is_whole(path) is False


def _is_recent(evidence: SaveEvidence, paths: Collection[bytes]) -> bool:
    return evidence.now - max(map(evidence.rhythm.changed_at, paths)) < timing.LONGEST_QUIET_SECONDS


def _is_rotated_save(evidence: SaveEvidence, path: bytes, files: Collection[bytes]) -> bool:
    """Whether ``step-2.tmp`` has come after a ``step-1.tmp`` that was deleted, and never renamed to ``step-1``."""
    growth = evidence.growth
    if not files or not all(growth.is_rotated(file) and not _is_unfinished(evidence, file) for file in files):
        return False
    written = growth.changed_sequences()
    return not names.beside_finished([path], [*written, *map(names.parent_of, written)])


def _is_only_one(path: bytes, others: Collection[bytes]) -> bool:
    """A lone ``step-1.tmp`` may be the draft of a first save. Beside ``step-2.tmp``, that is how saves are named."""
    sequence = names.sequence_of(path)
    return not any(other != path and names.sequence_of(other) == sequence for other in others)
