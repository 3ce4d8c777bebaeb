"""Counting one round of votes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.raft.election.core import Ballot
from p2p.system.ids import Term, VoterId

VOTERS = tuple(VoterId(name) for name in ("a@1", "b@1", "c@1", "d@1", "e@1"))
A, B, C, D, E = VOTERS


def ballot(voters: int = 3) -> Ballot:
    return Ballot(Term(1), VOTERS[:voters], real=True)


@pytest.mark.parametrize(("voters", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_a_majority_wins(voters: int, needed: int) -> None:
    count = ballot(voters)
    for given_so_far, voter in enumerate(count.voters):
        assert count.won == (given_so_far >= needed)
        count.count(voter, True)
    assert count.won


def test_duplicate_vote_counts_once() -> None:
    count = ballot()
    count.count(A, True)
    count.count(A, True)
    assert not count.won


def test_vote_of_a_non_voter_does_not_count() -> None:
    """The same node with another disk is a different voter."""
    count = ballot()
    count.count(A, True)
    count.count(VoterId("b@2"), True)
    count.count(VoterId("d@1"), True)
    assert not count.won


def test_late_rejection_does_not_revoke_a_vote() -> None:
    count = ballot()
    count.count(A, True)
    count.count(A, False, "voted")
    count.count(B, True)
    assert count.won
    assert not count.refused


def test_voter_can_grant_after_rejecting() -> None:
    """Pre-votes are requested repeatedly."""
    count = ballot()
    count.count(A, True)
    count.count(B, False, "higher")
    count.count(B, True)
    assert count.won


@given(st.lists(st.tuples(st.sampled_from(VOTERS), st.booleans()), max_size=20), st.integers(1, 5))
def test_a_ballot_is_never_won_and_lost(told: list[tuple[VoterId, bool]], voters: int) -> None:
    count = ballot(voters)
    for voter, granted in told:
        count.count(voter, granted, "no")
        assert not (count.won and count.lost)
        assert count.granted <= set(count.voters)
        assert not count.granted & count.refused.keys()
        silent = voters - len(count.refused) - len(count.granted)
        assert count.lost == (len(count.granted) + silent <= voters // 2)
