"""Tells the user why an attempt that has succeeded does not complete its job."""

from __future__ import annotations

import re
from collections.abc import Sequence

from coordination.job_warnings import first_of
from coordination.jobs import outcome
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.records import RestoredFaults
from p2p.worker.snapshots.places import user_path
from p2p.worker.snapshots.written_files import Sign, WrittenFile

# The queue has cleared the number itself by now. A later part of the error may quote the program.
_EXIT_CODE = re.compile(r"(?:rank \d+ on \S+: )?(?:(?!: ).)*?\bexit code (\d+)")


def about(job: LocalJob, faults: Sequence[WrittenFile]) -> RestoredFaults:
    repeated = [file for file in faults if file.sign is Sign.REPEATED]
    failed = [file for file in faults if file not in repeated and _has_failed(job, file)]
    stopped = [file for file in faults if file not in (*repeated, *failed)]
    problems, code = [], None
    if repeated:
        problems.append(
            f"it started over and added to its restored {_named(repeated)}, so rows are there twice (make the program "
            "continue after the rows that it finds, or empty the file at its start)"
        )
    if stopped:
        problems.append(
            f"attempt {stopped[0].attempt} was interrupted while it was writing {_named(stopped)}, and no later "
            "attempt continued that (write under a temporary name, and rename the file when it is complete)"
        )
    if failed:
        failure = job.spec.failed_attempt(failed[0].attempt)
        cause = outcome.brief_cause({"failure": failure.error}) if failure else ""
        problems.append(
            f"attempt {failed[0].attempt} failed after it wrote {_named(failed)}, and no later attempt continued that, "
            f"so the failure stands{': ' * bool(cause)}{cause}"
        )
        code = int(found[1]) if (found := _EXIT_CODE.match(cause)) else None
    return RestoredFaults(problems, code)


def _has_failed(job: LocalJob, file: WrittenFile) -> bool:
    return file.sign is Sign.FAILED or job.spec.failed_attempt(file.attempt) is not None


def _named(files: Sequence[WrittenFile]) -> str:
    return first_of([user_path(file.path) for file in files])
