"""One voter's election logic: when to campaign, which candidates to grant, and tracking leader changes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.raft.election.core import CHANGES_SECONDS, MOST_ROUNDS, REMEMBERED_CHANGES, ElectionCore
from p2p.raft.election.rank import Timers
from p2p.raft.messages import PreVote
from p2p.system.ids import Index, Term, VoterId

A, B, C = (VoterId(name) for name in ("a@1", "b@1", "c@1"))
VOTERS = (A, B, C)
T = Timers()
E = T.election


def core(me: VoterId = B, *, draw: float = 0.0, now: float = 0.0) -> ElectionCore:
    return ElectionCore(me, T, lambda: draw, now)


def ask(*, next_term: int = 5, last: tuple[int, int] = (3, 10), priority: int = 0) -> PreVote:
    """`last` is the candidate's (last term, last index)."""
    return PreVote(Term(next_term - 1), Term(next_term), Index(last[1]), Term(last[0]), priority)


def judged(voter: ElectionCore, message: PreVote, asker: VoterId = A, *, now: float = 10.0, fit: bool = True) -> str:
    return voter.judge(asker, message, term=Term(4), last=(Term(3), Index(10)), now=now, fit=fit)


# -- when to campaign --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("me", "turn"), [(C, 0), (B, 1), (A, 2)])
def test_deadline_is_the_lease_plus_the_guard_plus_the_rank_delay(me: VoterId, turn: int) -> None:
    voter = core(me)
    voter.restart_timer(7.0, VOTERS)
    assert voter.deadline == pytest.approx(7.0 + E + T.guard + turn * T.rank_delay)


def test_jitter_is_less_than_the_rank_delay() -> None:
    first, second = core(C, draw=0.999), core(B, draw=0.0)
    first.restart_timer(0.0, VOTERS)
    second.restart_timer(0.0, VOTERS)
    assert 0.63 < first.deadline < second.deadline


def test_voter_does_not_campaign_while_other_leases_may_be_valid() -> None:
    """Other voters may have received the last heartbeat slightly later. The guard interval covers this."""
    voter = core(C)
    voter.leader_heard(3.0, (), VOTERS)
    assert not voter.in_lease(voter.deadline)
    assert voter.deadline - E >= 3.0 + T.guard


def test_heartbeat_closes_the_ballot_and_sets_the_successors() -> None:
    voter = core(A)
    voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    voter.leader_heard(1.0, (A, C), VOTERS)
    assert voter.ballot is None
    assert voter.deadline == pytest.approx(1.0 + E + T.guard)
    assert voter.in_lease(1.0 + E - 0.001)
    assert not voter.in_lease(1.0 + E)


def test_freshly_started_voter_assumes_a_lease() -> None:
    assert core(now=5.0).in_lease(5.5)


@pytest.mark.parametrize(
    ("asked", "gets"),
    [(0.0, E), (0.2, E), (2.0, 2.0), (99.0, T.longest_election)],
    ids=["none", "less", "more", "most"],
)
def test_leader_can_raise_the_timeout_within_bounds(asked: float, gets: float) -> None:
    """The timeout adapts only upwards. The lease, the deadline and the pause extension follow it."""
    voter = core(C)
    voter.leader_heard(10.0, (), VOTERS, asked)
    assert voter.timeout == gets
    assert voter.deadline == pytest.approx(10.0 + gets + T.guard)
    assert voter.in_lease(10.0 + gets - 0.001)
    assert not voter.in_lease(10.0 + gets + 0.001)
    assert voter.extend_after_pause(voter.deadline + 30)
    assert voter.deadline == pytest.approx(10.0 + gets + T.guard + 30 + gets)


def test_longer_timeout_lengthens_the_round() -> None:
    voter = core(C, draw=1.0)
    voter.set_timeout(2.0)
    voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    assert voter.deadline == 1.0


# -- extending the deadline after a pause ------------------------------------------------------------------------------


def test_slightly_late_timer_is_not_extended() -> None:
    voter = core()
    voter.deadline = 10.0
    assert not voter.extend_after_pause(10.0 + T.late_timer - 0.001)


@pytest.mark.parametrize(("late", "pushed"), [(0.06, 0.06), (0.3, 0.3), (30.0, E)])
def test_late_timer_is_extended_by_its_delay_up_to_the_election_timeout(late: float, pushed: float) -> None:
    voter = core()
    voter.deadline = 10.0
    assert voter.extend_after_pause(10.0 + late)
    assert voter.deadline == pytest.approx(10.0 + late + pushed)


def test_at_most_one_extension_per_election_timeout() -> None:
    voter = core()
    voter.deadline = 10.0
    assert voter.extend_after_pause(10.2)
    assert not voter.extend_after_pause(10.2 + E - 0.001)
    assert voter.extend_after_pause(10.2 + E + 0.001)


# -- rounds ------------------------------------------------------------------------------------------------------------


def test_the_first_round_is_short_and_later_ones_grow() -> None:
    voter = core(draw=1.0)
    waits = []
    for _ in range(8):
        voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
        waits.append(voter.deadline)
    assert waits[:3] == [pytest.approx(0.3), pytest.approx(0.45), pytest.approx(0.675)]
    assert waits[-1] == T.longest_backoff


def test_a_round_is_never_shorter_than_half_its_time() -> None:
    voter = core(draw=0.0)
    voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    assert voter.deadline == T.round_timeout / 2


def test_real_ballot_is_timed_from_the_vote_request() -> None:
    voter = core()
    voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    voter.open_ballot(Term(1), VOTERS, 0.1, real=True)
    first_round = voter.deadline - 0.1
    assert T.round_timeout * 0.75 <= first_round <= T.round_timeout * 1.5
    voter.asked(0.5)
    assert voter.deadline == pytest.approx(0.5 + first_round)
    for _ in range(2):
        voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    voter.asked(1.0)
    assert voter.deadline == pytest.approx(1.0 + first_round * T.backoff**2)


def test_candidates_retry_at_different_times_after_a_split_vote() -> None:
    """Raft §5.2."""
    ends = []
    for draw in (0.0, 0.999):
        voter = core(draw=draw)
        voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
        voter.asked(1.0)
        ends.append(voter.deadline)
    assert ends[1] - ends[0] >= T.jitter


def test_rejecting_an_older_log_shortens_the_wait() -> None:
    """The candidate cannot win, but its request shows that peers are reachable again, so the backoff is cut short."""
    voter = core(draw=1.0)
    for _ in range(9):
        voter.open_ballot(Term(1), VOTERS, 5.0, real=False)
    assert voter.deadline == 5.0 + T.longest_backoff
    voter.shorten_wait(6.0)
    assert voter.deadline == pytest.approx(6.0 + T.guard + T.jitter)


def test_new_round_is_not_cut_short() -> None:
    voter = core(draw=1.0)
    for _ in range(9):
        voter.open_ballot(Term(1), VOTERS, 5.0, real=False)
    voter.shorten_wait(5.0)
    assert voter.deadline == pytest.approx(5.0 + T.round_timeout + T.guard + T.jitter)


def test_shorten_wait_never_delays_the_deadline() -> None:
    voter = core(draw=1.0)
    voter.deadline = 6.01
    voter.shorten_wait(6.0)
    assert voter.deadline == 6.01


def test_backoff_stays_capped_after_many_rounds() -> None:
    voter = core(draw=1.0)
    for _ in range(MOST_ROUNDS * 50):
        voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    assert voter.deadline == T.longest_backoff


@pytest.mark.parametrize("end", ["heard", "changed"])
def test_new_leader_resets_the_backoff(end: str) -> None:
    voter = core(draw=1.0)
    for _ in range(5):
        voter.open_ballot(Term(1), VOTERS, 0.0, real=False)
    if end == "heard":
        voter.leader_heard(0.0, (), VOTERS)
    else:
        voter.note_leader(0.0, Term(1))
    voter.open_ballot(Term(2), VOTERS, 0.0, real=False)
    assert voter.deadline == pytest.approx(T.round_timeout)


def test_voter_yields_to_a_higher_rank_only_once() -> None:
    voter = core()
    voter.open_ballot(Term(1), VOTERS, 5.0, real=False)
    voter.yield_to_higher(5.0)
    assert voter.deadline == pytest.approx(5.0 + T.rank_delay)
    assert voter.ballot is None
    voter.open_ballot(Term(1), VOTERS, 5.15, real=False)
    before = voter.deadline
    voter.yield_to_higher(5.2)
    assert (voter.deadline, voter.ballot is None) == (before, False)


# -- granting pre-votes ------------------------------------------------------------------------------------------------

JUDGED = {
    "granted": (ask(), ""),
    "for a term that is past": (ask(next_term=4), "term"),
    "with an older last term": (ask(last=(2, 99)), "log"),
    "with a shorter log": (ask(last=(3, 9)), "log"),
    "with a later last term": (ask(last=(4, 1)), ""),
    "with a longer log": (ask(last=(3, 11)), ""),
}


@pytest.mark.parametrize(("message", "why"), JUDGED.values(), ids=JUDGED)
def test_a_pre_vote_is_judged_by_term_then_log(message: PreVote, why: str) -> None:
    """Raft §5.4.1. The candidate, c, outranks this voter, b."""
    assert judged(core(), message, C) == why


def test_pre_vote_is_rejected_during_a_lease() -> None:
    voter = core()
    voter.leader_heard(10.0, (), VOTERS)
    assert judged(voter, ask(last=(9, 9)), C, now=10.0 + E - 0.001) == "lease"
    assert judged(voter, ask(last=(9, 9)), C, now=10.0 + E + 0.001) == ""


def test_stale_term_is_reported_even_during_a_lease() -> None:
    """Otherwise a node with an old term would never learn the current one."""
    voter = core()
    voter.leader_heard(10.0, (), VOTERS)
    assert judged(voter, ask(next_term=4), C, now=10.0) == "term"


def test_higher_voter_rejects_a_lower_candidate_only_once() -> None:
    """The bully algorithm's rejection delays the candidate only until its second attempt."""
    voter = core()
    assert judged(voter, ask(), A, now=10.0) == "higher"
    assert judged(voter, ask(), A, now=10.15) == ""
    assert judged(voter, ask(), A, now=10.29) == ""
    assert judged(voter, ask(), A, now=10.31) == "higher"


def test_higher_rejections_are_tracked_per_candidate() -> None:
    voter = core(C)
    assert judged(voter, ask(), A, now=10.0) == "higher"
    assert judged(voter, ask(), B, now=10.0) == "higher"


HIGHER = {
    "a lower priority, though the node id is higher": (C, ask(priority=-1), True, "higher"),
    "a higher priority, though the node id is lower": (A, ask(priority=1), True, ""),
    "this voter could not stand": (A, ask(), False, ""),
    "this voter's log is shorter": (A, ask(last=(3, 11)), True, ""),
    "this voter's last term is older": (A, ask(last=(4, 1)), True, ""),
    "the asker's log is shorter": (A, ask(last=(3, 9)), True, "log"),
}


@pytest.mark.parametrize(("asker", "message", "fit", "why"), HIGHER.values(), ids=HIGHER)
def test_log_takes_precedence_over_priority(asker: VoterId, message: PreVote, fit: bool, why: str) -> None:
    assert judged(core(), message, asker, fit=fit) == why


def test_old_higher_rejections_are_forgotten() -> None:
    voter = core(VoterId("z@1"))
    for candidate in range(1_000):
        assert judged(voter, ask(), VoterId(f"{candidate}@1"), now=10.0 + candidate) == "higher"
    assert len(voter._refused_higher) <= 2


@given(st.integers(0, 9), st.tuples(st.integers(0, 9), st.integers(0, 20)), st.integers(-3, 3), st.sampled_from(VOTERS))
def test_priority_never_overrides_the_up_to_date_rule(
    next_term: int, last: tuple[int, int], priority: int, asker: VoterId
) -> None:
    why = judged(core(), ask(next_term=next_term, last=last, priority=priority), asker)
    if last < (3, 10):
        assert why in ("log", "term")
    if why == "higher":
        assert last == (3, 10)


# -- leader changes ----------------------------------------------------------------------------------------------------


def test_the_hold_down_doubles_with_each_change_and_is_capped() -> None:
    voter = core()
    holds = []
    for term in range(1, 8):
        voter.note_leader(float(term), Term(term))
        holds.append(voter.preempt_after(float(term)))
    assert holds == [30, 60, 120, 240, 480, 600, 600]


def test_leader_changes_are_forgotten_after_an_hour() -> None:
    voter = core()
    voter.note_leader(0.0, Term(1))
    voter.note_leader(1_800.0, Term(2))
    assert voter.preempt_after(1_800.0) == 60
    assert voter.preempt_after(CHANGES_SECONDS) == 30
    assert voter.preempt_after(10 * CHANGES_SECONDS) == 30


def test_the_same_term_seen_again_is_no_change() -> None:
    voter = core()
    voter.note_leader(0.0, Term(3))
    voter.note_leader(5.0, Term(3))
    assert voter.preempt_after(5.0) == 30
    assert voter.since_change(5.0) == 5.0


def test_time_since_change_is_infinite_without_a_change() -> None:
    assert core().since_change(0.0) == float("inf")


def test_history_of_leader_changes_is_bounded() -> None:
    voter = core()
    for term in range(1, 1_000):
        voter.note_leader(term / 1000, Term(term))
    assert len(voter._changes) <= REMEMBERED_CHANGES + 1
    assert voter.preempt_after(1.0) == 600
