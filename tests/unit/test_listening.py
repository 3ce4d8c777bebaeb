"""`NodeProcess.wait_for` times out, regardless of the node's events."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes


def test_wait_for_fails_if_the_job_never_reaches_the_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[str] = []

    def pending(_: nodes.NodeProcess, job: str) -> dict[str, Any]:
        looks.append(job)
        if len(looks) > 50:
            pytest.fail("wait_for never timed out")
        return {"state": "pending"}

    monkeypatch.setattr(nodes, "NEVER", 0.0)
    monkeypatch.setattr(nodes.NodeProcess, "job", pending)
    monkeypatch.setattr("tests.support.listening.LOOK_SECONDS", 0.01)
    with pytest.raises(AssertionError, match="pending"):
        nodes.NodeProcess(tmp_path).wait_for("j", "completed", seconds=0.0)
