"""When the runner reaps processes that were started together. No process is started, and the clock is a fake."""

from unittest.mock import Mock

import pytest

from p2p.runner import supervisor
from p2p.runner.supervisor import GATHER_MOST_SECONDS, TOGETHER_SECONDS, ProcessSupervisor


class Runner:
    """A supervisor, and the event loop that it sees. `reaped_at` has the times at which it looked for exits."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        self.timers = []
        self.reaped_at = []
        self.starts = Mock(under_way=0, take=list)
        monkeypatch.setattr(supervisor, "Starts", lambda **_: self.starts)
        monkeypatch.setattr(supervisor, "asyncio", Mock(get_running_loop=lambda: self))
        monkeypatch.setattr(supervisor, "_next_dead", lambda: self.reaped_at.append(self.now))
        self.supervisor = ProcessSupervisor(changed=Mock(), log=Mock(), find_groups=Mock(), kernel_log=None)
        self.supervisor.set_listening = Mock()

    def time(self):
        return self.now

    def call_at(self, when, callback):
        self.timers.append(Mock(when=lambda: when, callback=callback))
        return self.timers[-1]

    def start(self, count, memory_limit_mb=0):
        self.supervisor.start([Mock(memory_limit_mb=memory_limit_mb)] * count)

    def exit_at(self, now):
        self.now = now
        self.supervisor.on_child_ended()

    def run_timers(self):
        for timer in sorted(self.timers, key=lambda timer: timer.when()):
            if not timer.cancel.called:
                self.now = timer.when()
                timer.callback()


@pytest.fixture
def runner(monkeypatch):
    return Runner(monkeypatch)


def test_exits_are_reaped_together_and_later_ones_do_not_postpone_that(runner):
    runner.start(1_000)
    runner.exit_at(0)
    runner.exit_at(GATHER_MOST_SECONDS / 2)
    runner.run_timers()
    assert runner.reaped_at == [GATHER_MOST_SECONDS]
    runner.supervisor.set_listening.assert_called_with(True)


def test_end_of_the_starts_shortens_the_wait(runner):
    runner.start(1_000)
    runner.starts.under_way = 1
    runner.exit_at(0)
    runner.starts.under_way = 0
    runner.exit_at(0)
    runner.run_timers()
    assert runner.reaped_at == [GATHER_MOST_SECONDS]


@pytest.mark.parametrize(
    ("count", "memory_limit_mb", "at"),
    [(1, 0, 0), (8, 100, 0), (8, 0, TOGETHER_SECONDS)],
    ids=["lone job", "memory limit", "longer job"],
)
def test_exit_is_reaped_immediately(runner, count, memory_limit_mb, at):
    runner.start(count, memory_limit_mb)
    runner.exit_at(at)
    assert runner.reaped_at == [at]
