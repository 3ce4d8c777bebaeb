"""Notices the versions that a window should have had, but that a `keep` has deleted.

A reader of ``@new`` holds its unused versions only while it is in the definition, and a period such as ``@last30d``
holds none. Such a job still runs, because waiting would bring nothing back. It gets a warning, and the table
``missed_versions`` raises an alert about recurring work, whose warnings no operator reads.
"""

from __future__ import annotations

from collections.abc import Iterable

from coordination import job_warnings
from coordination.jobs.records import Input
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.versions.choosing import shortened

REPORTED_MS = 86_400_000
_ACCOUNTED_FOR = (
    "SELECT version FROM files WHERE name = ?1 AND version > ?2 UNION "
    "SELECT version FROM dropped_versions WHERE name = ?1 AND version > ?2 ORDER BY 1"
)


def deleted_after(run: RunStatement, name: str, used: int) -> list[choices.Range]:
    """The versions after `used` that are gone, although no user has dropped or withdrawn them."""
    numbers = [version for (version,) in run(_ACCOUNTED_FOR, (name, used)).fetchall()]
    return choices.missing([(used + 1, numbers[-1])], numbers) if numbers else []


def missed_by(run: RunStatement, given: Input, now_ms: int, used: int | None) -> str:
    """The value of `Input.missed` for an input that is chosen now. `used` is None for a new reader of ``@new``."""
    if given["choice"] == choices.NEW and used is not None:
        return shortened(choices.ranges_text(deleted_after(run, given["name"], used)))
    if (age_ms := choices.window_ms(given["choice"])) is not None:
        query = "SELECT version FROM trimmed_names WHERE name = ? AND at_ms >= ?"
        return next((str(version) for (version,) in run(query, (given["name"], now_ms - age_ms)).fetchall()), "")
    return ""


def in_words(given: Input) -> str:
    name, window = given["name"], f"{given['name']}@{given['choice']}"
    if given["choice"] == choices.NEW:
        return f"{window} lacks {name}@{given['missed']}, which `keep` has deleted"
    return f"{window} is cut short, because `keep` has deleted versions of that period, up to {name}@{given['missed']}"


def warnings(inputs: Iterable[Input]) -> list[job_warnings.JobWarning]:
    return [job_warnings.VERSIONS_MISSED(in_words(given), name=given["name"]) for given in inputs if "missed" in given]


def note(run: RunStatement, kind: str, given: Input, now_ms: int) -> None:
    run("DELETE FROM missed_versions WHERE at_ms < ?", (now_ms - REPORTED_MS,))
    run("INSERT OR REPLACE INTO missed_versions VALUES (?,?,?,?)", (kind, given["name"], in_words(given), now_ms))


def recent(run: RunStatement, now_ms: int) -> list[tuple[str, str]]:
    """Each kind whose recurring jobs have missed versions lately, with what they missed."""
    query = "SELECT kind, text FROM missed_versions WHERE at_ms BETWEEN ?1 - ?2 AND ?1 + ?2 ORDER BY kind, name"
    return list(run(query, (now_ms, REPORTED_MS)).fetchall())
