"""Extracts the facts that matter for a retry from the `details` of a failed attempt's result. Pure."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from coordination import job_warnings
from coordination.causes import HUNG
from coordination.job_warnings import JobWarning
from coordination.jobs import error_text
from coordination.queue import commands as c
from coordination.reads.error_groups import last_line
from coordination.repetitions import REPETITIONS

MAX_IMPORT_ERROR_CHARS = 120
MAX_SUMMARY_CHARS = 2_000
_IMPORT = re.compile(r"(?:ModuleNotFoundError|ImportError): ")
_NO_DIRECTORY = "cannot enter the directory"  # the runner reports a missing folder in these words


class FailureSigns(NamedTuple):
    """What an attempt's result shows about the reason for its failure."""

    cannot_parse_uuids: bool = False  # the program rejected the UUIDs in CUDA_VISIBLE_DEVICES
    node_lacks_indexes: bool = False  # its node cannot give it GPU indexes instead
    lacks_directory: bool = False  # its working directory does not exist on the node
    import_error: str = ""  # the program's last line, if it reports a failed import; only chooses a node or a snapshot
    suspected: tuple[str, ...] = ()  # the causes of the `REPETITIONS` that may help
    has_written: bool = False  # to its files after a restore, without advancing from them
    ran_ms: int | None = None  # until its process exited, if its node has reported that


def signs_of(done: c.AttemptDone) -> FailureSigns:
    details = done.details or _plain_details(done)
    unparsed = next(filter(job_warnings.UNPARSED_UUID.matches, details["warnings"]), None)
    restored = next(filter(job_warnings.FAILED_RESTORED.matches, details["warnings"]), None)
    line = details.get("last_line", "")
    return FailureSigns(
        cannot_parse_uuids=unparsed is not None,
        node_lacks_indexes=unparsed is not None and bool(unparsed["fields"].get("node_lacks_indexes")),
        lacks_directory=details.get("lacks_directory", False),
        import_error=line[:MAX_IMPORT_ERROR_CHARS] if _IMPORT.match(line) else "",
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
    return done._replace(details=_checked(done.details) or _plain_details(done))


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


def _checked(reported: Any) -> c.Details | None:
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
