"""Minimal reproductions of bugs that the simulator found in the cores. The original seeds are in tests/seeds."""

from __future__ import annotations

from typing import Any

from p2p.raft.effects import Config, HardState, Persist, Send, SnapshotMeta
from p2p.raft.journal.log import LogStart
from p2p.raft.messages import Append, AppendReply, PreVoteReply, VoteReply
from p2p.raft.replica import CANDIDATE, FOLLOWER, Installed, Persisted, Received, Replica, Tick
from p2p.system.ids import Index, Term, VoterId

A, B, C, D, E = FIVE = tuple(VoterId(f"n{n}@d") for n in range(1, 6))


def replica(start: LogStart | None = None, state: HardState | None = None, applied: int = 0) -> Replica:
    start = start or LogStart(base_config=Config(FIVE))
    blank = HardState(Term(0), None)
    return Replica(A, state or blank, start, applied=Index(applied), now=1_000.0, draw=lambda: 0.5)


def go(voter: Replica, event: Any, now: float) -> list[Any]:
    """Return the effects of an event on a voter whose writes complete immediately."""
    effects = voter.step(event, now)
    for effect in list(effects):
        if isinstance(effect, Persist):
            effects += go(voter, Persisted(effect.seq), now)
    voter.check_invariants()
    return effects


def stand(voter: Replica, now: float = 0.0) -> float:
    """Tick until the voter requests votes or pre-votes, and return that time."""
    for _ in range(3):
        now = max(now, voter.next_deadline() or 0.0) + 0.001
        if any(isinstance(effect, Send) for effect in go(voter, Tick(), now)):
            return now
    raise AssertionError("the voter does not campaign")


def append(term: int, prev: int, prev_term: int, bodies: list[bytes], commit: int, round: int) -> Append:
    entries = tuple((Term(term), 0, body) for body in bodies)
    return Append(Term(term), Index(prev), Term(prev_term), entries, Index(commit), round, (), 0)


def test_failed_candidate_does_not_acknowledge_old_entries_to_the_next_leader() -> None:
    subject = replica()
    go(subject, Received(B, append(1, 0, 0, [b"", b"x", b"y"], 0, 1)), 1_000.1)
    now = stand(subject)
    for voter in (C, D):
        go(subject, Received(voter, PreVoteReply(Term(1), Term(2), True, "")), now)
    assert (subject.role, subject.term) == (CANDIDATE, 2)
    now = stand(subject, now)
    assert (subject.role, subject.term) == (FOLLOWER, 2)
    # C leads term 2 and lacks y. Its heartbeat commits an entry of its own at the index of x.
    effects = go(subject, Received(C, append(2, 0, 0, [], 2, 2)), now)
    told = [effect.message for effect in effects if isinstance(effect, Send)]
    assert [(reply.ok, reply.match) for reply in told if isinstance(reply, AppendReply)] == [(True, 0)]
    assert subject.journal.commit_index == 0


def test_voter_is_never_in_an_earlier_term_than_its_log() -> None:
    """The state and the log were replaced by a snapshot of term 3; the term itself was not written before the crash."""
    start = LogStart(base=Index(80), base_term=Term(3), base_config=Config(FIVE), last=Index(80))
    voter = replica(start, HardState(Term(1), B), applied=80)
    assert (voter.term, voter.voted_for) == (3, None)


def test_unsolicited_snapshot_acknowledgement_is_not_counted_as_a_slow_reply() -> None:
    subject = replica()
    now = stand(subject)
    for voter in (B, C):
        go(subject, Received(voter, PreVoteReply(Term(0), Term(1), True, "")), now)
    for voter in (B, C):
        go(subject, Received(voter, VoteReply(Term(1), True, "")), now)
    assert subject.role == "leader"
    told = AppendReply(Term(1), True, Index(0), Term(0), Index(0), Index(0), 0, 0, True)
    go(subject, Received(B, told), now)
    assert not subject.progress[B].answers


def test_follower_acknowledges_an_installed_snapshot() -> None:
    voter = replica()
    go(voter, Received(B, append(1, 0, 0, [b""], 0, 1)), 1_000.1)
    meta = SnapshotMeta(Index(9), Term(1), Config(FIVE), b"", "s", 1, "")
    effects = go(voter, Installed(B, meta), 1_000.2)
    assert [effect.message.match for effect in effects if isinstance(effect, Send)] == [9]


def test_two_voters_wait_for_different_times_after_a_failed_round() -> None:
    """Otherwise candidates that split the vote once would split it forever."""
    deadlines = set()
    for draw in (0.0, 0.5, 0.9):
        voter = Replica(
            A,
            HardState(Term(0), None),
            LogStart(base_config=Config(FIVE)),
            applied=Index(0),
            now=0.0,
            draw=lambda draw=draw: draw,
        )
        voter.election.asked(10.0)
        deadlines.add(voter.election.deadline)
    assert len(deadlines) == 3
