"""Makes versions from the paths that a running service has saved, and remembers them in the table of this name.

The invariant: no save is published twice. A worker may offer one again after a lost response, after a restart of its
node, or because an older snapshot has brought it back. The entry that makes a version therefore also records its path
and content. A path gets a version for content that it has had before only if the same attempt has changed it back.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination.errors import Refused
from coordination.jobs.instances import OUTDATED
from coordination.jobs.spelling import RECURRING
from coordination.jobs.states import IN_PROGRESS, JobState
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.tables import verdicts
from coordination.queue.tables.files import FileTable, Outputs
from coordination.queue.versions import descent, making

REMEMBERED = 1_000  # saves of one service
_IS_REPEATED = (
    "SELECT 1 FROM published_paths WHERE seq = ?1 AND path = ?2 AND root = ?3 "
    "AND (attempt < ?4 OR mtime_us = ?5 OR n = (SELECT max(n) FROM published_paths WHERE seq = ?1 AND path = ?2))"
)
_REMEMBER = (
    "INSERT INTO published_paths SELECT ?1, coalesce(max(n), 0) + 1, ?2, ?3, ?4, ?5, ?6, ?7, ?8 "
    "FROM published_paths WHERE seq = ?1 RETURNING n"
)
_HISTORY = (
    "SELECT path, mtime_us, n, version FROM published_paths WHERE seq = (SELECT seq FROM jobs WHERE id = ?) ORDER BY n"
)
_HAS_EQUAL = "SELECT 1 FROM published_paths WHERE content = ? AND name = ? AND version >= ? LIMIT 1"


class Outcome(NamedTuple):
    """Of one save. Unless it `is_settled`, the worker must offer it again."""

    version: int = 0  # if it has become a new one
    problem: str = ""  # why it was not published
    is_settled: bool = True


class History(NamedTuple):
    """What a service has published, so that a worker need not read those files again."""

    saves: list[tuple[bytes, int, bool]]  # each path, its `SavedPath.mtime_us`, and whether it became a version
    forgotten_us: int  # all saves up to this time are settled, but are no longer listed


def may_publish(run: RunStatement, seq: int) -> bool:
    """An instance that a deploy has cancelled gets its grace period to save, so it may publish too."""
    state, reason = run("SELECT state, reason FROM jobs WHERE seq = ?", (seq,)).fetchone()
    return state in IN_PROGRESS or (state == JobState.CANCELLED and reason == OUTDATED)


def publish(run: RunStatement, files: FileTable, seq: int, command: c.PublishPaths, now_ms: int) -> list[Outcome]:
    """For the last attempt of service number `seq`."""
    spec, kind = run("SELECT spec, kind FROM jobs WHERE seq = ?", (seq,)).fetchone()
    maker = making.Maker(command.id, seq, kind, specs.parsed(spec))
    return [_publish(run, files, maker, command.attempt, saved, now_ms) for saved in command.items]


def _publish(
    run: RunStatement, files: FileTable, maker: making.Maker, attempt: int, saved: c.SavedPath, now_ms: int
) -> Outcome:
    if run(_IS_REPEATED, (maker.seq, saved.path, saved.root, attempt, saved.mtime_us)).fetchall():
        return Outcome()
    name, tree = str(maker.spec["publish"]), Outputs(saved.root, saved.size, saved.files)
    newest, tags = files.newest(name), making.tags_of(maker.spec, maker.id, attempt)
    offer = making.Offer(
        name, lambda: tree, saved.times, newest.kind, tags, newest.copies, maker=maker, **maker.spec["publisher"]
    )
    try:
        made = making.make_version(run, files, offer, now_ms)
    except Refused as refused:
        return Outcome(problem=refused.detail, is_settled=False)
    except making.Withheld as withheld:
        outcome = Outcome(problem=str(withheld))
    else:
        outcome = Outcome(made["version"] if made["created"] else 0)
    if outcome.version:
        descent.note_publication(run, maker.seq, name, outcome.version)
        _note_verdict(run, maker, name, outcome.version, saved.content)
    row = (maker.seq, saved.path, saved.root, attempt, saved.mtime_us, saved.content, name, outcome.version)
    ((n,),) = run(_REMEMBER, row).fetchall()
    run("DELETE FROM published_paths WHERE seq = ? AND n <= ?", (maker.seq, n - REMEMBERED))
    return outcome


def _note_verdict(run: RunStatement, maker: making.Maker, name: str, version: int, content: str) -> None:
    """Saves have different names and several workers take turns, so this compares the contents of recent ones."""
    if not maker.spec.get(RECURRING):
        return
    if run(_HAS_EQUAL, (content, name, max(version - verdicts.MOST_JOBS, 1))).fetchall():
        verdicts.note_nothing_new(run, maker.kind, name, verdicts.EQUAL, maker.id, None, {})
    else:
        verdicts.note_new(run, maker.kind, name)


def history(run: RunStatement, id: str) -> History:
    rows = run(_HISTORY, (id,)).fetchall()
    is_cut = bool(rows) and rows[0][2] > 1
    saves = [(path, mtime_us, version > 0) for path, mtime_us, _, version in rows]
    return History(saves, min(row[1] for row in rows) if is_cut else 0)
