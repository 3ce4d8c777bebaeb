"""`Client.fetch`: the same files and rules as ``p2pctl fetch``, with log messages in place of its output."""

from __future__ import annotations

import logging
import time
from pathlib import Path

from coordination.http.connection import Connection
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record
from coordination.jobs.states import FINISHED
from p2p.transfer.download import Unavailable
from p2p.transfer.fetching import other_jobs
from p2p.transfer.fetching.fetch_record import FinalResult, final_result, request_bodies
from p2p.transfer.fetching.job_changes import JobRecordWatch
from p2p.transfer.fetching.landing import Landed, land
from p2p.transfer.fetching.results import (
    MOST_NAMED,
    TRIES,
    AttemptChoice,
    NothingToFetch,
    conflicts,
    differing,
    folder_of,
    left_by,
    named,
    why_nothing,
)
from p2p.transfer.fetching.selection import PathSelection
from p2p.transfer.fetching.shortfall import Shortfall

log = logging.getLogger(__name__)


class IncompleteFetch(Exception):
    """`Client.fetch` has downloaded what it could, but the folder lacks results of finished jobs."""


def fetch(
    connection: Connection, id: str, into: Path, selection: PathSelection, choice: AttemptChoice, *, overwrite: bool
) -> None:
    """Raises IncompleteFetch, Unavailable and OSError."""
    watch, shortfall = JobRecordWatch(connection.get, id), Shortfall(choice)
    records = watch.all()
    if not overwrite and (refusal := other_jobs.refusal(into, watch.record["id"])):
        raise FileExistsError(f"{refusal}; choose another folder, or pass overwrite=True")
    nothing, had_files, problems = list[NothingToFetch](), False, list[str]()
    complete: list[FinalResult] = []
    for record in records:
        folder = into if record["id"] == id else folder_of(record, into)
        for line in outcome.warning_lines(record):
            log.warning("%s", line)
        shortfall.saw(record, left_by(record, folder, choice))
        landed = _fetch_job(connection, record, folder, choice, selection, complete, overwrite=overwrite)
        had_files = had_files or landed is not None
        if landed is None:
            nothing.append(NothingToFetch.of(record, choice.attempt))
        elif landed.differing:
            problems.append(f"local files differ and were left alone (see overwrite=): {differing(landed)}")
    for body in request_bodies(complete, connection.address):
        connection.notify("/retention/fetched", body)
    for message, _ in why_nothing(nothing, choice):
        log.warning("%s", message)
    for kind, pattern in selection.unmatched() if had_files else ():
        log.warning("%s=%r matches no file", kind, pattern)
    if missing := [f"{job} ({state})" for job, state in shortfall.jobs.items() if state in FINISHED]:
        problems.insert(0, f"{into} lacks results of {named(missing)}")
    if watch.is_over and (unlisted := shortfall.unlisted(watch.record)):
        problems.insert(0, unlisted)
    if problems:
        raise IncompleteFetch("; ".join(problems[:MOST_NAMED]))


def _fetch_job(
    connection: Connection,
    record: AnyRecord,
    folder: Path,
    choice: AttemptChoice,
    selection: PathSelection,
    complete: list[FinalResult],
    *,
    overwrite: bool,
) -> Landed | None:
    """Returns None if the job has no files. If its snapshot is deleted meanwhile, the newest one is fetched.
    The job is added to `complete` if a whole part of its final result has arrived."""
    left, tries_left = left_by(record, folder, choice), TRIES
    while left is not None:
        try:
            landed = land(
                connection.address(), left._replace(rank_folders=False).wanted(selection, overwrite=overwrite)
            )
        except Unavailable:
            tried, tries_left = left, tries_left - 1
            left = left_by(get_record(connection.get, left.job), folder, choice)
            if not tries_left or (left is not None and left.parts == tried.parts):
                raise
            continue
        if left.is_partial:
            log.warning("%s: the files in %s are not a final result (%s)", left.job, folder, left.origin(time.time()))
        for warning in landed.warnings:
            log.warning("%s: %s", left.job, warning)
        if landed.conflicts:
            log.warning("%s: %s", left.job, conflicts(landed.conflicts))
        if (final := final_result(record, left, selection)) and not landed.differing and not landed.conflicts:
            complete.append(final)
        return landed
    return None
