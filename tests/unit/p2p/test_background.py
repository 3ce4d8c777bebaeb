"""What ``scripts/start`` says of a node that is slow to respond. Real starts are in tests/cluster/cli."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from config.settings import load
from p2p import background


@pytest.mark.parametrize(
    ("seconds", "state"), [(1e6, "is ready"), (0, "runs, but is slow to respond; for its state: p2pctl status")]
)
def test_a_probe_that_times_out_is_repeated_and_then_reported(tmp_path, monkeypatch, capsys, seconds, state):
    responses = iter([None, (200, {})])
    monkeypatch.setattr(background, "_ask", lambda settings, path: next(responses, (200, {"fault_tolerance": {}})))
    monkeypatch.setattr(background, "READY_SECONDS", seconds)
    settings = load(["--node-id", "n1", "--data-dir", str(tmp_path)])
    ready = background._wait_until_ready(Mock(poll=lambda: None), settings)
    background._print_state(settings, "localhost", tmp_path / "log", 1, ready)
    assert capsys.readouterr().out.startswith(f"node n1 {state}\n")
