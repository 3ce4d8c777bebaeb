"""The rules by which a supervisor restarts its node. test_onhost.py runs the keeper with real processes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from p2p.startup import respawn


def supervise(rule, lives, monkeypatch):
    """Returns the exit code and the pauses, for a node whose `lives` are (seconds, exit code)."""
    clock, pauses, lives = SimpleNamespace(now=0), [], iter(lives)
    monkeypatch.setattr(respawn, "time", SimpleNamespace(monotonic=lambda: clock.now, strftime=str))

    class Scripted(respawn.NodeSupervisor):
        def _run_node(self):
            seconds, code = next(lives)
            clock.now += seconds
            return code

        def pause(self, how, exits):
            pauses.append(rule.pause_seconds(exits))

    return Scripted("test", [], rule, None, None).keep_running(), pauses


@pytest.mark.parametrize("code", [0, 1, 2, respawn.CLUSTER_LOST])
def test_pause_doubles_after_each_crash_until_the_node_runs_for_a_minute(code, monkeypatch):
    lives = [*[(1, -9)] * 8, (60, respawn.FATAL), (1, -11), (1, code)]
    assert supervise(respawn.RestartRule(), lives, monkeypatch) == (code, [1, 2, 4, 8, 16, 32, 60, 60, 1, 2])


@pytest.mark.parametrize(("crash", "code"), [(-9, 137), (respawn.FATAL, respawn.FATAL)])
def test_supervisor_gives_up_after_the_most_crashes_in_a_row(crash, code, monkeypatch):
    rule = respawn.RestartRule(pause_seconds=lambda exits: exits - 1, max_exits=3)
    lives = [(1, crash), (1, crash), (60, crash), (1, crash), (1, crash)]
    assert supervise(rule, lives, monkeypatch) == (code, [0, 1, 0, 1])


def test_node_whose_folders_were_deleted_is_not_started_again(tmp_path):
    command = ["touch", str(tmp_path / "started")]
    with pytest.raises(FileNotFoundError):
        respawn.NodeSupervisor("test", command, respawn.RestartRule(), tmp_path / "logs/p2p.log", None).keep_running()
    assert list(tmp_path.iterdir()) == []
