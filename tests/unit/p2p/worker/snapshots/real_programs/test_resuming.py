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
from p2p.filestore.store import Store
from p2p.transfer.durable import delete
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.doubts import judge
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.queue.test_files_of_jobs import FileQueue
from tests.unit.p2p.worker.snapshots.real_programs import guesses
from tests.unit.p2p.worker.snapshots.real_programs.contents import SPARSE_BYTES
from tests.unit.p2p.worker.snapshots.real_programs.node import Node
from tests.unit.p2p.worker.snapshots.real_programs.player import Player
from tests.unit.p2p.worker.snapshots.real_programs.program import Program
from tests.unit.p2p.worker.snapshots.real_programs.watched import WatchedAttempt

pytestmark = pytest.mark.system

CI_SEEDS = 9
CAMPAIGN_SEEDS = int(os.environ.get("P2P_CAMPAIGN", "60"))
# Each with the cause that the queue records.
INTERRUPTIONS = {
    WatchedAttempt.cut_power: "lease_lost",
    WatchedAttempt.kill: "exit",
    WatchedAttempt.stop: "runner_stopped",
}


def cases():
    for seed in range(CI_SEEDS + CAMPAIGN_SEEDS):
        doubts = (guesses.real_doubts, guesses.random_doubts, guesses.constant_doubts)[seed % 3]
        yield pytest.param(seed, doubts, marks=[] if seed < CI_SEEDS else [pytest.mark.campaign("properties")])


class QueuedJob(FileQueue):
    """The real queue, which chooses the snapshot that an attempt restores."""

    def __init__(self, path):
        super().__init__(path)
        self.apply(c.Submit(self.now, (new_job("a", max_attempts=9, backoff_ms=0),), "", ""))

    def claim_snapshot(self):
        (claimed,) = self.apply(c.Claim(self.now, "w1", (c.Pick(self.record("a")["number"], None),)))
        return claimed.snapshots[0].members[0] if claimed.snapshots else None

    def report(self, attempt, cause):
        started_ms = self.now
        for taken in attempt.taken:
            self.now = started_ms + round(taken.at * 1000)
            item = c.JobSnapshot("a", attempt.number, self.now, (taken.snapshot.packed(),))
            self.apply(c.KeepSnapshots(self.now, (item,), by_attempt=True, ranks=True))
        self.now = started_ms + round(attempt.now * 1000)
        done = c.AttemptDone("a", attempt.number, "w1", False, None, None, 1, True, self.now, cause)
        self.apply(c.Finish(self.now, (done,), inherits=True, late_outputs=True))


def check_holes(folder):
    sparse = [path for path in folder.rglob("*") if path.lstat().st_size == SPARSE_BYTES]
    assert not [path for path in sparse if path.stat().st_blocks * 512 > SPARSE_BYTES / 4], "holes were filled"


def restored_state(program, store, player, snapshot):
    """Returns the state and the times that the next attempt would find."""
    folder = program.notes / "restored"
    delete(folder)
    node = Node(program, 2, folder, store, snapshot)
    try:
        if node.games:
            player.deliver_all(node.games)
        check_holes(folder)
        times = program.times_of(node.job.cwd)
        return program.state_of(node.job.cwd), times
    finally:
        node.close()


def check_snapshots(attempt, restore):
    """Every snapshot is a logged state, and a recent one. Returns the last operation in each, by its root."""
    operations = {}
    for taken in attempt.taken:
        snapshot = taken.snapshot
        print(f"attempt {attempt.number} at {taken.at:.2f} s: {snapshot.ending=}, {snapshot.doubt=}")
        operation = attempt.history.number_of(*restore(snapshot))
        assert operation >= attempt.completed_at(taken.at - attempt.longest_wait_seconds), "the state is too old"
        operations[snapshot.whole.root] = operation
    return operations


def replace_guesses(monkeypatch, seed, doubts):
    monkeypatch.setattr(judge, "doubt_about", doubts(Random(f"doubts {seed}")))
    if seed % 6:
        guesses.randomize_classifiers(monkeypatch, Random(f"classifiers {seed}"))
    # Some of the real doubts expire before the deadline.
    deadline_seconds = 30.0 if doubts is guesses.real_doubts else 6.0
    monkeypatch.setattr(timing, "DEADLINE_SECONDS", deadline_seconds)
    monkeypatch.setattr(timing, "LONGEST_SAVE_SECONDS", deadline_seconds + 10)


@pytest.mark.parametrize(("seed", "doubts"), list(cases()))
def test_interrupted_program_resumes_from_real_states_to_the_result_of_a_shell(seed, doubts, tmp_path, monkeypatch):
    random = Random(f"interruptions {seed}")
    replace_guesses(monkeypatch, seed, doubts)
    folder = tmp_path / "files"
    program, store, job = Program(seed, folder), Store(folder / "store"), QueuedJob(tmp_path)
    player = Player(store)
    restore = partial(restored_state, program, store, player)
    print(program)

    attempt = WatchedAttempt(program, 1, store, player, job.claim_snapshot())
    for interrupt in random.sample(list(INTERRUPTIONS), len(INTERRUPTIONS)):
        with attempt.running():
            attempt.watch(snapshots=random.choice([0, 1, 2, 3, 6]), seconds=random.uniform(0, 10))
            interrupt(attempt)
        operations = check_snapshots(attempt, restore)
        job.report(attempt, INTERRUPTIONS[interrupt])
        snapshot = job.claim_snapshot()
        # A snapshot without its drafts is older than its moment, and the next one has a deadline of its own.
        required = attempt.completed_at(attempt.now - 2 * attempt.longest_wait_seconds)
        assert operations.get(snapshot and snapshot.whole.root, 0) >= required, "too much work is lost"
        attempt = WatchedAttempt(program, attempt.number + 1, store, player, snapshot)

    with attempt.running():
        attempt.watch(snapshots=1, seconds=0)
        result = attempt.complete()
    check_snapshots(attempt, restore)
    assert result == program.undisturbed_result()
    check_holes(store.folder)
    delete(folder)  # a campaign would leave gigabytes
