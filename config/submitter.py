"""The header in which a client reports the login name of a job's submitter.

The name is not authenticated, and is used for display only.
"""

from __future__ import annotations

import getpass
from collections.abc import Mapping
from urllib.parse import quote, unquote

HEADER = "P2P-User"
JOB_HEADER = "P2P-From-Job"  # sent by a client that runs inside a job
VARIABLE = "P2P_USER"
MAX_CHARS = 100


def header_of(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the header with P2P_USER or the login name. Empty if there is neither, as for a uid without a name."""
    try:
        name = environ.get(VARIABLE) or getpass.getuser()
    except (KeyError, OSError, ImportError):
        return {}
    shown = name_in(quote(name, errors="replace"))
    return {HEADER: quote(shown)} if shown else {}


def job_header_of(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the header that marks the requests of a job. Empty outside a job."""
    return {JOB_HEADER: "1"} if environ.get("P2P_JOB_ID") else {}


def name_in(header: str | None) -> str | None:
    """Decodes the name in a header (percent-encoded UTF-8). Unprintable characters are replaced, so that a name never
    causes a job to be rejected."""
    return printable(unquote(header or "", errors="replace").strip()[:MAX_CHARS]) or None


def printable(text: str) -> str:
    """Replaces each unprintable character with U+FFFD."""
    return "".join(char if char.isprintable() else "\ufffd" for char in text)
