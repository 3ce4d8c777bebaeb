"""Remembers the job files and grid files that this command has read, so that its uploads can leave them out.

The leader encrypts the credentials of a job, but every member can download the job's upload.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, TypeVar

from p2p.transfer.sending.job_credentials import has_credential

Content = TypeVar("Content")
_read: dict[Path, Any] = {}


def remember(path: Path, content: Content) -> Content:
    """`content` is what the file was parsed to, and is returned."""
    _read[path.absolute()] = content
    return content


def with_credentials(folder: Path) -> list[Path]:
    """Those in the folder that have a credential."""
    top = folder.resolve()
    return [path for path, content in _read.items() if path.resolve().is_relative_to(top) and has_credential(content)]
