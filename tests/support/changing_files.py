"""A file that some program writes to while its folder travels."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType
from typing import Any

import pytest


def rewrite_after_reading(monkeypatch: pytest.MonkeyPatch, sender: ModuleType, file: Path, times: int) -> None:
    """So many times the file gets another content between the reading of its folder and the `upload` of `sender`."""
    upload, versions = sender.upload, iter(range(1, times + 1))
    file.write_text(f"{file} 0")

    def late(*arguments: Any) -> int:
        if version := next(versions, None):
            file.write_text(f"{file} {version}")
        return upload(*arguments)

    monkeypatch.setattr(sender, "upload", late)
