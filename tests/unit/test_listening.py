"""Waiting for a job ends, whatever its node tells."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes


def test_a_job_that_never_gets_there_fails_its_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[str] = []

    def pending(_: nodes.NodeProcess, job: str) -> dict[str, Any]:
        looks.append(job)
        if len(looks) > 50:
            pytest.fail("it is waited for without an end")
        return {"state": "pending"}

    monkeypatch.setattr(nodes, "NEVER", 0.0)
    monkeypatch.setattr(nodes.NodeProcess, "job", pending)
    monkeypatch.setattr("tests.support.listening.LOOK_SECONDS", 0.01)
    with pytest.raises(AssertionError, match="pending"):
        nodes.NodeProcess(tmp_path).wait_for("j", "completed", seconds=0.0)
