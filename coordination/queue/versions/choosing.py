"""Chooses the versions of inputs such as ``games@last2000`` (`coordination.jobs.values.choices`).

The choice is written into the job's spec as ranges of numbers, so every later attempt gets the same versions. While
the job is unfinished, its rows in ``readings`` protect them from `keeping`. The tree of a single version is also in
``needed_files`` for that time, so that it outlasts a drop by hand. A finished job holds nothing, or `keep` could not
free the space.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from coordination.jobs.records import Input
from coordination.jobs.values import choices
from coordination.queue import origins
from coordination.queue.rows import RunStatement
from coordination.queue.tables import file_times

Window = list[tuple[int, str, str]]  # the number, the root and the times of each version, oldest first

MOST_SHOWN_CHARS = 200
_VERSIONS = "SELECT version FROM files WHERE name = ?"
_BETWEEN = (
    f"SELECT version, root, {file_times.OF_VERSION}, tags FROM files "  # noqa: S608 - a constant
    "WHERE name = ? AND version BETWEEN ? AND ? ORDER BY version"
)
# Together, these indexes cover every tag of a version. Only the last one is scanned.
_TAG_SEARCHES = {
    "files_by_first_tag": "substr(tags, 1, instr(tags || ' ', ' ') - 1) = ?",
    "files_by_later_tags": "tags GLOB '* *' AND substr(tags, instr(tags, ' ') + 1) = ?",
    "files_with_many_tags": "tags GLOB '* * *' AND instr(' ' || tags || ' ', ' ' || ? || ' ')",
}
_NOTE = (
    "INSERT INTO readings VALUES (?,?,?,?,?) "
    "ON CONFLICT (seq, name, first, last) DO UPDATE SET held_root = max(held_root, excluded.held_root)"
)


class Gone(Exception):
    """An input cannot be given to its job. The message is for the job's author."""


class Chosen(NamedTuple):
    input: Input  # as it is stored
    window: Window | None  # None if the input is the tree `root`
    is_untrusted: bool


def late_inputs(spec: Mapping[str, Any]) -> dict[str, Input]:
    """The inputs of a stored spec that are chosen when the job starts, by path."""
    return {path: given for path, given in spec.get("inputs", {}).items() if "choice" in given}


def unchosen(given: Input) -> Input:
    """A late input without the versions that were chosen for it."""
    return Input(name=given["name"], version=0, choice=given["choice"])


def select(run: RunStatement, name: str, form: str, now_ms: int, used: int = 0) -> list[int]:
    """The versions that a form stands for now, oldest first. `used` is the last version that ``@new`` leaves out."""
    if form == choices.NEW:
        rows = run(f"{_VERSIONS} AND version > ?", (name, used))
    elif (age_ms := choices.window_ms(form)) is not None:
        rows = run(f"{_VERSIONS} AND at_ms >= ?", (name, now_ms - age_ms))
    elif choices.is_tag(form):
        tagged = newest_with_tag(run, name, form)
        return [] if tagged is None else [tagged]
    else:
        rows = run(f"{_VERSIONS} ORDER BY version DESC LIMIT ?", (name, choices.window_count(form) or 1))
    return sorted(version for (version,) in rows.fetchall())


def newest_with_tag(run: RunStatement, name: str, tag: str, first: int = 0) -> int | None:
    """Searches the versions from `first` on. The cost grows only with the newer ones that have three or more tags."""
    newest = None
    for index, has_tag in _TAG_SEARCHES.items():
        query = (
            f"SELECT version FROM files INDEXED BY {index} "  # noqa: S608 - constants
            f"WHERE name = ? AND version >= ? AND {has_tag} ORDER BY version DESC LIMIT 1"
        )
        for (version,) in run(query, (name, newest or first, tag)).fetchall():
            newest = version
    return newest


def choose(run: RunStatement, seq: int, given: Input, now_ms: int, used: int) -> Chosen:
    """The input for the next attempt of job number `seq`. Raises Gone."""
    name, form = given["name"], given["choice"]
    if (
        "root" in given
        and run("SELECT 1 FROM needed_files WHERE seq = ? AND root = ?", (seq, given["root"])).fetchall()
    ):
        return Chosen(given, None, is_untrusted=False)  # an earlier attempt has left any mark
    if "versions" in given:
        ranges = choices.ranges_of(given["versions"])
    else:
        ranges = choices.as_ranges(select(run, name, form, now_ms, used))
    if not ranges and choices.is_tag(form):
        raise Gone(f"no version of {name} has the tag {form}")
    rows = rows_in(run, name, ranges)
    if problem := deleted(name, ranges, (version for version, *_ in rows)):
        raise Gone(problem)
    newest = rows[-1][0] if rows else 0
    stored = given | {"version": newest, "versions": choices.ranges_text(ranges), "count": len(rows)}
    is_untrusted = any(origins.TAG in tags.split() for _, _, _, tags in rows)
    if rows and not choices.is_window(form):
        _, stored["root"], times, _ = rows[0]
        return Chosen(stored | {"times": times} if times else stored, None, is_untrusted)
    return Chosen(stored, [row[:3] for row in rows], is_untrusted)


def rows_in(run: RunStatement, name: str, ranges: Iterable[choices.Range]) -> list[tuple[int, str, str, str]]:
    """The number, root, times and tags of the versions in these ranges that still exist, oldest first."""
    return [row for first, last in ranges for row in run(_BETWEEN, (name, first, last)).fetchall()]


def deleted(name: str, ranges: Iterable[choices.Range], present: Iterable[int]) -> str:
    """Such as ``games@3-7 was deleted``, or "" if all versions are present."""
    text = choices.ranges_text(choices.missing(ranges, present))
    return text and f"{name}@{shortened(text)} was deleted"


def shortened(ranges: str) -> str:
    return ranges[:MOST_SHOWN_CHARS] + "…" * (len(ranges) > MOST_SHOWN_CHARS)


def protect(run: RunStatement, seq: int, inputs: Iterable[Input], *, with_trees: bool) -> None:
    """Notes the versions that job number `seq` reads. `with_trees` requires that they were just found."""
    for given in inputs:
        held_root = ""
        if with_trees and "root" in given:  # the job may need the same tree for another reason, and for longer
            added = run("INSERT OR IGNORE INTO needed_files VALUES (?, ?) RETURNING root", (seq, given["root"]))
            held_root = given["root"] if added.fetchall() else ""
        for first, last in choices.ranges_of(given.get("versions", "")):
            run(_NOTE, (seq, given["name"], first, last, held_root))


def release(run: RunStatement, seq: int) -> None:
    """Undoes `protect`."""
    run("DELETE FROM needed_files WHERE seq = ?1 AND root IN (SELECT held_root FROM readings WHERE seq = ?1)", (seq,))
    run("DELETE FROM readings WHERE seq = ?", (seq,))
