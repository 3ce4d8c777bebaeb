"""Decides whether there is a doubt about the present state of a job's files."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator

from p2p.worker.snapshots import names, timing
from p2p.worker.snapshots.doubts import half_saves, temporary
from p2p.worker.snapshots.doubts.evidence import Doubt, ProcessEnd, SaveEvidence
from p2p.worker.snapshots.places import user_path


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
    drafts, uncertain = temporary.drafts_in(evidence)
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
    for doubt in half_saves.signs(evidence, drafts):
        # A directory is compared with its neighbour and not with the last snapshot, so each is a new doubt.
        is_directory = doubt.path in evidence.listing and evidence.listing[doubt.path].is_directory
        is_recent = (
            evidence.now < rhythm.changed[names.sequence_of(doubt.path)].settles_at + timing.LONGEST_QUIET_SECONDS
        )
        if doubt.is_certain or (is_recent and (is_directory or not has_moved_on)):
            yield doubt


def _after_exit(evidence: SaveEvidence, end: ProcessEnd, drafts: Collection[bytes]) -> Iterator[Doubt]:
    signs = [doubt for doubt in half_saves.signs(evidence, drafts) if not _is_withdrawn(evidence, end, doubt.path)]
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
    for path in half_saves.not_known_whole(evidence, recent):
        yield Doubt(f"it was killed just after a write to {user_path(path)}", path)
