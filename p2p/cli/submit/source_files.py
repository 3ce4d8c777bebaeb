"""Remembers the job files and grid files that this command has read, so that its uploads can leave them out.

The leader encrypts the credentials of a job, but every member can download the job's upload.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from config import credentials, documents

Content = TypeVar("Content")
_FILLED_IN_LATER = re.compile(r"\{[\w.-]+\}")
_read: dict[Path, Any] = {}


def note(path: Path, content: Content) -> Content:
    """`content` is what the file was parsed to, and is returned."""
    _read[path.absolute()] = content
    return content


def with_credentials(folder: Path) -> list[Path]:
    """Those in the folder that have a credential. Its p2p.yaml counts even if this command does not use it."""
    if (project_file := folder / "p2p.yaml").is_file() and project_file.absolute() not in _read:
        with suppress(documents.Unreadable, OSError):
            note(project_file, documents.parse(documents.read(project_file)).value)
    top = folder.resolve()
    return [path for path, content in _read.items() if path.resolve().is_relative_to(top) and _has_credential(content)]


def _has_credential(value: Any, *, is_env: bool = False) -> bool:
    """`env` is a mapping, or has texts of the form NAME=VALUE."""
    if isinstance(value, dict):
        if is_env:
            return _has_credential([f"{name}={text}" for name, text in value.items() if text], is_env=True)
        return any(_has_credential(item, is_env=key == "env") for key, item in value.items())
    if isinstance(value, list | tuple):
        return any(_has_credential(item, is_env=is_env) for item in value)
    if not isinstance(value, str):
        return False
    name, _, text = value.partition("=")
    if is_env:
        return credentials.is_credential(name, _FILLED_IN_LATER.sub("", text))
    return any(not found.startswith("$") and _FILLED_IN_LATER.sub("", found) for found in credentials.in_text(value))
