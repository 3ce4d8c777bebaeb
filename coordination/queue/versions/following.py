"""Moves the windows that a running job follows (the field `follow`).

The invariant: a worker gets a version only after an entry has recorded that its job reads it. That version is then held
as any input is, and all that the job publishes afterwards descends from it, so a roll-back misses nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.jobs.records import Input
from coordination.jobs.values import choices
from coordination.queue import origins, specs
from coordination.queue.rows import RunStatement
from coordination.queue.tables import job_notes
from coordination.queue.versions import choosing, descent, making


def followed_inputs(spec: Mapping[str, Any]) -> dict[str, Input]:
    """The windows among the inputs of a stored spec that are kept current, by path."""
    return {path: given for path, given in choosing.late_inputs(spec).items() if path in spec.get("follow", ())}


def has_moved(run: RunStatement, given: Input, now_ms: int) -> bool:
    """Whether a window would have other versions if it were chosen now."""
    current = choosing.select(run, given["name"], given["choice"], now_ms)
    return choices.ranges_text(choices.as_ranges(current)) != given.get("versions")


def move(run: RunStatement, seq: int, path: str, now_ms: int) -> bool:
    """Chooses a window of a running job again. Returns False instead if the window has files of an untrusted node, and
    the job must restart to be confined."""
    stored, attempt = run("SELECT spec, attempt FROM jobs WHERE seq = ?", (seq,)).fetchone()
    spec = specs.parsed(stored)
    earlier = followed_inputs(spec)[path]
    chosen = choosing.choose(run, seq, choosing.unchosen(earlier), now_ms, 0)
    mark = job_notes.of(run, seq).get("untrusted_attempts")
    is_marked = mark is not None and mark["last"] == attempt
    needs_mark = chosen.is_untrusted and not is_marked
    if needs_mark and origins.confines_untrusted_code(run):
        return False
    spec["inputs"] |= {path: chosen.input}
    changes: dict[str, Any] = {"inputs": spec["inputs"]}
    changes |= {origins.INPUT: path} if needs_mark else {}
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(stored, changes), seq))
    job_notes.change(run, seq, started_under=making.later_definition(run, spec))
    if needs_mark:
        origins.mark_attempt(run, seq, "", "")
    run("DELETE FROM readings WHERE seq = ? AND name = ? AND held_root = ''", (seq, earlier["name"]))
    choosing.protect(run, seq, choosing.late_inputs(spec).values(), with_trees=False)
    descent.note_job(run, seq, {"inputs": {path: chosen.input}})
    return True
