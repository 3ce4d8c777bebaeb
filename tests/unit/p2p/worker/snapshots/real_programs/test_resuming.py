"""A program that survives ``kill -9`` survives the loss of its machine with a bounded loss, whatever the guesses.

A seed fixes the program and its interruptions, but not the scheduling of its processes. A failure may therefore need
several runs to appear again. ``P2P_CAMPAIGN=N`` sets the campaign's number of seeds.
"""

from __future__ import annotations

import os
from functools import partial
from random import Random

import pytest

from coordination.queue import commands as c
from p2p.filestore.storing.store import Store
from p2p.snapshots import pausing, timing
from p2p.snapshots.doubts import judge
from p2p.transfer.durable import delete
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.queue.test_files_of_jobs import FileQueue
from tests.unit.p2p.worker.snapshots.real_programs import guesses, habits, launchers
from tests.unit.p2p.worker.snapshots.real_programs.player import Player
from tests.unit.p2p.worker.snapshots.real_programs.program import Program
from tests.unit.p2p.worker.snapshots.real_programs.restored import check_holes, restored
from tests.unit.p2p.worker.snapshots.real_programs.watched import WatchedAttempt

pytestmark = pytest.mark.system

# Few and cheap seeds that have all `habits`. A change to the draws needs new ones.
CI_SEEDS = (283, 738, 1256, 2261, 2324, 2402, 2467, 3095, 3664, 3772, 3776, 3823, 3973)
CAMPAIGN_SEEDS = int(os.environ.get("P2P_CAMPAIGN", "150"))
# Each with the cause that the queue records.
INTERRUPTIONS = {
    WatchedAttempt.cut_power: "lease_lost",
    WatchedAttempt.kill: "exit",
    WatchedAttempt.stop: "runner_stopped",
}


def cases():
    for seed in sorted({*CI_SEEDS, *range(CAMPAIGN_SEEDS)}):
        doubts = (guesses.real_doubts, guesses.random_doubts, guesses.constant_doubts)[seed % 3]
        yield pytest.param(seed, doubts, marks=[] if seed in CI_SEEDS else [pytest.mark.campaign("properties")])


class QueuedJob(FileQueue):
    """The real queue, which chooses the snapshot that an attempt restores."""

    def __init__(self, path):
        super().__init__(path)
        self.apply(c.Submit(self.now, (new_job("a", max_attempts=9, backoff_ms=0),), "", ""))

    def claim_snapshot(self):
        (claimed,) = self.apply(c.Claim(self.now, "w1", (c.Pick(self.record("a")["number"], None),)))
        return claimed.snapshots[0].members[0] if claimed.snapshots else None

    def report(self, attempt, cause):
        """Leaves out the snapshots with flaws, from which a program need not be able to resume."""
        started_ms = self.now
        for taken in attempt.proven:
            self.now = started_ms + round(taken.at * 1000)
            item = c.JobSnapshot("a", attempt.number, self.now, (taken.snapshot.packed(),))
            self.apply(c.KeepSnapshots(self.now, (item,), by_attempt=True, ranks=True))
        self.now = started_ms + round(attempt.now * 1000)
        done = c.AttemptDone("a", attempt.number, "w1", False, None, None, 1, True, self.now, cause)
        self.apply(c.Finish(self.now, (done,), inherits=True, late_outputs=True))


def check_snapshots(attempt, restore):
    """Every snapshot without flaws is a logged state, and a recent one. Returns the last operation in each, by its
    root."""
    if attempt.source:
        attempt.source.check_editions(attempt.history)
    operations = {}
    for taken in attempt.taken:
        snapshot = taken.snapshot
        print(f"attempt {attempt.number} at {taken.at:.2f} s: {snapshot.ending=}, {snapshot.doubt=}")
        if (found := restore(snapshot)) is None:
            continue
        operation = attempt.history.number_of(found.state, found.times)
        assert operation >= attempt.completed_at(taken.at - attempt.longest_wait_seconds), "the state is too old"
        operations[snapshot.whole.root] = operation
    return operations


def replace_guesses(monkeypatch, seed, doubts):
    """Returns whether the node's own choice of the processes to pause still applies."""
    monkeypatch.setattr(judge, "doubt_about", doubts(Random(f"doubts {seed}")))
    if seed % 6:
        guesses.randomize_classifiers(monkeypatch, Random(f"classifiers {seed}"))
        guesses.randomize_reading(monkeypatch, Random(f"reading {seed}"))
    if seed % 4 == 2:
        guesses.randomize_pauses(monkeypatch, Random(f"pauses {seed}"))
    # Some of the real doubts expire before the deadline.
    deadline_seconds = 30.0 if doubts is guesses.real_doubts else 6.0
    monkeypatch.setattr(timing, "DEADLINE_SECONDS", deadline_seconds)
    monkeypatch.setattr(timing, "LONGEST_SAVE_SECONDS", deadline_seconds + 10)
    return seed % 4 != 2


def test_seeds_of_ci_have_every_habit(tmp_path):
    found = set().union(*(habits.habits_of(Program(seed, tmp_path)) for seed in CI_SEEDS))
    assert habits.all_habits() - found == set()


@pytest.mark.parametrize(("seed", "doubts"), list(cases()))
def test_interrupted_program_resumes_from_real_states_to_the_result_of_a_shell(seed, doubts, tmp_path, monkeypatch):
    random = Random(f"interruptions {seed}")
    chooses_pauses = replace_guesses(monkeypatch, seed, doubts)
    monkeypatch.setattr(pausing, "LIMIT_SECONDS", HUNG)  # the only limit in real time
    folder = tmp_path / "files"
    program, store, job = Program(seed, folder), Store(folder / "store"), QueuedJob(tmp_path)
    player = Player(store)
    restore = partial(restored, program, store)
    print(program)
    if program.launcher == launchers.DEBUGGER:
        needs("gdb")
    can_be_proven = chooses_pauses and program.launcher != launchers.DEBUGGER
    start = partial(WatchedAttempt, program, store, player, can_be_proven)

    most_snapshots = 2 if doubts is guesses.real_doubts else 6  # each may wait for the deadline
    attempt = start(1, job.claim_snapshot())
    for interrupt in random.sample(list(INTERRUPTIONS), len(INTERRUPTIONS)):
        with attempt.running():
            attempt.watch(snapshots=min(random.choice([0, 1, 2, 3, 6]), most_snapshots), seconds=random.uniform(0, 10))
            interrupt(attempt)
        operations = check_snapshots(attempt, restore)
        job.report(attempt, INTERRUPTIONS[interrupt])
        snapshot = job.claim_snapshot()
        # A snapshot without its drafts is older than its moment, and the next one has a deadline of its own.
        required = attempt.completed_at(attempt.now - 2 * attempt.longest_wait_seconds)
        is_recent = operations.get(snapshot and snapshot.whole.root, 0) >= required
        assert is_recent or attempt.proven != attempt.taken, "too much work is lost"
        attempt = start(attempt.number + 1, snapshot)

    with attempt.running():
        attempt.watch(snapshots=1, seconds=0)
        result, outputs = attempt.complete()
    check_snapshots(attempt, restore)
    assert result == program.undisturbed_result()
    assert program.returned(outputs) == program.returned(result)
    check_holes(store.folder)
    delete(folder)  # a campaign would leave gigabytes
