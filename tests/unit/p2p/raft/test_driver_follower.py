"""A follower applies a series of entries in few transactions."""

from __future__ import annotations

import queue
from collections.abc import Iterator

import pytest

from p2p.raft.driver import GATHER_SECONDS, boot_seconds
from p2p.raft.effects import COMMAND
from p2p.raft.messages import Append
from p2p.system.ids import VoterId
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import SECONDS, DriverHarness

LEADER = VoterId("n2@d")


class Follower(DriverHarness):
    """It has applied entry 1 of its own term. Its clock stands still."""

    def __init__(self) -> None:
        self.now = boot_seconds() + SECONDS
        self._replies = queue.SimpleQueue()
        super().__init__(clock=lambda: self.now, send=self._replies.put)
        self._last_index = 1
        self._last_term = 1

    def receive(self, entries: int, *, commit: int) -> None:
        new = ((2, COMMAND, b"x"),) * entries
        self.driver.receive(LEADER, Append(2, self._last_index, self._last_term, new, commit, 1, (), 0))
        self._replies.get(timeout=SECONDS)
        self._last_index += entries
        self._last_term = 2

    def batches_up_to(self, index: int) -> list[int]:
        wait_until(lambda: sum(self.machine.batches) == index)
        return self.machine.batches[1:]


@pytest.fixture
def follower() -> Iterator[Follower]:
    follower = Follower()
    follower.start()
    follower.now += 2 * GATHER_SECONDS
    for commit in range(1, 6):
        follower.receive(1, commit=commit)
    yield follower
    follower.receive(0, commit=6)
    follower.batches_up_to(6)
    follower.driver._clock = lambda: boot_seconds() + 2 * SECONDS  # its timer must run for it to stop
    follower.stop()


def test_first_and_last_entry_are_applied_without_delay(follower: Follower) -> None:
    follower.receive(0, commit=6)
    assert follower.batches_up_to(6) == [1, 4]


def test_entries_are_applied_although_the_next_is_never_committed(follower: Follower) -> None:
    follower.now += 2 * GATHER_SECONDS
    follower.receive(0, commit=5)
    assert follower.batches_up_to(5) == [1, 3]
