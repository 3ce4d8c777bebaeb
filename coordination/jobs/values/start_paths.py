"""Absolute paths inside an uploaded folder, whose place on the node the submitter cannot know. Pure.

``p2pctl run`` writes such a path as `START` and the path from the directory where the job starts. The node makes it
absolute again, so that it stays valid in a program that changes its directory. `START` is a relative path to the same
directory, so the command also runs on an external worker.
"""

from __future__ import annotations

import posixpath
import re

START = "././/."  # no person or program spells the current directory like this
_MARKED = re.compile(rf"(file:)?{re.escape(START)}((?:/\.\.(?![\w.-]))*)")
_PLAIN = re.compile(r"[\w/.+@-]*")


def marked(relative: str) -> str:
    return START if relative == "." else f"{START}/{relative}"


def made_absolute(text: str, start: str) -> str:
    """`text` for a job that starts in `start`. A line of shell stays as it is if that path would need quotes."""
    if START not in text or (" " in text and not _PLAIN.fullmatch(start)):
        return text
    return _MARKED.sub(lambda found: ("file://" if found[1] else "") + posixpath.normpath(start + found[2]), text)
