"""Applies `snapshot_ranking` to the tables of `snapshots`.

The rows are numbered in the order of the ranking, so the highest `n` of a job is the snapshot that it resumes from.
The job's spec notes when another one was passed over, for `coordination.reads.older_snapshots` and the retry rules.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.tables import attempt_snapshots, snapshot_ranking
from coordination.queue.tables.snapshot_ranking import DOUBTED, Ranked
from coordination.queue.tables.snapshots import (
    Recorded,
    Snapshot,
    SnapshotTable,
    compared,
    marks_of,
    recorded,
    restorable,
)


def add(run: RunStatement, seq: int, item: c.JobSnapshot, command: c.KeepSnapshots) -> set[str]:
    """Records a snapshot, unless it is a repetition. Returns the trees of the snapshots that it displaces."""
    members = {rank: Snapshot.unpacked(body) for rank, body in enumerate(item.members) if body is not None}
    new = Recorded(item.attempt, item.taken_ms, members)
    before, spec = recorded(run, seq), _spec(run, seq)
    if not members or _is_repeated(new, before):
        return set()
    if "fallback" in spec and spec["fallback"]["switched_after"] == new.attempt and not new.adds_work:
        return set()  # the other members of a gang exit after its failure, and still have the files that caused it
    new = new._replace(n=SnapshotTable(run).insert(seq, item))
    ranking = [snapshot.ranked for snapshot in before]
    if new.resumes and before and not before[0].resumes:
        ranking[0] = ranking[0]._replace(has_state=False)  # it would not be restored
    ranking = snapshot_ranking.with_new(ranking, new.ranked_with_flaws if command.knows_flaws else new.ranked)
    ranking += _also_kept(before, ranking, command.also_keeps)
    displaced = _store(run, seq, ranking)
    if before and not before[0].marks:  # it has never been ranked
        attempt_snapshots.note(run, seq, before[0].attempt, before[0].at_ms, before[0].as_json())
    first = snapshot_ranking.first_of(ranking)
    if first is not None and first.n == new.n:
        attempt_snapshots.note(run, seq, new.attempt, new.at_ms, new.as_json())
        run("DELETE FROM saved_files WHERE seq = ?", (seq,))  # the snapshot contains what they were restored to
        if "passed_over" in spec and spec["passed_over"]["attempt"] == new.attempt:
            _note(run, seq, passed_over=None)
    elif new.resumes or new.was_stopped:
        _note(run, seq, passed_over=specs.PassedOver(attempt=new.attempt, doubt=new.doubt, to_upload=first is None))
    return displaced | attempt_snapshots.trim(run, seq)


def switch(run: RunStatement, seq: int, attempt: int) -> None:
    """Gives the next attempt another snapshot, because this one has failed before it saved."""
    ranking = snapshot_ranking.switched([snapshot.ranked for snapshot in recorded(run, seq)])
    if ranking is None:
        return
    _store(run, seq, ranking)
    if snapshot_ranking.is_falling_back(ranking):
        to_upload = snapshot_ranking.first_of(ranking) is None
        _note(run, seq, fallback=specs.Fallback(attempt=attempt, switched_after=attempt, to_upload=to_upload))
    elif note := _spec(run, seq).get("fallback"):
        _note(run, seq, fallback=note | {"switched_after": attempt})


def _also_kept(before: Sequence[Recorded], ranking: Sequence[Ranked], roots: Sequence[str]) -> list[Ranked]:
    """The snapshots with these trees that the ranking would drop. A job that starts from its upload needs none."""
    if not roots or snapshot_ranking.first_of(ranking) is None:
        return []
    best_by_root = {snapshot.roots[0]: snapshot for snapshot in reversed(restorable(before))}
    wanted = {best_by_root[root].n for root in roots if root in best_by_root} - {kept.n for kept in ranking}
    return [snapshot.ranked for snapshot in before if snapshot.n in wanted]


def _is_repeated(new: Recorded, before: Sequence[Recorded]) -> bool:
    latest = [*before[:1], *(snapshot for snapshot in before if snapshot.ranked.set_aside == DOUBTED)]
    members = compared(new.members)
    return any(snapshot.attempt == new.attempt and compared(snapshot.members) == members for snapshot in latest)


def _store(run: RunStatement, seq: int, ranking: Sequence[Ranked]) -> set[str]:
    """Returns the trees of the dropped snapshots. One that moves up gets a new number, because a request to drop a
    spare snapshot by its number may be on its way."""
    rows = run("SELECT n, rank, body FROM snapshots WHERE seq = ? ORDER BY n, rank", (seq,)).fetchall()
    kept = {ranked.n: ranked for ranked in ranking}
    dropped = set[str]()
    for n, rank, body in rows:
        if n in kept:
            marked = json.dumps(json.loads(body) | {"marks": marks_of(kept[n])}, separators=(",", ":")).encode()
            run("UPDATE snapshots SET body = ? WHERE seq = ? AND n = ? AND rank = ?", (marked, seq, n, rank))
        else:
            run("DELETE FROM snapshots WHERE seq = ? AND n = ? AND rank = ?", (seq, n, rank))
            trees = run("DELETE FROM snapshot_trees WHERE seq = ? AND n = ? RETURNING root", (seq, n))
            dropped.update(root for (root,) in trees)
    below = 0
    for ranked in reversed(ranking):
        n = ranked.n if ranked.n > below else max(below, *kept) + 1
        if n != ranked.n:
            run("UPDATE snapshots SET n = ? WHERE seq = ? AND n = ?", (n, seq, ranked.n))
            run("UPDATE snapshot_trees SET n = ? WHERE seq = ? AND n = ?", (n, seq, ranked.n))
        below = n
    return dropped


def _spec(run: RunStatement, seq: int) -> specs.StoredSpec:
    return specs.parsed(run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()[0])


def _note(run: RunStatement, seq: int, **changes: object) -> None:
    (spec,) = run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, changes), seq))
