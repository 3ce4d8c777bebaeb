"""Identifying a process's job from its environment, which reads as empty during an exec."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.runner.linux import processes


@pytest.fixture
def child(tmp_path: Path) -> Iterator[int]:
    marks = {"P2P_JOB_ID": "j", "P2P_ATTEMPT": "2", "P2P_JOB_DIR": str(tmp_path)}
    process = subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={**os.environ, **marks})
    yield process.pid
    process.communicate()


def test_process_is_identified_during_an_exec(child: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real, looks = Path.read_bytes, []

    def read_bytes(path: Path) -> bytes:
        if path == Path(f"/proc/{child}/environ"):
            looks.append(path)
            if len(looks) < 4:
                return b""
        return real(path)

    monkeypatch.setattr(Path, "read_bytes", read_bytes)
    assert processes.mark_of(child, looks=processes.EXEC_LOOKS) == processes.JobMark("j", 2, str(tmp_path))
    assert len(looks) == 4


def test_empty_environment_is_not_retried_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    """Kernel threads and exited processes have no environment, and must not slow down a scan."""
    monkeypatch.setattr(processes.time, "sleep", lambda seconds: pytest.fail("waited"))
    monkeypatch.setattr(Path, "read_bytes", lambda path: b"")
    assert processes.mark_of(os.getpid()) is None
