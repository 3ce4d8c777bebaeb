"""Extracts the facts that matter for a retry from the error of a failed attempt. Pure.

No other module of the leader reads that text to make a decision.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from coordination import job_warnings
from coordination.queue import commands as c
from coordination.reads.error_groups import last_line

MAX_IMPORT_ERROR_CHARS = 120
_IMPORT = re.compile(r"(?:ModuleNotFoundError|ImportError): ")
_BUG = re.compile(r"(?:Name|UnboundLocal|Attribute|Type|Key|Index|ZeroDivision|Syntax|Import|ModuleNotFound)Error\b")
_NO_DIRECTORY = "cannot enter the directory"  # runners of all releases report a missing folder in these words


class FailureSigns(NamedTuple):
    """What an attempt's error shows about the reason for its failure."""

    cannot_parse_uuids: bool = False  # the program rejected the UUIDs in CUDA_VISIBLE_DEVICES
    node_lacks_indexes: bool = False  # its node cannot give it GPU indexes instead
    lacks_directory: bool = False  # its working directory does not exist on the node
    import_error: str = ""  # the program's last line, if it reports a failed import
    bug: str = ""  # the program's last exception, such as TypeError, if it suggests a mistake in the code


def signs_of(done: c.AttemptDone) -> FailureSigns:
    error = done.error or ""
    cause, warnings = job_warnings.split(error)
    line = last_line(cause)
    bug = _BUG.match(line)
    return FailureSigns(
        cannot_parse_uuids=any(warning.startswith(job_warnings.UNPARSED_UUID) for warning in warnings),
        node_lacks_indexes=job_warnings.NO_INDEXES in error,
        lacks_directory=error.startswith(_NO_DIRECTORY),
        import_error=line[:MAX_IMPORT_ERROR_CHARS] if _IMPORT.match(line) else "",
        bug=bug[0] if bug else "",
    )
