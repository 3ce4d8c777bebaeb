"""Guesses which files and folders are *drafts*: written under a temporary name, to be renamed afterwards.

A name alone makes no draft, because ``resnet.new`` may hold the only checkpoint.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection

from p2p.worker.snapshots import names, timing
from p2p.worker.snapshots.doubts.evidence import SaveEvidence
from p2p.worker.snapshots.places import Listing


def drafts_in(evidence: SaveEvidence) -> tuple[set[bytes], set[bytes]]:
    """The drafts, with everything below them, and the recent folders that may be either a draft or the only save."""
    drafts: set[bytes] = set()
    uncertain: set[bytes] = set()
    if not evidence.temporary:
        return drafts, uncertain
    listing, contents = evidence.listing, _contents(evidence.temporary, evidence.listing)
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


def _contents(tops: Collection[bytes], listing: Listing) -> dict[bytes, list[bytes]]:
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
