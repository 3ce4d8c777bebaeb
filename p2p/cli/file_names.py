"""Names of files as people type them: as a path, with a slash at the end, with ``@v3`` or ``@latest``."""

from __future__ import annotations

import re

from coordination.jobs.file_names import split_version
from p2p.errors import Usage

NEWEST = ("latest", "newest")
_WINDOWS = re.compile(r"[A-Za-z]:[\\/]|.*\\")


def read_name(text: str) -> tuple[str, int, bool]:
    """(name, version or 0, whether the newest version was asked for by a word). Raises Usage, with the cause."""
    name, at, version = text.partition("@")
    if _WINDOWS.match(name):
        raise Usage(f"NAME: {text!r} is a path of Windows", "a name is the same everywhere, such as data/images")
    if name.startswith(("/", "~")) or ".." in name.split("/"):
        raise Usage(
            f"NAME: {text!r} is a path of this machine", "a name is what the cluster knows it by, such as data/images"
        )
    name = "/".join(step for step in name.split("/") if step not in ("", "."))
    wants_newest = version.lower() in NEWEST
    try:
        return *split_version(name if wants_newest else name + at + version), wants_newest
    except ValueError as error:
        raise Usage(f"NAME: {error}", "see the names that there are: p2pctl files") from None


def new_name(text: str) -> str:
    """A name for new files, which has no version. Raises Usage."""
    name, version, wants_newest = read_name(text)
    if version or wants_newest:
        raise Usage(f"NAME: {text!r} has a version, and the cluster counts them", f"p2pctl files put PATH {name}")
    return name
