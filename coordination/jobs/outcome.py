"""The result of a job as one message and one exit code. Users rely on the codes (``p2pctl wait --help``)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from coordination import job_warnings
from coordination.causes import key_of, lapse_in_words, request_in_words
from coordination.job_warnings import JobWarning
from coordination.jobs import error_text
from coordination.jobs.advice import reworded
from coordination.jobs.experiments.objective import Objective
from coordination.jobs.received import AnyRecord
from coordination.jobs.states import FINISHED
from coordination.wording import clock, last_line, plain, span

if TYPE_CHECKING:
    from coordination.jobs.records import FilesDeleted

NO_CODE, CANCELLED, TOO_LATE = 120, 121, 124
MOST_SHOWN = 500  # characters of the line that explains a failure
# The start of an error that continues with the end of the job's stderr (`p2p.runner.attempts.failure_sentence`).
_HOW_IT_ENDED = re.compile(r"(?:^|(?<=: ))(?:exit code \d+|killed by [^:(\n]{1,60}(?:\([^\n]{1,200}?\))?): ")
_RANK_LABEL = re.compile(r"^(?:\[[a-z]+\d+\]: ?)+")
# Ends the first line of a failed setup's error (`p2p.features.environments.failure`).
_FULL_OUTPUT = re.compile(r" \(the full output is in stderr\)$|; the full output is in stderr(?=\)$)")
_SEARCH_PATH = re.compile(r"(?<= in PATH)='[^']*'")
# Linux's signals from 1 on. A client on another system has other numbers in its `signal` module.
_SIGNALS = """HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN TTOU
URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS""".split()  # noqa: SIM905


def is_over(record: AnyRecord) -> bool:
    """Whether a job or an array has finished."""
    return record.get("state") in FINISHED


def exit_code(record: AnyRecord) -> int:
    """0 if it completed; the job's own exit code if it failed with one; 128 + N for signal N, as in shells; 120 if it
    failed without one (and for an array with failed members); 121 if it was cancelled."""
    match record["state"]:
        case "completed":
            return 0
        case "cancelled":
            return CANCELLED
    code = record.get("exit_code")
    if not code:
        return NO_CODE
    return int(code) if code > 0 else 128 - int(code)


def sentence(record: AnyRecord) -> str:
    """``ID completed on n1 after 3.2 s``, ``ID failed: exit code 3: …``."""
    text = f"{record['id']} {record['state']}"
    log = f"; its log: {command}" if (command := failed_copy_log(record)) else ""
    if "counts" in record:
        return plain(f"{text}: {array_result(record)}{log}")
    if record["state"] == "completed":
        where = f" on {record['worker']}" if record.get("worker") else ""
        taken = (record.get("finished_at") or 0) - (record.get("started_at") or record.get("finished_at") or 0)
        early = f": {record['reason']}" if record.get("stopped_early") else ""
        return plain(f"{text}{where} after {span(taken)}{_with_earlier_attempts(record)}{early}")
    reason = _SEARCH_PATH.sub("", why(record))
    if key_of(record.get("reason")) == "setup_failed":  # the rest quotes the installer, whose output is in the log
        reason = _in_one_line(_failure(record)).partition(". ")[0] + _not_retried(record)
    separator = " " if record["state"] == "cancelled" and reason.startswith("by ") else ": "
    return plain(f"{text}{separator}{reason}{log}")


def failed_copy_log(record: AnyRecord) -> str:
    """The command that prints the log of the copy that has failed a job with components. Otherwise empty."""
    for row in record.get("components", ())[1:] if record["state"] == "failed" else ():
        if row["counts"].get("failed"):
            return f"p2pctl logs {record['number']}/{row['name']}{row['copy'].removeprefix(row['id'])}"
    return ""


def is_part(record: AnyRecord) -> bool:
    """Whether this is a component that ends with another, or a copy of one."""
    return bool((field := record.get("component")) and field["job"] != record["id"].partition(".")[0])


def _with_earlier_attempts(record: AnyRecord) -> str:
    created, finished = record.get("created_at"), record.get("finished_at")
    if record.get("attempt", 1) < 2 or not created or not finished:
        return ""
    return f" in attempt {record['attempt']}, {span(max(finished - created, 0))} after it was submitted"


def why(record: AnyRecord) -> str:
    """Why a job has not completed, on one line. Of a traceback, only the exception is shown."""
    reason = record.get("reason")
    if record["state"] == "cancelled":
        return request_in_words(reason)
    failure, code = _in_one_line(_failure(record)), record.get("exit_code")
    detail = failure + _not_retried(record) or str(reason or "no reason was given").strip()
    name = code_name(code)
    is_explained = failure and (code or 0) < 0  # the error says who sent the signal
    return detail if name is None or name in detail or is_explained else f"{name}: {detail}"


def _in_one_line(error: str) -> str:
    """How the process ended, and the line with the cause. Other errors stay whole, because no log has them."""
    first = error.partition("\n")[0]
    if (head := _FULL_OUTPUT.sub("", first)) != first:
        line = last_line(error[len(first) :])
        return head if line in head else f"{head}: {line[:MOST_SHOWN]}"
    if (how := _HOW_IT_ENDED.search(first)) is None:
        return error
    line = _RANK_LABEL.sub("", last_line(error[how.end() :]))
    start = error[: how.start() if line.startswith(how[0].removesuffix(": ")) else how.end()]
    return start + (line if len(line) <= MOST_SHOWN else f"{line[:MOST_SHOWN]}…")


def brief_cause(record: AnyRecord) -> str:
    """The error of the newest failed attempt, for a line that has other things to say too."""
    return plain(_SEARCH_PATH.sub("", _in_one_line(_failure(record))))[: 2 * MOST_SHOWN]


def cause_line(record: AnyRecord) -> str:
    """The cause alone, for a table: without the exit code before it, and without the reason for not retrying."""
    failure = _failure(record)
    if _FULL_OUTPUT.search(failure.partition("\n")[0]):
        return _in_one_line(failure)
    return _SEARCH_PATH.sub("", _RANK_LABEL.sub("", last_line(failure)))


def is_shortened(record: AnyRecord) -> bool:
    """Whether `why` shows only a part of the job's error."""
    return _in_one_line(_failure(record)) != _failure(record)


def cause(record: AnyRecord) -> str:
    """The error of the job's newest failed attempt, without warnings; empty if there is none."""
    return _failure(record) + _not_retried(record)


def _failure(record: AnyRecord) -> str:
    return lapse_in_words((_parts(record).failure or "").strip())


def _not_retried(record: AnyRecord) -> str:
    """The last reason is the most specific one."""
    return "".join(f" ({reworded(ending, record)['message']})" for ending in _parts(record).not_retried[-1:])


def next_step_lines(record: AnyRecord) -> list[str]:
    return [plain(f"next: {step}")] if (step := record.get("next_step")) else []


def without_listed_exit_code(record: AnyRecord) -> AnyRecord:
    """For ``run``, whose user expects the program's first error to be final, as in a shell."""
    failure, not_retried, warnings = _parts(record)
    others = [ending for ending in not_retried if not job_warnings.LISTED_EXIT_CODE.matches(ending)]
    if record.get("attempt") == 1:
        others = [ending for ending in others if ending["fields"].get("rule") != "own_error"]
    return {**record, "failure": failure, "not_retried": others, "warning_details": warnings}


def warning_details(record: AnyRecord) -> list[JobWarning]:
    """The warnings of a job, or of an array's members."""
    return _parts(record).warnings


def warnings(record: AnyRecord) -> list[str]:
    return job_warnings.messages(warning_details(record))


def warning_line(record: AnyRecord, warning: JobWarning) -> str:
    """``warning: ID: …``. The warnings of an array name their member already."""
    whose = "" if "counts" in record else f"{record['id']}: "
    return plain(f"warning: {whose}{warning['message']}")


def warning_lines(record: AnyRecord) -> list[str]:
    return [warning_line(record, warning) for warning in warning_details(record)]


def not_resumed_lines(record: AnyRecord) -> list[str]:
    """The `warning_lines` about attempts that did not resume."""
    not_resumed = filter(job_warnings.NOT_RESUMED.matches, warning_details(record))
    return [warning_line(record, warning) for warning in not_resumed]


def choices(record: AnyRecord) -> list[str]:
    """``'model' is from ID.3, which has the lowest val: 0.25``, for each best member that a job or an array took."""
    lines = []
    for path, source in (record.get("from") or {}).items():
        if "member" in source:
            goal, note = Objective.parse(source["best"]).in_words, f" ({source['note']})" if "note" in source else ""
            lines.append(plain(f"{path!r} is from {source['member']}, which has the {goal}: {source['score']:g}{note}"))
    return lines


def _parts(record: AnyRecord) -> error_text.ErrorParts:
    warnings = record.get("warning_details", [])
    return error_text.ErrorParts(record.get("failure"), record.get("not_retried", []), warnings)


def code_name(code: int | None) -> str | None:
    """``exit code 3``, ``signal 9 (SIGKILL)``."""
    if code is None:
        return None
    if code >= 0:
        return f"exit code {code}"
    return f"signal {-code} (SIG{_SIGNALS[-code - 1]})" if -code <= len(_SIGNALS) else f"signal {-code}"


def array_result(record: AnyRecord) -> str:
    """The `counts` of a finished array. If it was cancelled before it had members, only its own reason says why."""
    has_reason = (record.get("made") == 0 or record.get("component")) and record.get("reason")
    text, state = counts(record), record["state"]
    if state != "completed" and text == f"{record.get('count')} {state}" and record["count"] > 1:
        text = f"all {record['count']} runs {'failed' if state == 'failed' else 'were cancelled'}"
    return f"{text} ({request_in_words(record['reason'])})" if has_reason else text


def counts(record: AnyRecord) -> str:
    """The members of an array by state: ``9 completed, 3 failed``."""
    notes = {"completed": f" ({stopped} stopped early)"} if (stopped := record.get("stopped_early_count")) else {}
    parts = [f"{n} {state}{notes.get(state, '')}" for state, n in record["counts"].items() if n]
    if record.get("to_come"):
        parts.append(f"{record['to_come']} to come")
    return ", ".join(parts) or "nothing yet"


def deletion(files_deleted: FilesDeleted) -> str:
    """When and why the files of a job were deleted."""
    return f"deleted on {clock(files_deleted['at'])} ({files_deleted['reason']})"
