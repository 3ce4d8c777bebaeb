"""One voter's election rules: when to stand, whom to grant, and how often leaders change. No I/O: `now` is seconds of a
monotonic clock that runs through suspend, `draw` returns a uniform random number in [0, 1).

Everything here is about *liveness*, except two rules: a vote is refused to a candidate whose log is behind, and to any
candidate within a leader's lease. `p2p.raft.replica` keeps the term and the vote, which must survive a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from p2p.ids import Term, VoterId
from p2p.raft.election.rank import Timers, order, rank
from p2p.raft.messages import PreVote
from p2p.raft.quorum import majority

REMEMBERED_CHANGES = 16
MOST_ROUNDS = 64  # beyond it the pause between two rounds grows no more
CHANGES_SECONDS = 3_600.0


class ElectionCore:
    """One voter's view of the election. `contact` is when a leader was last heard, `deadline` when to stand."""

    def __init__(self, me: VoterId, timers: Timers, draw: Callable[[], float], now: float) -> None:
        self.me, self.timers, self._draw = me, timers, draw
        self.priority = 0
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

    # -- when to stand -----------------------------------------------------------------------------------------

    def leader_heard(
        self, now: float, heirs: Sequence[VoterId], voters: Sequence[VoterId], timeout: float = 0.0
    ) -> None:
        """Called for every message of the leader, which asks for this election timeout."""
        self.contact = now
        self.set_timeout(timeout)
        self.heirs = tuple(heirs)
        self._rounds = 0
        self.ballot = None
        self.restart_timer(now, voters)

    def restart_timer(self, now: float, voters: Sequence[VoterId]) -> None:
        """Sets the deadline: a whole election timeout from now, and a delay for each voter that should stand first."""
        t = self.timers
        turn = rank(self.me, self.heirs, voters)
        self.deadline = now + self.timeout + t.guard + t.jitter * self._draw() + t.rank_delay * turn

    def set_timeout(self, seconds: float) -> None:
        """Sets the election timeout, within its bounds: grows for a slow network, and is never below the usual one."""
        self.timeout = min(max(seconds, self.timers.election), self.timers.longest_election)

    def extend_after_pause(self, now: float) -> bool:
        """Moves a deadline that passed while this process did not run, and returns whether it did: the leader's
        messages may still be unread. At most once per election timeout."""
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
        """Starts the time limit of a real ballot: its votes are requested only now. The limit is random, because two
        candidates that have split the votes must not ask again at the same moment (Raft §5.2)."""
        self._asked_at = now
        self.deadline = now + min(self._round_seconds() * (1 + 0.25 * self._draw()), self.timers.longest_backoff)

    def shorten_wait(self, now: float) -> None:
        """Called when a candidate's log is behind this voter's, so that it cannot win. Its message shows that others
        can be reached again, so a wait that grew over unanswered rounds is cut short."""
        t = self.timers
        earliest = max(now, self._asked_at + t.round_timeout) + t.guard + t.jitter * self._draw()
        self.deadline = min(self.deadline, earliest)

    def _round_seconds(self) -> float:
        """How long a round may take: longer each time, so that slow disks can elect a leader too."""
        t = self.timers
        least = max(t.round_timeout, self.timeout / 2)
        return float(min(least * t.backoff ** max(self._rounds - 1, 0), t.longest_backoff))

    def yield_to_higher(self, now: float) -> None:
        """Called when a voter of higher priority refuses: gives it one `rank_delay`, then stands regardless."""
        if now - self._yielded_at >= 2 * self.timers.rank_delay:
            self._yielded_at = now
            self.deadline = now + self.timers.rank_delay
            self.ballot = None

    # -- whom to grant -----------------------------------------------------------------------------------------

    def in_lease(self, now: float) -> bool:
        """Whether a leader was heard less than an election timeout ago. Then nobody may disturb it."""
        return now - self.contact < self.timeout

    def judge(
        self, candidate: VoterId, request: PreVote, *, term: Term, last: tuple[Term, int], now: float, fit: bool
    ) -> str:
        """Why a pre-vote is refused; empty if it is granted. `last` is this voter's (last term, last index); `fit`
        whether it could stand itself."""
        if request.next_term <= term:
            return "term"
        if self.in_lease(now):
            return "lease"
        theirs = (request.last_term, request.last_index)
        if theirs < last:
            return "log"
        if fit and theirs <= last and order(self.priority, self.me) > order(request.priority, candidate):
            refused_at = self._refused_higher.get(candidate, float("-inf"))
            window = 2 * self.timers.rank_delay
            if now - refused_at > window:
                recent = {voter: at for voter, at in self._refused_higher.items() if now - at <= window}
                self._refused_higher = {**recent, candidate: now}
                return "higher"
        return ""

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
        """For how long a voter of higher priority must have been well before the leader hands over to it. Doubles with
        every change of leader within the hour, so that a flapping voter is made the leader ever more rarely."""
        recent = sum(now - at < CHANGES_SECONDS for at in self._changes)
        return float(min(self.timers.preempt_steady * 2 ** max(recent - 1, 0), self.timers.preempt_longest))

    def since_change(self, now: float) -> float:
        return now - self._changes[-1] if self._changes else float("inf")


class Ballot:
    """One round of votes for a candidate of `term`; `real` is false for a pre-vote. Only the voters that were asked
    count, each once."""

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
        """Whether no majority is possible, even if all that have not answered granted."""
        return len(self.voters) - len(self.refused) < majority(len(self.voters))
