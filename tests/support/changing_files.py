"""Simulates a program that writes to a file while its folder is uploaded."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from p2p.transfer.sending import sender


def rewrite_after_reading(monkeypatch: pytest.MonkeyPatch, file: Path, times: int) -> None:
    """Changes the file between the scan of its folder and the upload, this many times."""
    upload, versions = sender.upload, iter(range(1, times + 1))
    file.write_text(f"{file} 0")

    def late(link: Any, scanned: Any, *arguments: Any) -> int:
        has_file = any(entry.size == file.stat().st_size for entry in scanned.tree.entries)  # not the manifest
        if has_file and (version := next(versions, None)):
            file.write_text(f"{file} {version}")
        return upload(link, scanned, *arguments)

    monkeypatch.setattr(sender, "upload", late)
