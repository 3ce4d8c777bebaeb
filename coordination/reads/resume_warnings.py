"""The warning about attempts that did not resume (`coordination.queue.tables.resume_checks`)."""

from __future__ import annotations

import re
from collections.abc import Sequence

from coordination.job_warnings import MORE_MEMBERS, MOST_NAMED, NOT_RESUMED, JobWarning, about, first_of
from coordination.jobs.spelling import FLAGS, Spelling, spelling_of
from coordination.queue import specs
from coordination.queue.commands import ResumeCheck
from coordination.queue.rows import RunStatement
from coordination.queue.tables import resume_checks as resume_check_table
from coordination.queue.tables.snapshots import best_kept_attempt

MOST_CHARS = 300  # of each text in a `ResumeCheck`
_OPTION = re.compile(r"--[\w-]+ |resume=")  # of a known trainer, before the path in `ResumeCheck.checkpoint`


def of_job(run: RunStatement, seq: int) -> list[JobWarning]:
    """One warning for all attempts of a job, or none."""
    checks = resume_check_table.failed(run, seq)
    if not checks:
        return []
    first, *later = checks
    first = first._replace(restored_from=best_kept_attempt(run, seq, first.restored_from))
    (spec,) = run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()
    return [NOT_RESUMED(text([first, *later], spelling_of(specs.parsed(spec))), attempt=first.attempt)]


def of_array(run: RunStatement, after: int, before: int) -> list[JobWarning]:
    """The warning of the first member that has one, and the other members. They run the same program."""
    members = resume_check_table.failed_members(run, after, before)
    if not members:
        return []
    first, *others = (resume_check_table.failed(run, seq) for seq in members[: 1 + MOST_NAMED])
    named = first_of([*(checks[0].id for checks in others), *[""] * (len(members) - 1 - len(others))])
    more = [MORE_MEMBERS(f"other runs did not resume either: {named}")] if others else []
    return [about(first[0].id, of_job(run, members[0])[0], job=first[0].id), *more]


def text(checks: Sequence[ResumeCheck], spelling: Spelling = FLAGS) -> str:
    """Describes the first of these attempts, before which the job had made its progress, and names the others."""
    first, later = checks[0], [str(check.attempt) for check in checks[1:]]
    sentences = [f"attempt {first.attempt} did not resume: {_evidence(first)}"]
    if later:
        sentences.append(f"Neither did attempt{'s' * (len(later) > 1)} {first_of(later)}")
    sentences.append(_advice(first, spelling))
    if first.restored_from:
        sentences.append(f"To get the earlier files: p2pctl fetch --attempt {first.restored_from} {first.id}")
    return ". ".join(sentences)


def _evidence(check: ResumeCheck) -> str:
    if check.has_read:
        return f"{check.steps}, although it read a restored checkpoint"
    unread = check.saved and f"it wrote {check.saved} without reading any restored checkpoint"
    return ", and ".join(filter(None, [unread, check.steps]))


def _advice(check: ResumeCheck, spelling: Spelling) -> str:
    name = spelling.option("--resume-with")
    if check.has_read:
        return "Check that the program restores its step and optimizer, and not only its weights"
    if check.got_arguments:
        return f"It got the arguments of {name}, so check that they make the program load its checkpoint"
    option = found[0] if (found := _OPTION.match(check.checkpoint)) else ""
    path = check.checkpoint.removeprefix(option)
    if check.got_arguments is not None:
        restored = f", such as {path!r}" if path else ""
        return f"It did not get the arguments of {name}, which must name a restored path{restored}"
    words = (option or "--resume ") + (f'"{path}"' if " " in path else path or "PATH")
    example = spelling.option("--resume-with", words)
    if example == f"{name} {words}":
        example = f"{name} '{words}'"  # always quoted, because a period may follow
    note = "" if option else " (the name --resume is only an example)"
    return f"If the program has an option to resume, submit it with that option, as in {example}{note}"
