"""Windows reports every writable file as mode 666, so the mode of a token file means nothing there."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from config.access import read_token


def test_token_file_mode_is_not_checked_on_windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file := tmp_path / "token").write_bytes(b"0123456789abcdef0123456789abcdef\r\n")
    file.chmod(0o666)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        assert read_token({}, file) == "0123456789abcdef0123456789abcdef"
