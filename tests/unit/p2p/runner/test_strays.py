"""The runner kills an unclaimed process only while that process is its own child."""

from __future__ import annotations

import subprocess
from types import SimpleNamespace

import pytest

from p2p.runner.attempts import EXITED, STARTING
from p2p.runner.linux import processes
from p2p.runner.strays import StrayOwners


class Starting:
    state, pid, tag = STARTING, None, SimpleNamespace(may_have=lambda tag: True)


@pytest.mark.parametrize("is_child", [True, False], ids=["its child", "a process that has reused the pid"])
def test_unclaimed_pid_is_signalled_only_while_it_is_a_child(monkeypatch, is_child):
    attempt, signalled = Starting(), []
    owners = StrayOwners({("job", 1): attempt}, {}, lambda line: None)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        monkeypatch.setattr("p2p.runner.linux.tags.of", lambda pid: None)
        assert owners.owner_of(process.pid) is None
        monkeypatch.setattr(processes, "children", lambda: {process.pid} if is_child else set())
        monkeypatch.setattr(processes, "signal_exactly", lambda pid, start, number: signalled.append(pid))
        attempt.state = EXITED
        owners.kill_unclaimed()
    assert signalled == [process.pid] * is_child
