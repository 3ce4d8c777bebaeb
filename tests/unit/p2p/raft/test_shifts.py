"""A busy follower applies in shifts, and nothing stays behind for that."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from p2p.ids import Index, Term, VoterId
from p2p.raft import driver
from p2p.raft.effects import COMMAND, CONFIG, Config
from p2p.raft.election.rank import Timers
from p2p.raft.messages import Append
from p2p.raft.shifts import SHIFT_SECONDS, seconds_to_shift
from tests.support.nodes import wait_until
from tests.unit.p2p.raft.driving import SECONDS, Rig

VOTERS = A, B, C = VoterId("a@d"), VoterId("b@d"), VoterId("c@d")
TERM = Term(9)


@pytest.mark.parametrize("now", [0.0, 0.029, 1_798_000_000.123])
def test_two_followers_are_half_a_shift_apart(now: float) -> None:
    one, other = (seconds_to_shift(me, B, VOTERS, now) for me in (A, C))
    assert 0 < one <= SHIFT_SECONDS and 0 < other <= SHIFT_SECONDS
    assert abs(one - other) == pytest.approx(SHIFT_SECONDS / 2, abs=1e-4)


def test_who_does_not_vote_has_a_shift_too() -> None:
    assert 0 < seconds_to_shift(VoterId("learner@d"), B, VOTERS, 5.0) <= SHIFT_SECONDS


class Follower(Rig):
    """Follows A, and has just applied what makes it do so. It stands for no election."""

    def __init__(self) -> None:
        super().__init__(timers=Timers(election=3_600.0, longest_election=3_600.0))
        self.start()
        self.last = (self.replica.journal.last_index, self.replica.term)
        self.append(Config((A, self.replica.me)).encode(), kind=CONFIG)
        self.applied()
        self.machine.batches.clear()

    def append(self, *bodies: bytes, kind: int = COMMAND) -> None:
        """They are committed, and on its disk when this returns."""
        index, term = self.last
        self.last = (Index(index + len(bodies)), TERM)
        entries = tuple((TERM, kind, body) for body in bodies)
        self.driver.receive(A, Append(TERM, index, term, entries, self.last[0], 1, ()))
        wait_until(lambda: self.driver._committed == self.last[0])

    def applied(self) -> None:
        wait_until(lambda: self.driver.view.applied_index == self.last[0])


@pytest.fixture
def following(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[float], Follower]]:
    made: list[Follower] = []

    def make(seconds: float) -> Follower:
        monkeypatch.setattr(driver, "seconds_to_shift", lambda *_: seconds)
        made.append(Follower())
        return made[-1]

    yield make
    for follower in made:
        follower.stop()


def test_what_has_gathered_is_applied_together_and_before_a_stop(following: Callable[[float], Follower]) -> None:
    follower = following(3_600.0)
    for body in (b"a", b"b", b"c"):
        follower.append(body)
    assert follower.driver.query(lambda: list(follower.machine.bodies)).result(SECONDS) == []
    follower.stop()
    assert (follower.machine.bodies, follower.machine.batches) == ([b"a", b"b", b"c"], [3])


def test_its_shift_comes_without_another_word_of_the_leader(following: Callable[[float], Follower]) -> None:
    follower = following(0.2)
    for _ in range(3):
        follower.append(b"a")
        follower.applied()
    assert follower.machine.bodies == [b"a"] * 3


def test_who_is_far_behind_does_not_wait(following: Callable[[float], Follower]) -> None:
    follower = following(3_600.0)
    follower.append(*[b"a"] * driver.MAX_BATCH_ENTRIES)
    follower.applied()
    assert follower.machine.batches == [driver.MAX_BATCH_ENTRIES]


def test_who_stands_for_election_does_not_wait(following: Callable[[float], Follower]) -> None:
    follower = following(3_600.0)
    follower.append(b"a")
    follower.driver.stand()
    follower.applied()
    assert follower.machine.bodies == [b"a"]
