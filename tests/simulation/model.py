"""A minimal job queue with the rules that consensus must preserve.

A key submits once, results are fenced by attempt, leases expire and rejections are final. It models
`coordination.queue.state_machine` and is a hundred times faster. All values are ints, so that the running hash does not
depend on PYTHONHASHSEED.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from p2p.raft.effects import COMMAND, Entry

PENDING, CLAIMED, DONE, CANCELLED = 0, 1, 2, 3
NO_WORKER = -1


class Submit(NamedTuple):
    """`job` is the id assigned by the proposing leader. A retry with the same `key` returns the first job."""

    at_ms: int
    key: int
    job: int


class Claim(NamedTuple):
    at_ms: int
    job: int
    worker: int


class Finish(NamedTuple):
    at_ms: int
    job: int
    attempt: int
    worker: int


class Expire(NamedTuple):
    at_ms: int
    job: int
    attempt: int


class Release(NamedTuple):
    """An operator returns a job to the queue.

    Here and below, `ask` is the request id under which a rejection is recorded. `asked_ms` is the time of a request
    that has a key but no id. Such a request is rejected if it was sent before a rejection of its key.
    """

    at_ms: int
    job: int
    key: int
    ask: int
    asked_ms: int = 0


class Cancel(NamedTuple):
    at_ms: int
    job: int
    key: int
    ask: int
    asked_ms: int = 0


class Retry(NamedTuple):
    """Requeue a cancelled job."""

    at_ms: int
    job: int
    key: int
    ask: int
    asked_ms: int = 0


Order = Release | Cancel | Retry
Command = Submit | Claim | Finish | Expire | Order
REFUSED = (0,)
BY_KEY = 1 << 40  # rejections by key are stored under -BY_KEY - key
ORDERS = {"release": Release, "cancel": Cancel, "retry": Retry}
LEASE_SECONDS = 2.0


class Job(NamedTuple):
    """`token` is the index of the entry that started the attempt."""

    state: int
    attempt: int
    token: int
    worker: int
    key: int


class Leases:
    """A small model of `coordination.leader.term.leases`: each job's attempt and last renewal, by the leader's
    clock."""

    def __init__(self) -> None:
        self._held: dict[int, tuple[int, float]] = {}

    def grant(self, job: int, attempt: int, worker: int, now: float) -> None:
        self._held[job] = (attempt, now)

    def drop(self, job: int) -> None:
        self._held.pop(job, None)

    def renew(self, worker: int, held: list[tuple[int, int]], now: float) -> list[int]:
        """Renew the leases and return the jobs for which the worker holds a stale attempt."""
        stale = []
        for job, attempt in held:
            known = self._held.get(job)
            if known is None or known[0] != attempt:
                stale.append(job)
            else:
                self._held[job] = (attempt, now)
        return stale

    def lapsed(self, now: float) -> list[tuple[int, int]]:
        return [(job, attempt) for job, (attempt, at) in self._held.items() if now - at >= LEASE_SECONDS]


class Model:
    """`apply(entry)` returns a tuple of ints. (0,) means that the command was rejected and nothing changed."""

    def __init__(self) -> None:
        self.applied_index = 0
        self.now_ms = 0
        self.digest = 0
        self.jobs: dict[int, Job] = {}
        self.keys: dict[int, tuple[int, ...]] = {}

    def copy(self) -> Model:
        twin = Model.__new__(Model)
        twin.applied_index, twin.now_ms, twin.digest = self.applied_index, self.now_ms, self.digest
        twin.jobs, twin.keys = self.jobs.copy(), self.keys.copy()
        return twin

    def apply(self, entry: Entry) -> tuple[int, ...]:
        index = entry.index
        assert index == self.applied_index + 1, f"entry {index} applied after {self.applied_index}"
        self.applied_index = index
        result: tuple[int, ...] = ()
        touched: tuple[int, ...] = ()
        if entry.body and entry.kind == COMMAND:  # other entries are internal to the journal
            command = decode(entry.body)
            self.now_ms = max(self.now_ms, command.at_ms)
            result = self._handle(index, command)
            touched = self.jobs.get(command[1], ()) if not isinstance(command, Submit) else ()
        self.digest = hash((self.digest, index, self.now_ms, result, touched, len(self.jobs), len(self.keys)))
        return result

    def _handle(self, index: int, command: Command) -> tuple[int, ...]:
        if isinstance(command, Submit):
            return self._submit(command)
        job = self.jobs.get(command.job)
        if job is None:
            return REFUSED
        if isinstance(command, Claim):
            return self._claim(index, job, command)
        if isinstance(command, Finish):
            return self._finish(job, command)
        if isinstance(command, Expire):
            return self._expire(job, command)
        return self._order(job, command)

    def _submit(self, command: Submit) -> tuple[int, ...]:
        known = self.keys.get(command.key)
        if known is None:
            self.jobs[command.job] = Job(PENDING, 0, 0, NO_WORKER, command.key)
            known = self.keys[command.key] = (command.job,)
        return known

    def _claim(self, index: int, job: Job, command: Claim) -> tuple[int, ...]:
        if job.state != PENDING:
            return REFUSED
        self.jobs[command.job] = Job(CLAIMED, job.attempt + 1, index, command.worker, job.key)
        return (command.job, job.attempt + 1, index)

    def _finish(self, job: Job, command: Finish) -> tuple[int, ...]:
        if job.attempt != command.attempt or job.worker != command.worker or job.state == PENDING:
            return REFUSED
        if job.state == CLAIMED:
            self.jobs[command.job] = job._replace(state=DONE)
        return (1,)  # also for a repeated report, whose first response may have been lost

    def _expire(self, job: Job, command: Expire) -> tuple[int, ...]:
        if job.state != CLAIMED or job.attempt != command.attempt:
            return REFUSED
        self.jobs[command.job] = job._replace(state=PENDING, worker=NO_WORKER)
        return (1,)

    def _order(self, job: Job, command: Order) -> tuple[int, ...]:
        """Executed commands are recorded by key. Rejections are recorded under negative numbers, either by request id
        or by key and time."""
        if command.ask and -command.ask in self.keys:
            return REFUSED
        if command.asked_ms and command.asked_ms < self.keys.get(-BY_KEY - command.key, (0,))[0]:
            return REFUSED
        known = self.keys.get(command.key)
        if known is not None:
            return known
        states, state = _MOVES[type(command)]
        if job.state in states:
            self.jobs[command.job] = job._replace(state=state, worker=NO_WORKER)
            self.keys[command.key] = (1,)
            return (1,)
        if command.ask:
            self.keys[-command.ask] = REFUSED
        if command.asked_ms:
            self.keys[-BY_KEY - command.key] = (command.asked_ms,)
        return REFUSED

    @staticmethod
    def decode(body: bytes) -> Command:
        return decode(body)

    @staticmethod
    def body(command: Command) -> bytes:
        """Encode a command for the journal."""
        return encode(command)

    # -- queries for the dispatcher ------------------------------------------------------------------------------------

    def pending(self) -> list[int]:
        return [job for job, row in self.jobs.items() if row.state == PENDING]

    def claimed(self) -> list[tuple[int, int, int]]:
        """(job, attempt, worker) of every attempt in progress."""
        return [(job, row.attempt, row.worker) for job, row in self.jobs.items() if row.state == CLAIMED]

    @staticmethod
    def leases() -> Leases:
        return Leases()

    def content(self) -> int:
        """Return a hash of the whole state."""
        return hash((self.now_ms, tuple(self.jobs.items()), tuple(self.keys.items())))

    def jobs_by_key(self) -> dict[int, list[int]]:
        found: dict[int, list[int]] = {}
        for job, row in self.jobs.items():
            found.setdefault(row.key, []).append(job)
        return found


def encode(command: Command) -> bytes:
    """`Submit(1, 2, 3)` is ``0 1 2 3``."""
    return b" ".join((b"%d" % _NUMBER[type(command)], *(b"%d" % value for value in command)))


@lru_cache(maxsize=4_096)
def decode(body: bytes) -> Command:
    number, *values = map(int, body.split())
    return _KINDS[number](*values)


_KINDS: tuple[type[Any], ...] = (Submit, Claim, Finish, Expire, Release, Cancel, Retry)
_NUMBER = {kind: number for number, kind in enumerate(_KINDS)}
_MOVES: dict[type[Any], tuple[tuple[int, ...], int]] = {
    Release: ((CLAIMED,), PENDING),
    Cancel: ((PENDING, CLAIMED), CANCELLED),
    Retry: ((CANCELLED,), PENDING),
}
