"""One voter's election rules. No I/O: `now` is monotonic seconds, and `draw` returns a random number in [0, 1).

Only two rules here concern safety: no vote for a candidate whose log is behind, and none during a leader's lease.
`p2p.raft.replica` persists the term and the vote.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from coordination.backoff import doubled
from p2p.raft.election.impairment import IMPAIRED_PRIORITY
from p2p.raft.election.rank import Timers, order, rank
from p2p.raft.messages import PreVote
from p2p.raft.quorum import majority
from p2p.system.ids import Term, VoterId

REMEMBERED_CHANGES = 16
MOST_ROUNDS = 64  # the backoff stops growing after this many rounds
CHANGES_SECONDS = 3_600.0


class ElectionCore:
    """`contact` is when a leader was last heard, and `deadline` is when to campaign."""

    def __init__(self, me: VoterId, timers: Timers, draw: Callable[[], float], now: float) -> None:
        self.me, self.timers, self._draw = me, timers, draw
        self.priority = 0
        self.impaired = ""  # why this voter would serve badly as the leader
        self.timeout = timers.election  # E, longer than the usual one while the network is slow, never shorter
        self.contact = now  # a voter that has just started may have heard a leader a moment before
        self.heirs: tuple[VoterId, ...] = ()
        self.ballot: Ballot | None = None
        self.deadline = now
        self._rounds = 0
        self._asked_at = float("-inf")  # when the newest ballot was opened
        self._extended_at = float("-inf")
        self._yielded_at = float("-inf")  # when this candidate last waited for a voter of higher priority
        self._refused_higher: dict[VoterId, float] = {}
        self._changes: list[float] = []
        self._newest_change_term = Term(0)  # the term of the newest of them

    @property
    def announced_priority(self) -> int:
        return min(self.priority, IMPAIRED_PRIORITY) if self.impaired else self.priority

    # -- when to campaign ----------------------------------------------------------------------------------------------

    def leader_heard(
        self, now: float, heirs: Sequence[VoterId], voters: Sequence[VoterId], timeout: float = 0.0
    ) -> None:
        """Called for every message from the leader. `timeout` is the election timeout that it requests."""
        self.contact = now
        self.set_timeout(timeout)
        self.heirs = tuple(heirs)
        self._rounds = 0
        self.ballot = None
        self.restart_timer(now, voters)

    def restart_timer(self, now: float, voters: Sequence[VoterId]) -> None:
        """Sets the deadline to one election timeout from now, plus a delay for each higher-ranked voter.

        An impaired voter waits longer, which gives the others time to repeat a round.
        """
        t = self.timers
        turn = rank(self.me, self.heirs, voters)
        self.deadline = now + self.timeout + t.guard + t.jitter * self._draw() + t.rank_delay * turn
        if self.impaired:
            self.deadline += t.election

    def set_timeout(self, seconds: float) -> None:
        self.timeout = min(max(seconds, self.timers.election), self.timers.longest_election)

    def set_timers(self, timers: Timers) -> None:
        """A longer timeout applies immediately, and a shorter one when the timeout is next set."""
        before = self.timeout
        self.timers = timers
        self.set_timeout(before)
        self.deadline += self.timeout - before

    @property
    def extra_seconds(self) -> float:
        """How much longer than usual the election timeout is."""
        return self.timeout - self.timers.election

    def note_win(self, now: float) -> None:
        """The votes are a new leader's first measure of response times. With a shorter timeout it would step down."""
        self.set_timeout(max(self.timeout, self.timers.slow_factor * (now - self._asked_at)))

    def extend_after_pause(self, now: float) -> bool:
        """Extends a deadline missed during a process pause, at most once per timeout. Returns whether it did."""
        late = now - self.deadline
        if late <= self.timers.late_timer or now - self._extended_at < self.timeout:
            return False
        self._extended_at = now
        self.deadline = now + min(late, self.timeout)
        return True

    def open_ballot(self, term: Term, voters: Sequence[VoterId], now: float, *, real: bool) -> Ballot:
        """Opens a ballot. The next one opens when this one is decided, or after a time that grows with every round."""
        self.ballot = Ballot(term, voters, real=real)
        if real:
            self.asked(now)
        else:
            self._asked_at = now
            self._rounds = min(self._rounds + 1, MOST_ROUNDS)
            self.deadline = now + max(self._round_seconds() * self._draw(), self.timers.round_timeout / 2)
        return self.ballot

    def asked(self, now: float) -> None:
        """Starts a real ballot's timeout, which is randomized to resolve split votes (Raft §5.2)."""
        self._asked_at = now
        self.deadline = now + min(self._round_seconds() * (1 + 0.25 * self._draw()), self.timers.longest_backoff)

    def shorten_wait(self, now: float) -> None:
        """Cuts the backoff short after hearing from a candidate that cannot win, since the network works again."""
        t = self.timers
        earliest = max(now, self._asked_at + t.round_timeout) + t.guard + t.jitter * self._draw()
        self.deadline = min(self.deadline, earliest)

    def _round_seconds(self) -> float:
        """How long a round may take: longer each time, so that slow disks can elect a leader too."""
        t = self.timers
        least = max(t.round_timeout, self.timeout / 2)
        return float(min(least * t.backoff ** max(self._rounds - 1, 0), t.longest_backoff))

    def yield_to_higher(self, now: float) -> None:
        """Gives a higher-priority voter one `rank_delay` to campaign first."""
        if now - self._yielded_at >= 2 * self.timers.rank_delay:
            self._yielded_at = now
            self.deadline = now + self.timers.rank_delay
            self.ballot = None

    # -- granting votes ------------------------------------------------------------------------------------------------

    def in_lease(self, now: float) -> bool:
        return now - self.contact < self.timeout

    def judge(
        self, candidate: VoterId, request: PreVote, *, term: Term, last: tuple[Term, int], now: float, fit: bool
    ) -> str:
        """The reason to reject a pre-vote, or "". `last` is this voter's (term, index), `fit` whether it could lead."""
        if request.next_term <= term:
            return "term"
        if self.in_lease(now):
            return "lease"
        theirs = (request.last_term, request.last_index)
        if theirs < last:
            return "log"
        if fit and theirs <= last and self._outranks(candidate, request.priority):
            refused_at = self._refused_higher.get(candidate, float("-inf"))
            window = 2 * self.timers.rank_delay
            if now - refused_at > window:
                recent = {voter: at for voter, at in self._refused_higher.items() if now - at <= window}
                self._refused_higher = {**recent, candidate: now}
                return "higher"
        return ""

    def _outranks(self, candidate: VoterId, priority: int) -> bool:
        """The node id breaks a tie, unless the last leader has listed the candidate first because it is nearer."""
        own = self.announced_priority
        if priority == own and self.me in self.heirs and candidate in self.heirs[: self.heirs.index(self.me)]:
            return False
        return order(own, self.me) > order(priority, candidate)

    # -- how often the leader changed --------------------------------------------------------------------------

    def note_leader(self, now: float, term: Term) -> None:
        """Records a change of leader, the first time that the leader of `term` is seen."""
        if term == self._newest_change_term:
            return
        self._newest_change_term = term
        self._rounds = 0
        self._changes = [at for at in self._changes if now - at < CHANGES_SECONDS][-REMEMBERED_CHANGES:]
        self._changes.append(now)

    def preempt_after(self, now: float) -> float:
        """How long a preferred voter must be healthy before it gets leadership. Doubles with each recent change."""
        return doubled(self.timers.preempt_steady, self._recent_changes(now), self.timers.preempt_longest)

    def room_after(self, now: float) -> float:
        """How long a voter must have had room before it relieves a leader without. Doubles with each recent change."""
        return doubled(self.timers.room_steady, self._recent_changes(now), self.timers.room_longest)

    def _recent_changes(self, now: float) -> int:
        return sum(now - at < CHANGES_SECONDS for at in self._changes)

    def since_change(self, now: float) -> float:
        return now - self._changes[-1] if self._changes else float("inf")


class Ballot:
    """One round of votes for `term`. `real` is false for a pre-vote."""

    def __init__(self, term: Term, voters: Sequence[VoterId], *, real: bool) -> None:
        self.term, self.voters, self.real = term, tuple(voters), real
        self.granted: set[VoterId] = set()
        self.refused: dict[VoterId, str] = {}

    def count(self, voter: VoterId, granted: bool, reason: str = "") -> None:
        if voter not in self.voters:
            return
        if granted:
            self.granted.add(voter)
            self.refused.pop(voter, None)
        elif voter not in self.granted:
            self.refused[voter] = reason

    @property
    def won(self) -> bool:
        return len(self.granted) >= majority(len(self.voters))

    @property
    def lost(self) -> bool:
        """Whether a majority is impossible even if all remaining voters grant."""
        return len(self.voters) - len(self.refused) < majority(len(self.voters))
