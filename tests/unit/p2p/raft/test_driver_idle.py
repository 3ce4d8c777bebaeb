"""A leader detects a hung disk even without client writes, because the disk may be the reason that there are none."""

from __future__ import annotations

import queue
from collections.abc import Sequence
from typing import Any

import pytest

from p2p.raft import driver
from p2p.raft.effects import Config, Entry
from p2p.raft.messages import Append, AppendReply, Message, PreVote, PreVoteReply, Vote, VoteReply
from p2p.system.ids import Index, Term, VoterId
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import SECONDS, DriverHarness, Gate, in_thread

OTHER = VoterId("n2@d")


def accepting_reply(message: Message) -> Message | None:
    """Returns the reply of a voter that accepts every append and grants every vote."""
    match message:
        case Append():
            match_index = Index(message.prev_index + len(message.entries))
            return AppendReply(message.term, True, match_index, Term(0), Index(0), match_index, message.round, 0, True)
        case PreVote():
            return PreVoteReply(message.term, message.next_term, True, "")
        case Vote():
            return VoteReply(message.term, True, "")
    return None


@pytest.fixture
def harness() -> Any:
    """The leader of two voters."""
    sent: queue.SimpleQueue[Message | None] = queue.SimpleQueue()

    def answer() -> None:
        while (message := sent.get()) is not None:
            if (reply := accepting_reply(message)) is not None:
                harness.driver.receive(OTHER, reply)

    harness = DriverHarness(send=lambda messages: [sent.put(message) for _, message in messages])
    other = in_thread(answer)
    harness.start()
    harness.driver.reconfigure(Config((harness.replica.me,), (OTHER,))).result(SECONDS)
    wait_until(lambda: harness.driver.view.followers[0].match == harness.driver.view.last_index)
    harness.driver.reconfigure(Config(tuple(sorted((harness.replica.me, OTHER))))).result(SECONDS)
    yield harness
    harness.stop()
    sent.put(None)
    other.join(SECONDS)


def test_idle_leader_steps_down_when_its_disk_hangs(harness: DriverHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The write that hangs is the acked floor, which the leader persists without a client request."""
    disk, append = Gate(), harness.log.append

    def hung(entries: Sequence[Entry], *more: Any) -> None:
        if not entries:
            disk.passing()
        append(entries, *more)

    try:
        disk.shut()
        monkeypatch.setattr(harness.log, "append", hung)
        harness.propose(b"x")  # may not resolve: the hung floor write can belong to the previous entry
        disk.arrived()
        wait_until(lambda: harness.driver.view.role != "leader")
        disk.open()
        wait_until(lambda: harness.driver.view.role == "leader")
    finally:
        disk.open()


def test_confirmation_expires_unless_the_leader_is_the_only_voter(
    harness: DriverHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until(harness.driver.is_confirmed)
    monkeypatch.setattr(driver, "CONFIRMED_SECONDS", 0.0)
    wait_until(lambda: not harness.driver.is_confirmed())
    alone = DriverHarness().start()
    try:
        assert alone.driver.is_confirmed()
    finally:
        alone.stop()
