"""Parses file names as users type them: with extra slashes, ``@v3`` or ``@latest``."""

from __future__ import annotations

import re

from coordination.jobs.values.file_names import split_version
from p2p.system.errors import Usage

NEWEST = ("latest", "newest")
_WINDOWS = re.compile(r"[A-Za-z]:[\\/]|.*\\")


def read_name(text: str) -> tuple[str, int, bool]:
    """Return (name, version or 0, whether ``@latest`` or ``@newest`` was given). Raises Usage."""
    name, at, version = text.partition("@")
    if _WINDOWS.match(name):
        raise Usage(f"NAME: {text!r} is a Windows path", "use a cluster-wide name, such as data/images")
    if name.startswith(("/", "~")) or ".." in name.split("/"):
        raise Usage(f"NAME: {text!r} is a local path", "use a cluster-wide name, such as data/images")
    name = "/".join(step for step in name.split("/") if step not in ("", "."))
    wants_newest = version.lower() in NEWEST
    try:
        return *split_version(name if wants_newest else name + at + version), wants_newest
    except ValueError as error:
        raise Usage(f"NAME: {error}", "list the names with p2pctl files") from None


def new_name(text: str) -> str:
    """Parse the name for an upload, which must not have a version. Raises Usage."""
    name, version, wants_newest = read_name(text)
    if version or wants_newest:
        raise Usage(
            f"NAME: {text!r} has a version, but versions are assigned automatically", f"p2pctl files put PATH {name}"
        )
    return name
