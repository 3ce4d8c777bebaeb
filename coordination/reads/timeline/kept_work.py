"""Which work of a job's attempts was kept. Pure, in unix milliseconds of the leader's clock.

The newest attempt keeps what was done before the save from which it resumed. That save is from an earlier attempt,
which kept what was done before the save from which it resumed, and so on. Attempts in between have contributed nothing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from coordination.reads.timeline.attempts import AttemptPeriod

FIRST_NOTE_MS = 10_000  # an attempt without a note by then is not expected to send one
# Each follows "attempt 2" or "attempts 2, 3".
EXPECTED = "assumed to resume from the last snapshot, which is not confirmed yet"
UNSEEN = "not seen to read a checkpoint, so it is unknown whether earlier work was repeated"
ELSEWHERE = "may have resumed from files outside the job's outputs, so it is unknown whether earlier work was repeated"
NOTHING = "got no checkpoint that the node recognized, so all earlier work counts as repeated, perhaps wrongly"
RESTARTED = "did not resume, so all earlier work counts as repeated"
UNRECORDED = "no record of resuming, so it is unknown whether earlier work was repeated"


class Kept(NamedTuple):
    """Work until `surely` was kept, and work after `at_most` was repeated."""

    surely: float
    at_most: float
    note: str = ""


ALL = Kept(inf, inf)


def kept_work(
    attempts: Sequence[AttemptPeriod], saved_after_ms: Mapping[int, int], *, is_finished: bool, has_host_folder: bool
) -> tuple[list[Kept], dict[int, str]]:
    """What was kept of each attempt, and the notes about how attempts resumed, by number. `has_host_folder`: the job
    runs in a directory that outlasts its attempts."""
    kept, found, notes = ALL, [], {}
    if not is_finished and (last := attempts[-1]).end and not last.has_completed:
        kept = _expected(attempts, saved_after_ms, has_host_folder)
        notes[last.number + 1] = kept.note
    for at in reversed(range(len(attempts))):
        attempt = attempts[at]
        kept = ALL if attempt.has_completed else kept
        found.append(kept)
        is_current = attempt.end is None
        if attempt.is_first or not at or not (attempt.has_started or is_current) or attempt.started > kept.at_most:
            continue
        may_report = bool(attempt.facts) or attempt.until - attempt.started < FIRST_NOTE_MS
        if is_current and may_report and "resumed" not in attempt.facts:
            own = _expected(attempts[:at], saved_after_ms, has_host_folder)
        else:
            own = _resumed(attempt, attempts[:at], has_host_folder)
        notes[attempt.number] = own.note
        is_sure = attempt.started <= kept.surely
        kept = own if is_sure else Kept(min(kept.surely, own.surely), max(kept.surely, own.at_most))
    return found[::-1], {number: note for number, note in notes.items() if note}


def _expected(earlier: Sequence[AttemptPeriod], saved_after_ms: Mapping[int, int], has_host_folder: bool) -> Kept:
    save = max(_last_saved_work(earlier, saved_after_ms), _last_checkpoint(earlier))
    return Kept(save, save, EXPECTED) if save > -inf else _without_checkpoint(has_host_folder)


def _resumed(attempt: AttemptPeriod, earlier: Sequence[AttemptPeriod], has_host_folder: bool) -> Kept:
    resumed, snapshot = attempt.facts.get("resumed"), _last_snapshot(earlier)
    if resumed == "restarted":
        return Kept(-inf, -inf, RESTARTED)
    if resumed == "nothing":
        return _without_checkpoint(has_host_folder)
    if resumed == "read" and "save" in attempt.facts:
        save = _on_leaders_clock(attempt.facts["save"], earlier)
        return Kept(save, save)
    if resumed == "given" and (save := _last_checkpoint(earlier)) > -inf:
        return Kept(save, save)
    at_most = snapshot if snapshot > -inf and resumed != "given" else inf
    return Kept(-inf, at_most, UNSEEN if resumed == "unseen" else UNRECORDED)


def _without_checkpoint(has_host_folder: bool) -> Kept:
    return Kept(-inf, inf, ELSEWHERE) if has_host_folder else Kept(-inf, -inf, NOTHING)


def _last_saved_work(attempts: Sequence[AttemptPeriod], saved_after_ms: Mapping[int, int]) -> float:
    """Of a snapshot that is no longer retained, only the time is known."""
    for attempt in reversed(attempts):
        after_ms = saved_after_ms.get(attempt.number, inf)
        if attempt.snapshot is not None and after_ms:
            return min(attempt.started + after_ms, attempt.snapshot)
    return -inf


def _last_snapshot(attempts: Sequence[AttemptPeriod]) -> float:
    return next((attempt.snapshot for attempt in reversed(attempts) if attempt.snapshot is not None), -inf)


def _last_checkpoint(attempts: Sequence[AttemptPeriod]) -> float:
    return next(
        (attempt.facts["checkpointed"] for attempt in reversed(attempts) if "checkpointed" in attempt.facts), -inf
    )


def _on_leaders_clock(save: int, earlier: Sequence[AttemptPeriod]) -> float:
    """A file keeps the time of the node that wrote it. That is the newest attempt that has a snapshot, and had started
    by then. A file that is older than all of them came with the job."""
    for attempt in reversed([previous for previous in earlier if previous.snapshot is not None] or earlier):
        if attempt.has_started and (at := save + attempt.facts.get("clock_offset", 0)) >= attempt.claimed:
            return max(at, attempt.started)
    return -inf
