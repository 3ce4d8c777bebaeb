"""The runner starts without the kernel features that older gVisor releases lack."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.runner.linux import processes


def test_boot_time_identifies_the_boot_where_there_is_no_boot_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(processes, "BOOT_ID", tmp_path / "missing")
    assert processes.boot_id().removeprefix("btime ").isdigit()


def test_missing_subreaper_support_is_not_an_error(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(processes, "_PR_SET_CHILD_SUBREAPER", 0)  # no such option: EINVAL, as in gVisor
    assert processes.adopt_orphans() is False
