"""Classic bugs, injected into the real classes one at a time to show that the simulator detects them.

Each bug is a minimal text replacement in the source of one or more methods. If the text is missing because the code has
changed, injection raises an error, which does not count as a detection.
"""

from __future__ import annotations

import inspect
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

from coordination.queue.state_machine import QueueState
from p2p.raft.election.core import ElectionCore
from p2p.raft.journal.core import JournalCore
from p2p.raft.journal.log import Log
from p2p.raft.replica import Replica
from tests.simulation.dispatcher import Dispatcher
from tests.simulation.model import Model
from tests.simulation.nemesis import Nemesis
from tests.simulation.node import Node


class Mutation(NamedTuple):
    owner: type[Any]
    method: str
    right: str
    wrong: str


class Bug(NamedTuple):
    """`why` describes the consequence. `faults` and `profile` are the conditions that expose the bug soonest. A `rare`
    bug takes thousands of seeds to detect, so only its stored seed in tests/seeds is run."""

    why: str
    mutations: tuple[Mutation, ...]
    faults: tuple[str, ...] = ()
    profile: dict[str, Any] | None = None
    rare: bool = False


def _replica(method: str, right: str, wrong: str) -> Mutation:
    return Mutation(Replica, method, right, wrong)


BUGS: dict[str, Bug] = {
    "vote not persisted": Bug(
        "it votes again after a restart",
        (_replica("_persist", "HardState(self.term, self.voted_for)", "HardState(self.term, None)"),),
    ),
    "vote told before fsync": Bug(
        "a crash between the two makes it vote twice",
        (
            _replica("_on_vote", "if self._dirty:", "if False:"),
            _replica("_on_vote", "elif self.journal.write_began is not None:", "elif False:"),
        ),
    ),
    "repeated vote told before fsync": Bug(
        "the second response overtakes the write that the first one waits for",
        (_replica("_on_vote", "elif self.journal.write_began is not None:", "elif False:"),),
        ("duplicate", "reorder", "disk_slow", "transfer", "kill"),
    ),
    "term not persisted": Bug(
        "it comes back in an earlier term than it has voted in",
        (_replica("_persist", "if self._dirty else None", "if False else None"),),
    ),
    "term of an installed snapshot forgotten": Bug(
        "it comes back in an earlier term than its log",
        (_replica("__init__", "if self.journal.log.last_term > self.term:", "if False:"),),
        ("wipe", "disk_full", "disk_slow", "kill"),
        {"small": True},
        rare=True,
    ),
    "ack before fsync": Bug(
        "acknowledged entries are lost in a power failure",
        (_replica("_acknowledgement", "min(journal.verified, journal.stable_index)", "journal.verified"),),
    ),
    "priority refuses a real vote": Bug(
        "a silent node with the highest priority prevents any election",
        (
            _replica(
                "_on_vote",
                "granted = not behind and",
                "granted = not behind and self.election.priority < 2 and",
            ),
        ),
    ),
    "old term committed by count": Bug(
        "Raft's figure 8: it can be overwritten all the same",
        (Mutation(JournalCore, "commit_by", " or index < self.term_start", ""),),
    ),
    "config before the term's no-op": Bug(
        "Ongaro's bug of 2015: two leaders' majorities need not meet",
        (_replica("_on_reconfigure", "if not state.established:", "if False:"),),
        ("members", "kill", "transfer", "disk_slow"),
    ),
    "two changes of voters at once": Bug(
        "majorities of the first and the third need not meet",
        (_replica("_on_reconfigure", "if self.journal.log.config_index > self.journal.commit_index:", "if False:"),),
        ("members", "disk_slow"),
    ),
    "two voters added at once": Bug(
        "majorities of the old and the new need not meet",
        (_replica("_on_reconfigure", "if len(set(old.voters) ^ set(config.voters)) > 1:", "if False:"),),
        ("members",),
    ),
    "new voter that is not caught up": Bug(
        "it counts for the majority and holds nothing",
        (_replica("_on_reconfigure", "voter not in old.learners or p is None or ", "p is not None and "),),
        ("members",),
        {"spares": 2},
    ),
    "removed voter never told": Bug(
        "a voter that was removed while down never learns of its removal",
        (_replica("_notify_removed", "if state is None or", "if True or"),),
        ("members", "kill"),
    ),
    "config not rolled back": Bug(
        "it uses a voter set that was never committed",
        (Mutation(Log, "truncate", "while self.configs and self.configs[-1][0] >= first:", "while False:"),),
        ("members", "isolate", "split"),
    ),
    "read without a round": Bug(
        "a deposed leader serves stale reads",
        (_replica("_on_read", "if not others:", "if True:"),),
        (),
        {"exam": "stale"},
    ),
    "read confirmed by an earlier round": Bug(
        "a heartbeat sent before the read does not confirm leadership",
        (_replica("_on_read", "self.journal.commit_index, self._round)", "self.journal.commit_index, 0)"),),
        (),
        {"exam": "stale"},
    ),
    "read before the term's no-op": Bug(
        "a new leader does not know yet what the last one committed",
        (_replica("_on_read", "state is None or not state.established or", "state is None or"),),
        ("kill", "transfer"),
    ),
    "disk id ignored": Bug(
        "an emptied disk votes as the one it was",
        (Mutation(Nemesis, "_new_disk", 'return DiskId(f"{self._disks}d")', "return node.disk.id"),),
        ("wipe", "kill"),
    ),
    "every append truncates": Bug(
        "a delayed append truncates entries that were acknowledged since",
        (Mutation(JournalCore, "accept", "while known < len(new) and", "while False and"),),
        ("reorder", "duplicate"),
    ),
    "truncation not persisted": Bug(
        "the disk holds another log than the memory",
        (_replica("_persist", "self.journal.commit_index, truncate)", "self.journal.commit_index, None)"),),
        ("isolate", "split"),
    ),
    "commit beyond what is verified": Bug(
        "a follower commits entries that it has not matched with the leader's",
        (
            Mutation(
                JournalCore, "commit_upto", "min(leader_commit, self.verified)", "min(leader_commit, self.log.last)"
            ),
        ),
        ("isolate", "split"),
    ),
    "verified survives the term": Bug(
        "it acknowledges to the new leader what only the old one had",
        (_replica("_set_term", "if term > self.term:", "if False:"),),
        ("split", "one_way", "loss", "slow_link", "kill"),
        {"voters": 5, "ranks": False, "clients": 3, "think": 0.03, "delay": 0.03, "jitter": 0.06, "fsync": 0.03},
        rare=True,
    ),
    "votes asked for in step": Bug(
        "two candidates split the vote repeatedly",
        (Mutation(ElectionCore, "asked", " * (1 + 0.25 * self._draw())", ""),),
        ("members", "isolate", "split"),
        {"voters": 3, "spares": 0, "ranks": False, "exam": "", "jitter": 0.0005},
        rare=True,
    ),
    "leader counts itself too early": Bug(
        "its own disk does not have it yet",
        (
            Mutation(
                JournalCore, "commit_by", "self.stable_index if voter == self.me", "self.log.last if voter == self.me"
            ),
        ),
        ("disk_slow",),
    ),
    "append of an old term accepted": Bug(
        "a deposed leader overwrites its successor's entries",
        (_replica("_accept_leader", "if term < self.term:", "if False:"),),
        ("reorder", "duplicate", "transfer"),
        {"exam": "handover", "think": 0.03},
    ),
    "longer log wins": Bug(
        "entries of dead terms beat acknowledged ones",
        (
            _replica(
                "_on_vote",
                "(request.last_term, request.last_index) < self.journal.last",
                "request.last_index < self.journal.last_index",
            ),
            Mutation(ElectionCore, "judge", "theirs < last:", "theirs[1] < last[1]:"),
        ),
        (),
        {"exam": "suffix"},
    ),
    "two votes in a term": Bug(
        "two leaders in a term",
        (_replica("_on_vote", "self.voted_for in (None, sender) and ", ""),),
        ("loss", "transfer", "slow_link", "one_way"),
        {"ranks": False},
    ),
    "no lease for votes": Bug(
        "a node that was partitioned deposes a healthy leader",
        (
            _replica("_on_vote", "not request.transfer and request.term > self.term", "False"),
            Mutation(ElectionCore, "judge", "if self.in_lease(now):", "if False:"),
        ),
        (),
        {"voters": 3, "spares": 0, "exam": "partial"},
    ),
    "no pre-vote": Bug(
        "a node that was partitioned returns with a higher term",
        (_replica("_on_tick", "self._start_pre_vote(now)", "self._campaign(now, transfer=False)"),),
    ),
    "no check of the quorum": Bug(
        "a leader without a quorum does not step down",
        (
            _replica(
                "_check_leadership",
                "elif now - self._leader_state.quorum_contact",
                "elif False and now - self._leader_state.quorum_contact",
            ),
        ),
        (),
        {"exam": "deaf"},
    ),
    "hung disk leads on": Bug(
        "heartbeats go out and nothing is committed",
        (_replica("_check_leadership", "now - began >= self.timers.disk_stall", "False"),),
    ),
    "uncommitted entries applied": Bug(
        "they may be overwritten",
        (
            _replica(
                "_finish", "min(self.journal.commit_index, self.journal.stable_index)", "self.journal.stable_index"
            ),
        ),
    ),
    "entries applied before fsync": Bug(
        "the state is ahead of the log after a crash",
        (
            _replica(
                "_finish", "min(self.journal.commit_index, self.journal.stable_index)", "self.journal.commit_index"
            ),
        ),
        ("kill", "power", "disk_slow"),
    ),
    "voters left out of the snapshot": Bug(
        "a node that installs the snapshot uses an outdated voter set",
        (_replica("_on_installed", "snapshot.config)", "journal.log.config)"),),
        ("members", "kill", "isolate"),
        {"small": True, "snapshot_every": 8, "trailing": 0, "spares": 1},
    ),
    "keys left out of the snapshot": Bug(
        "a node that installs the snapshot executes retried requests again",
        (Mutation(Model, "copy", "self.jobs.copy(), self.keys.copy()", "self.jobs.copy(), {}"),),
        ("kill", "isolate"),
        {"snapshot_every": 15, "trailing": 0},
    ),
    "compaction past what is durable": Bug(
        "after a power cut neither the log nor the state has it",
        (
            Mutation(Node, "take_snapshot", "self.kept = self.machine.copy()", "pass"),
            Mutation(Node, "_snapshot_made", "min(at - self.world.profile.trailing, self.kept.applied_index)", "at"),
        ),
        ("power",),
        {"snapshot_every": 15},
    ),
    "regressed follower counts": Bug(
        "entries that the follower has lost count as replicated",
        (_replica("_on_append_reply", "p.regressed = True", "pass"),),
        ("restore", "restore"),
        {"voters": 5, "chaos": 12.0},
    ),
    "token from the wall clock": Bug(
        "it goes back with the clock",
        (
            Mutation(Model, "_claim", "index, command.worker, job.key)", "command.at_ms, command.worker, job.key)"),
            Mutation(
                Model,
                "_claim",
                "return (command.job, job.attempt + 1, index)",
                "return (command.job, job.attempt + 1, command.at_ms)",
            ),
        ),
        (),
        {"workers": 2},
    ),
    "apply is not deterministic": Bug(
        "the voters' states drift apart",
        (Mutation(Model, "_claim", "command.worker, job.key)", "command.worker, job.key + (id(self) >> 6) % 2)"),),
        (),
        {"workers": 2},
    ),
    "stale attempt accepted": Bug(
        "a worker whose lease expired finishes another worker's attempt",
        (
            Mutation(
                Model,
                "_finish",
                "job.attempt != command.attempt or job.worker != command.worker or job.state",
                "job.state",
            ),
        ),
        ("freeze", "isolate"),
        {"workers": 2},
    ),
    "expiry without the log": Bug(
        "the leader expires an attempt only in its own state",
        (
            Mutation(
                Dispatcher,
                "_round",
                "node.propose(Order(model.Expire(node.wall(), job, attempt)))",
                "node.machine.jobs[job] = node.machine.jobs[job]._replace(state=0)",
            ),
        ),
        ("kill", "isolate"),
        {"workers": 2, "chaos": 12.0},
    ),
    "refusal forgotten": Bug(
        "a rejected request that was delayed in TCP on its way to a partitioned leader is executed on arrival",
        (Mutation(QueueState, "_answer", 'ask, asked_ms = getattr(command, "ask", "")', 'ask, asked_ms = ""'),),
        ("isolate",),
        {
            "real_queue": True,
            "forwards": True,
            "voters": 3,
            "spares": 0,
            "clients": 3,
            "workers": 0,
            "think": 0.03,
            "bare": 0.0,
        },
    ),
    "refusal forgotten by its key": Bug(
        "the same, for a request without an id that the caller has since retried with the same key",
        (Mutation(QueueState, "_answer", "asked_ms < asked_again_ms[0]", "False"),),
        ("isolate", "freeze", "kill"),
        {
            "real_queue": True,
            "forwards": True,
            "voters": 3,
            "spares": 0,
            "clients": 5,
            "workers": 0,
            "think": 0.03,
            "reads": 0.0,
            "bare": 1.0,
        },
    ),
    "no grace from a new leader": Bug(
        "every attempt expires when the leader changes",
        (
            Mutation(
                Dispatcher,
                "_open",
                "self.leases.grant(job, attempt, worker, now)",
                "self.leases.grant(job, attempt, worker, now - 60)",
            ),
        ),
        ("kill", "transfer"),
        {"workers": 2},
    ),
}


def _mutated(owner: type[Any], method: str, mutations: list[Mutation]) -> Any:
    known = owner.__dict__[method]
    plain = known.__func__ if isinstance(known, staticmethod) else known
    source = textwrap.dedent(inspect.getsource(plain))
    for mutation in mutations:
        if mutation.right not in source:
            raise LookupError(
                f"{owner.__name__}.{method} does not contain {mutation.right!r}: update tests/simulation/bugs.py"
            )
        source = source.replace(mutation.right, mutation.wrong)
    made: dict[str, Any] = {}
    exec(compile(source, f"<{owner.__name__}.{method} with a bug>", "exec"), vars(sys.modules[owner.__module__]), made)
    return made[method]


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Inject the bug for the duration of the block. An empty name injects nothing."""
    by_method: dict[tuple[type[Any], str], list[Mutation]] = {}
    for mutation in BUGS[name].mutations if name else ():
        by_method.setdefault((mutation.owner, mutation.method), []).append(mutation)
    with ExitStack() as stack:
        for (owner, method), mutations in by_method.items():
            stack.enter_context(patch.object(owner, method, _mutated(owner, method, mutations)))
        yield
