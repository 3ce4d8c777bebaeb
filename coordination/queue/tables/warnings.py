"""The table ``warnings``: the codes and fields of the warnings in a job's ``error``.

A row applies only while the job has the error whose checksum it holds, so the statements that clear an error need not
know this table. Without such a row, the error came without `details`, and its text is searched for warnings.
"""

from __future__ import annotations

import json
from zlib import crc32

from coordination import job_warnings
from coordination.job_warnings import JobWarning, Trait
from coordination.jobs import error_text
from coordination.migrations import warnings as stored_warnings
from coordination.queue.commands import AttemptDone
from coordination.queue.rows import RunStatement

MOST_OF_GANG = 20  # warnings of all members together


def of_result(item: AttemptDone, *, completed: bool) -> list[JobWarning]:
    if item.details is None:
        return stored_warnings.of_result(item.error, completed=completed)
    return list(item.details["warnings"])


def of_job(run: RunStatement, seq: int, error: str | None, *, completed: bool) -> list[JobWarning]:
    """`error` is that of the job."""
    if not error:
        return []
    row = run("SELECT body FROM warnings WHERE seq = ? AND checksum = ?", (seq, crc32(error.encode()))).fetchone()
    return json.loads(row[0]) if row is not None else stored_warnings.of_job(error, completed=completed)


def put(run: RunStatement, seq: int, error: str | None, warnings: list[JobWarning]) -> None:
    """Call this only for a result that has `details`. The others have never added a row."""
    if error:
        run("INSERT OR REPLACE INTO warnings VALUES (?, ?, ?)", (seq, crc32(error.encode()), json.dumps(warnings)))


def add_of_member(run: RunStatement, seq: int, item: AttemptDone, rank: int, *, is_last: bool) -> str | None:
    """Adds the warnings of a gang's member that has completed to those of its attempt. Returns the job's error."""
    warnings = of_job(run, seq, _error(run, seq), completed=True)
    if not warnings or not _is_of_gang(warnings[0], item.attempt):
        warnings = []
    warnings += [_of_member(warning, item, rank) for warning in of_result(item, completed=True)]
    if len(warnings) > MOST_OF_GANG:
        warnings.sort(key=lambda warning: not job_warnings.has(warning, Trait.DROPS_RESULTS))
        warnings[MOST_OF_GANG:] = [_of_member(job_warnings.MORE_MEMBERS("more members have warnings"), item, rank)]
    error = error_text.joined(job_warnings.messages(warnings))
    if item.error:
        _set_error(run, seq, item, error, warnings)
    elif error and is_last:  # the job completes with this error, which may name another rank than the stored one
        row = (crc32(error.encode()), json.dumps(warnings), seq)
        run("UPDATE warnings SET checksum = ?, body = ? WHERE seq = ?", row)
    return error


def add_late(run: RunStatement, seq: int, item: AttemptDone, rank: int | None, max_chars: int) -> None:
    """Adds the warnings about files of an attempt or a gang's member that was stopped, each only once."""
    stored = _error(run, seq)
    late = [warning for warning in of_result(item, completed=False) if job_warnings.has(warning, Trait.ABOUT_FILES)]
    if rank is not None:
        late = [_of_member(warning, item, rank) for warning in late]
    late = [warning for warning in late if warning["message"] not in (stored or "")]
    error = error_text.joined([stored, *job_warnings.messages(late)])
    if error != stored and len(error or "") <= max_chars:
        _set_error(run, seq, item, error, of_job(run, seq, stored, completed=False) + late)


def _of_member(warning: JobWarning, item: AttemptDone, rank: int) -> JobWarning:
    return job_warnings.about(f"rank {rank} of attempt {item.attempt}", warning, rank=rank, attempt=item.attempt)


def _is_of_gang(warning: JobWarning, attempt: int) -> bool:
    return "rank" in warning["fields"] and warning["fields"].get("attempt") == attempt


def _error(run: RunStatement, seq: int) -> str | None:
    error: str | None = run("SELECT error FROM jobs WHERE seq = ?", (seq,)).fetchone()[0]
    return error


def _set_error(run: RunStatement, seq: int, item: AttemptDone, error: str | None, warnings: list[JobWarning]) -> None:
    run("UPDATE jobs SET error = ? WHERE seq = ?", (error, seq))
    if item.details is not None:
        put(run, seq, error, warnings)
