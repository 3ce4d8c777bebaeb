"""The facts by which the leader decides a retry (`coordination.leader.retrying.retry_decision`).

The invariant: observations and guesses are separate fields. Whether an attempt has changed its files, or has advanced
from restored ones, is observed, and may decide whether the job runs again. Which files are checkpoints (`SavedWork`),
or that a module is missing (`FailureSigns.import_error`), is a guess from names and texts. A guess may only choose a
delay, a node or a snapshot, because it can be wrong for a program that we have never seen.

The facts have two sources:

- `standings` reads the queue. A `JobStanding` has the job's retry policy, its earlier retries, and what its newest
  attempt has done according to its snapshots. The node reports there what it has observed, and which files it takes
  for checkpoints (`p2p.snapshots.new_work`). A changed ``checkpoint.json`` counts as both.
- `signs_of` reads the `details` of the attempt's result. The worker builds those with `details_of`, and the leader
  checks them on arrival with `with_valid_details`. These functions do no I/O.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NamedTuple

from coordination import job_warnings
from coordination.causes import BY_HAND, GPU_UUIDS, HUNG, RELEASED, REPEATED, RETRY, key_of
from coordination.job_warnings import JobWarning
from coordination.jobs import error_text
from coordination.jobs.field_types import is_exit_code_of
from coordination.jobs.kinds import RETRY_FIELDS
from coordination.jobs.values.kept_paths import is_call
from coordination.migrations import run_policy
from coordination.queue import commands as c
from coordination.queue import traits
from coordination.queue.retry import REPETITIONS
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec, parsed
from coordination.queue.tables import job_notes, resume_checks, snapshot_ranking, snapshots
from coordination.queue.tables.job_notes import JobNotes
from coordination.reads.error_groups import last_line


class JobRetryChoices(NamedTuple):
    """What a job's author, its kind or ``p2pctl run`` has chosen about retries."""

    max_attempts: int
    is_service: bool
    is_interactive: bool
    renews: bool  # progress may start the count of attempts again
    is_of_run: bool  # it has `restart_crashes`, and no `max_attempts`
    skips_backoff: bool  # after new work, or a fault that was not the job's
    listed_codes: frozenset[int]  # exit codes that fail the job
    listed_signals: frozenset[int]  # signal N is 128 + N
    wants_indexes: bool | None  # for GPUs instead of UUIDs; None if nothing was chosen
    is_component: bool = False
    has_ports: bool = False  # it is a component that may restart others
    is_replaceable: bool = False  # it is a component, but not the first
    is_batch: bool = False  # it is a Slurm job, for which all exit codes are listed
    has_resume_with: bool = False


class SavedWork(NamedTuple):
    """A guess, which may choose a delay, a node or a snapshot, but never whether the job is retried.

    `after_ms` is how long the attempt had run when it saved. `roots` are the trees that the next attempt needs."""

    after_ms: int
    roots: tuple[str, ...] = ()


class RetriedAttempt(NamedTuple):
    """An earlier attempt that failed and was retried."""

    attempt: int
    at_ms: int
    worker: str | None
    cause: str


class JobStanding(NamedTuple):
    """What the queue knows about a job and its newest attempt, before that attempt's result is recorded."""

    policy: JobRetryChoices
    attempt: int
    is_running: bool
    failures: int
    worker: str | None  # of a gang, that of rank 0
    requires: str  # JSON, as its author wrote it
    checkpoint: bytes | None
    retries: tuple[RetriedAttempt, ...]
    uncounted: tuple[RetriedAttempt, ...]  # those that renewed the attempts since the last manual retry
    started_over: bool  # despite its restored files
    saved: SavedWork | None
    was_restored: bool = False  # with files that an earlier attempt wrote
    has_changed: bool = False  # any of its kept files
    has_advanced: bool = False  # it has read restored work, and has saved the next version
    started_ms: int = 0
    previous_cause: str = ""  # what ended the previous attempt, or `BY_HAND`. Repetitions are skipped
    can_fall_back: bool = False  # it was restored, and there is something else to start from
    is_fallback: bool = False

    @property
    def new_work(self) -> SavedWork | None:
        """An attempt that started over has only repeated earlier work."""
        return None if self.started_over else self.saved


class FailureSigns(NamedTuple):
    """What an attempt's result shows about the reason for its failure."""

    cannot_parse_uuids: bool = False  # the program rejected the UUIDs in CUDA_VISIBLE_DEVICES
    node_lacks_indexes: bool = False  # its node cannot give it GPU indexes instead
    lacks_directory: bool = False  # its working directory does not exist on the node
    import_error: str = ""  # the program's last line, if it reports a failed import; only chooses a node or a snapshot
    suspected: tuple[str, ...] = ()  # the causes of the `REPETITIONS` that may help
    has_written: bool = False  # to its files after a restore, without advancing from them
    ran_ms: int | None = None  # until its process exited, if its node has reported that


# -- from the queue ----------------------------------------------------------------------------------------------------

_JOB = (
    "SELECT seq, state, attempt, failures, max_attempts, no_retry, worker, checkpoint, spec, started_ms, "
    "coalesce(asked, (SELECT requires FROM shapes s WHERE s.shape = j.shape)) FROM jobs j WHERE id = ?"
)
_RETRIED_SINCE = "SELECT 1 FROM history WHERE seq = ? AND attempt > ? AND reason = ?"
_HISTORY = "SELECT attempt, at_ms, worker, reason FROM history WHERE seq = ? AND reason IS NOT NULL ORDER BY n"


def standings(run: RunStatement, ids: Iterable[str]) -> dict[str, JobStanding]:
    """The standing of each of these jobs, by id. Deleted jobs are left out."""
    return {id: job for id in ids if (job := _standing(run, id)) is not None}


def _standing(run: RunStatement, id: str) -> JobStanding | None:
    if (row := run(_JOB, (id,)).fetchone()) is None:
        return None
    seq, state, attempt, failures, max_attempts, no_retry, worker, checkpoint, raw_spec, started_ms, requires = row
    spec = parsed(raw_spec)
    notes = job_notes.of(run, seq)
    check = resume_checks.of_attempt(run, id, attempt) if attempt > 1 else None
    kept = snapshots.recorded(run, seq)
    ranking = [snapshot.ranked for snapshot in kept]
    own_snapshots = [snapshot for snapshot in kept if snapshot.attempt == attempt and not snapshot.ranked.set_aside]
    history = run(_HISTORY, (seq,)).fetchall() if attempt > 1 else []
    retries, uncounted = _retries(history, notes.get("uncounted", []))
    has_reported = notes.get("checkpointed", {}).get("attempt") == attempt
    own = [member for snapshot in kept if snapshot.attempt == attempt for member in snapshot.members.values()]
    earlier = [member for snapshot in kept if snapshot.attempt < attempt for member in snapshot.members.values()]
    restorable = [member for snapshot in own_snapshots for member in snapshot.members.values()]
    return JobStanding(
        _policy(spec, max_attempts, no_retry, requires),
        attempt,
        state == "running",
        failures,
        worker,
        requires,
        checkpoint,
        retries,
        uncounted,
        started_over=check is not None and resume_checks.has_failed(check),
        saved=_saved_work(own_snapshots, attempt, notes),
        was_restored=any(map(_has_changed, earlier)) or any(member.was_restored for member in (*own, *earlier)),
        has_changed=has_reported or any(map(_has_changed, own)),
        has_advanced=has_reported or any(member.has_advanced for member in restorable),
        started_ms=(started_ms or 0) if state == "running" else 0,
        previous_cause=_previous_cause(reason for *_, reason in history),
        can_fall_back=_has_alternative(kept, attempt) and not _has_used_fallback(run, seq, notes, kept[0]),
        is_fallback=snapshot_ranking.is_falling_back(ranking),
    )


def _policy(spec: StoredSpec, max_attempts: int, no_retry: str, requires: str) -> JobRetryChoices:
    """Reads the choices from the job's row. Only ranges of exit codes that start above 128 match signals, so ``1-255``
    does not."""
    given = spec.get("given", RETRY_FIELDS)
    renews = "max_attempts" not in given and not traits.is_service(max_attempts)
    is_of_run = renews and bool(spec.get("restart_crashes"))
    listed = run_policy.without_own_codes(no_retry) if is_of_run else no_retry
    spans = listed.split(",") if listed else []
    # sbatch and the Python client list exit codes for errors that no retry could avoid, but indexes can.
    is_batch = "slurm" in json.loads(requires).get("features", ())
    is_wrapped = is_batch or is_call(spec.get("command", []))
    part = spec.get("component")
    return JobRetryChoices(
        max_attempts,
        is_service=traits.is_service(max_attempts),
        is_interactive=traits.is_interactive(requires),
        renews=renews,
        is_of_run=is_of_run,
        skips_backoff="retry_backoff_seconds" not in given,
        listed_codes=_exit_codes_in(listed),
        listed_signals=_exit_codes_in(",".join(span for span in spans if int(span.partition("-")[0]) > 128)),
        wants_indexes=spec["cuda_devices"] == "index" if spec.get("cuda_devices") else (is_wrapped or None),
        is_component=part is not None,
        has_ports=bool(part and part["ports"]),
        is_replaceable=bool(part and part["ids"][part["name"]] != part["job"]),
        is_batch=is_batch,
        has_resume_with=bool(spec.get("resume_with")),
    )


@lru_cache
def _exit_codes_in(spans: str) -> frozenset[int]:
    return frozenset(code for code in range(256) if is_exit_code_of(spans, code))


def _has_changed(snapshot: snapshots.Snapshot) -> bool:
    """A worker of 0.6.0 reports only saved work, which is always a change."""
    return snapshot.has_changed or bool(snapshot.saved_after_ms)


def _previous_cause(reasons: Iterable[str]) -> str:
    ends = [reason for reason in reasons if reason == BY_HAND or reason.startswith((RETRY, RELEASED))]
    return next((end.removeprefix(RETRY) for end in reversed(ends) if key_of(end) not in (*REPEATED, GPU_UUIDS)), "")


def _has_alternative(kept: list[snapshots.Recorded], attempt: int) -> bool:
    """Whether the attempt was restored from a snapshot, and the next one could start from something else. An attempt
    that died during a save had got past loading its files, so it needs no others."""
    ranking = [snapshot.ranked for snapshot in kept]
    if not kept or not kept[0].resumes or any(ranked.save[0] == attempt for ranked in ranking):
        return False
    was_restored = ranking[0].attempt < attempt or ranking[0].inherits_doubt or any(ranking[0].save)
    return was_restored and snapshot_ranking.switched(ranking) is not None


def _has_used_fallback(run: RunStatement, seq: int, notes: JobNotes, first: snapshots.Recorded) -> bool:
    """With a bug in the program, the fallback repeats a save and leads to the same failure. A job therefore gets
    another fallback only after a later attempt has saved too, or after a manual retry."""
    if (note := notes.get("fallback")) is None:
        return False
    saved_by, _ = first.ranked.save
    return saved_by <= note["attempt"] + 1 and not run(_RETRIED_SINCE, (seq, note["attempt"], BY_HAND)).fetchall()


def _saved_work(own_snapshots: list[snapshots.Recorded], attempt: int, notes: JobNotes) -> SavedWork | None:
    found = []
    if (note := notes.get("checkpointed")) is not None and note["attempt"] == attempt:
        found.append(SavedWork(note["after_ms"]))
    for newest in own_snapshots[:1]:
        saving = [member for member in newest.members.values() if member.saved_after_ms]
        if saving and newest.resumes:
            roots = tuple(member.whole.root for member in newest.members.values())
            found.append(SavedWork(max(member.saved_after_ms for member in saving), roots))
    return max(found, default=None)


def _retries(
    history: Iterable[tuple[int, int, str | None, str]], renewing: list[int]
) -> tuple[tuple[RetriedAttempt, ...], tuple[RetriedAttempt, ...]]:
    """Returns `JobStanding.retries` and `JobStanding.uncounted`."""
    retries, uncounted = [], list[RetriedAttempt]()
    for attempt, at_ms, worker, reason in history:
        if reason == BY_HAND:
            uncounted.clear()
        elif reason.startswith(RETRY):
            retries.append(RetriedAttempt(attempt, at_ms, worker, reason.removeprefix(RETRY)))
            if attempt in renewing:
                uncounted.append(retries[-1])
    return tuple(retries), tuple(uncounted)


# -- from the details of an attempt's result ---------------------------------------------------------------------------

MAX_IMPORT_ERROR_CHARS = 120
MAX_SUMMARY_CHARS = 2_000
_IMPORT_ERROR = re.compile(r"(?:ModuleNotFoundError|ImportError): ")
_NO_DIRECTORY = "cannot enter the directory"  # the runner reports a missing folder in these words


def signs_of(done: c.AttemptDone) -> FailureSigns:
    details = done.details or _plain_details(done)
    unparsed = next(filter(job_warnings.UNPARSED_UUID.matches, details["warnings"]), None)
    restored = next(filter(job_warnings.FAILED_RESTORED.matches, details["warnings"]), None)
    line = details.get("last_line", "")
    return FailureSigns(
        cannot_parse_uuids=unparsed is not None,
        node_lacks_indexes=unparsed is not None and bool(unparsed["fields"].get("node_lacks_indexes")),
        lacks_directory=details.get("lacks_directory", False),
        import_error=line[:MAX_IMPORT_ERROR_CHARS] if _IMPORT_ERROR.match(line) else "",
        suspected=tuple(known.cause for known in REPETITIONS if any(map(known.warning.matches, details["warnings"]))),
        has_written=bool(restored and restored["fields"].get("has_changed")),
        ran_ms=details.get("ran_ms"),
    )


def details_of(ending: str, warnings: list[JobWarning]) -> c.Details:
    """`ending` is how the runner describes the end of a failed process, with the end of the process's output."""
    return {"warnings": warnings, "last_line": last_line(ending), "lacks_directory": ending.startswith(_NO_DIRECTORY)}


def with_valid_details(done: c.AttemptDone) -> c.AttemptDone:
    """A result is never rejected for its details. They may be invalid, and an external worker sends none."""
    if not done.error:
        return done if done.details is None else done._replace(details=None)
    return done._replace(details=_checked_details(done.details) or _plain_details(done))


def with_summary(done: c.AttemptDone) -> c.AttemptDone:
    """Makes the worker's guess the last line of the failure, which is the one that lists and messages show."""
    if done.details is None or "summary" not in done.details:
        return done
    details, error = done.details.copy(), done.error or ""
    summary, failure = details.pop("summary"), error_text.split(error, details["warnings"]).failure or ""
    if done.cause == HUNG:  # the leader has replaced its error
        return done._replace(details=details)
    separator = "\n" if ": " in failure else ": "
    shown = summary if summary.startswith(failure) else f"{failure}{separator}{summary}"
    return done._replace(error=shown + error[len(failure) :], details=details)


def _checked_details(reported: Any) -> c.Details | None:
    """Drops the keys of later releases."""
    if not isinstance(reported, dict) or not job_warnings.are_valid(warnings := reported.get("warnings")):
        return None
    line = last_line(str(reported.get("last_line", ""))[: job_warnings.MAX_CHARS])
    known: c.Details = {
        "warnings": warnings,
        "last_line": line,
        "lacks_directory": bool(reported.get("lacks_directory")),
    }
    if isinstance(summary := reported.get("summary"), str):
        known["summary"] = summary[:MAX_SUMMARY_CHARS]
    if type(ran_ms := reported.get("ran_ms")) is int:
        known["ran_ms"] = ran_ms
    return known


def _plain_details(done: c.AttemptDone) -> c.Details:
    """The whole error is the failure, or one warning if the attempt has completed."""
    error = done.error or ""
    return details_of("", [job_warnings.OTHER(error)]) if done.ok and error else details_of(error, [])
