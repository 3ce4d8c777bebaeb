"""Which snapshots the queue keeps, and which of them the next attempt gets."""

from __future__ import annotations

from random import Random

import pytest

from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshot_ranking import MAX_KEPT, Ranked, first_of, with_new
from coordination.queue.tables.snapshots import COMPLETED, MAX_DOUBT_CHARS, STOPPED, Snapshot, compared
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshots import Job

DOUBT = {"doubt": "'last.pt' was open"}
OVERDUE = {**DOUBT, "is_overdue": True}
MIXED = {**DOUBT, "is_mixed": True}
NO_STATE = {"has_state": False}


def state(root, save, **fields):
    tree = Outputs(root, 1, 1)
    return Snapshot(tree, tree, **{"resumes": True, "saved_after_ms": save, **fields}).packed()


def keeping(now, attempt, *members):
    return c.KeepSnapshots(now, (c.JobSnapshot("a", attempt, now, members),), by_attempt=True, ranks=True)


class RankedJob(Job):
    def keep(self, *members, attempt=1):
        self.apply(keeping(self.now, attempt, *members))


@pytest.fixture
def job(tmp_path):
    return RankedJob(tmp_path)


ORDERS = {
    "undoubted": ([state(A, 1), state(B, 2), state(C, 3)], [C, B]),
    "logs": ([state(A, 1), state(B, 2), state(C, 2), state(D, 2)], [D, A]),
    "doubtful": ([state(A, 1), state(B, 2), state(C, 3, **DOUBT)], [B, C]),
    "doubtful logs": ([state(A, 1), state(B, 2), state(C, 2, **DOUBT)], [B, C, A]),
    "overdue": ([state(A, 1), state(B, 2, **OVERDUE), state(C, 3, **OVERDUE)], [C, A]),
    "doubtful after overdue": ([state(A, 1), state(B, 2, **OVERDUE), state(C, 3, **DOUBT)], [B, C, A]),
    "only state": ([state(A, 0, **NO_STATE), state(B, 1, **DOUBT)], [B, A]),
    "only state that resumes": ([state(A, 0, resumes=False), state(B, 1, **DOUBT)], [B, A]),
    "first save cut off": ([state(A, 1, **DOUBT, **NO_STATE)], []),
    "completed": ([state(A, 1), state(B, 2, ending=COMPLETED, **DOUBT)], [B, A]),
    "stopped": ([state(A, 1, resumes=False), state(B, 2, resumes=False, ending=STOPPED, **DOUBT)], [A, B]),
    "mixture": ([state(A, 1), state(B, 2, **MIXED), state(C, 3, **MIXED)], [A, C]),
    "only mixtures": ([state(A, 1, **MIXED), state(B, 2, **MIXED)], [B, A]),
}


@pytest.mark.parametrize("case", ORDERS)
def test_order_of_restores(job, case):
    snapshots, expected = ORDERS[case]
    for snapshot in snapshots:
        job.keep(snapshot)
        job.keep(snapshot)  # an offer may be repeated
    job.end()
    assert job.next_attempt() == expected


@pytest.mark.parametrize(
    ("field", "repeats"), [("has_changed", True), ("has_advanced", True), ("is_only_model", False)]
)
def test_repetition_is_judged_as_by_a_voter_of_0_6_0(field, repeats):
    plain, other = state(A, 1), state(A, 1).replace(b"{", b'{"%s":true,' % field.encode(), 1)
    assert (compared({0: Snapshot.unpacked(plain)}) == compared({0: Snapshot.unpacked(other)})) == repeats


def test_gang_is_passed_over_for_the_doubt_of_one_member_with_a_warning(job):
    job.keep(state(A, 1), state(B, 1))
    job.keep(state(C, 2), state(D, 2, **DOUBT))
    job.end()
    assert job.next_attempt() == [A, C]
    record = job.record("a")
    assert record["snapshot"] == record["earlier_snapshots"][0]
    assert record["snapshot"]["members"][0]["outputs"]["root"] == A
    (warning,) = record["warning_details"]
    assert (warning["code"], warning["fields"]) == ("older_snapshot", {"attempt": 2, **DOUBT})


def test_first_snapshot_is_never_dropped_for_space(job):
    job.apply(c.Begin(job.now, "w1", (c.Began("a", 1, job.now),)))
    job.keep(state(A, 1))
    job.keep(state(B, 2, **DOUBT))
    assert [spare.roots for spare in job.reader.files.spare_snapshots()] == [(B,)]
    job.apply(c.DropSnapshots(job.now, tuple(c.SpareSnapshot("a", 0, n) for n in range(9)), "space"))
    assert job.needed == {A}


def test_doubt_is_cut_and_made_printable():
    doubt = Snapshot.unpacked(state(A, 1, doubt="\udcff" * 9_000)).doubt
    assert len(doubt.encode()) == MAX_DOUBT_CHARS


def test_random_doubts_lose_no_more_than_the_work_since_the_previous_snapshot():
    for seed in range(300):
        dice, ranking, steps = Random(seed), [], []
        rate = dice.choice([0.1, 0.5, 0.9, 1])
        for attempt in range(1, 10):
            step = steps[ranking[0].n] if ranking else 0
            save = (0, 0)
            for is_exit in [False] * dice.randrange(6) + [True] * dice.randrange(2):
                previous_step, had_sound = step, any(kept.is_sound for kept in ranking)
                if dice.random() < 0.6:
                    step += 1
                    save = (attempt, step)
                has_doubt = dice.random() < rate
                ranking = with_new(ranking, Ranked(len(steps), attempt, save, True, has_doubt, not is_exit))
                steps.append(step)
                assert steps[first_of(ranking).n] >= (previous_step if has_doubt and is_exit else step), seed
                assert len({kept.n for kept in ranking}) == len(ranking) <= MAX_KEPT, seed
                assert max(steps[kept.n] for kept in ranking) >= step, seed
                assert any(kept.is_sound for kept in ranking) or not had_sound, seed
