"""A snapshot that is incomplete or unproven never deletes a complete one."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from coordination.leader.snapshots.offers import GANG_INTERVAL_MS, CandidateSnapshot, OfferedSnapshots, SnapshotOffers
from coordination.queue import commands as c
from coordination.queue.tables.snapshot_ranking import MAX_KEPT, WORTH_A_RISK_MS, Ranked, first_of, switched, with_new
from coordination.queue.tables.snapshots import COMPLETED, recorded
from coordination.reads.files.live_snapshots import live_trees
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshot_ranking import DOUBT, NO_STATE, OVERDUE, keeping, state
from tests.unit.coordination.queue.test_snapshots import Job

E = "e" * 64
UNREADABLE = {"flaw": "'key' could not be read", "doubt": "'key' could not be read", "is_overdue": True}
UNPROVEN = {**UNREADABLE, "is_unproven": True}
NEW_STATE = {"has_new_state": True}


def with_flaws(now, attempt, *members):
    return replace(keeping(now, attempt, *members), knows_flaws=True)


class FlawedJob(Job):
    def keep(self, *members, attempt=1, after_ms=WORTH_A_RISK_MS):
        self.now += after_ms
        self.apply(with_flaws(self.now, attempt, *members))

    def fail_before_saving(self, attempt):
        done = c.AttemptDone("a", attempt, "w1", False, None, None, 1, True, 1, "exit")
        ruling = c.Ruling("a", attempt, "w1", renews=True, at_once=True, switches_snapshot=True)
        self.apply(c.Finish(self.now, (done,), rulings=(ruling,)))


@pytest.fixture
def job(tmp_path):
    return FlawedJob(tmp_path)


def saves(fields, *roots):
    return [state(root, save, **fields) for save, root in enumerate(roots, 2)]


ORDERS = {
    "new work": ([state(A, 1), *saves(UNPROVEN, B, C, D)], [D, C, A]),
    "doubtful complete one": ([state(A, 1, **OVERDUE), *saves(UNPROVEN, B, C, D)], [D, C, A]),
    "no new work": ([state(A, 1), state(B, 1, **UNPROVEN), state(C, 0, **UNPROVEN, **NEW_STATE)], [A, C]),
    "only older work": ([state(A, 1), state(B, 3), state(C, 2, **UNPROVEN)], [B, C, A]),
    "no state": ([state(A, 0, **NO_STATE), state(B, 0, **UNPROVEN), state(C, 0, **UNPROVEN)], [C, B, A]),
    "always unreadable": (saves(UNREADABLE, A, B, C), [C, B]),
    "unrecognized work": ([state(A, 0), state(B, 0, **UNREADABLE, **NEW_STATE)], [B, A]),
    "in a save": ([state(A, 1), state(B, 2, **UNREADABLE | DOUBT | {"is_overdue": False})], [A, B]),
    "complete again": ([state(A, 1), *saves(UNPROVEN, B, C), state(D, 4), state(E, 5)], [E, D]),
    "completed": ([state(A, 1), state(B, 1, ending=COMPLETED, **UNPROVEN)], [B, A]),
}


@pytest.mark.parametrize("case", ORDERS)
def test_order_of_restores(job, case):
    snapshots, expected = ORDERS[case]
    for snapshot in snapshots:
        job.keep(snapshot)
        job.keep(snapshot, after_ms=0)  # an offer may be repeated
    job.end()
    assert job.next_attempt() == expected


@pytest.mark.parametrize(("flaw", "fallback"), [(UNPROVEN, A), (UNREADABLE, B)])
def test_fallback_is_the_complete_snapshot_unless_files_are_only_unreadable(job, flaw, fallback):
    for snapshot in (state(A, 1), *saves(flaw, B, C)):
        job.keep(snapshot)
    job.end()
    job.next_attempt()
    job.keep(state(D, 0), attempt=2)  # the restored files, and a longer log
    job.fail_before_saving(2)
    assert job.next_attempt()[0] == fallback


@pytest.mark.parametrize("saves", [(1, 2), (0, 0)], ids=["new work", "unrecognized work"])
@pytest.mark.parametrize(("after_ms", "expected"), [(WORTH_A_RISK_MS - 1, [A, B]), (WORTH_A_RISK_MS, [B, A])])
def test_unproven_snapshot_must_be_ten_minutes_newer(job, saves, after_ms, expected):
    job.keep(state(A, saves[0]))
    job.keep(state(B, saves[1], **UNPROVEN), after_ms=after_ms)
    job.end()
    assert job.next_attempt() == expected


def test_passed_over_snapshot_gives_a_warning_with_its_flaw(job):
    job.keep(state(A, 1), state(B, 1))
    job.keep(state(C, 1), state(D, 0, **UNPROVEN))
    job.end()
    assert job.next_attempt() == [A, C]
    assert UNPROVEN["flaw"] in job.record("a")["warnings"][0]


def test_complete_snapshot_is_not_dropped_for_space_and_keeps_its_copies(job):
    job.apply(c.Begin(job.now, "w1", (c.Began("a", 1, job.now),)))
    for snapshot in (state(E, 1), state(A, 2), state(B, 3, **UNPROVEN), state(C, 4, **UNPROVEN)):
        job.keep(snapshot)
    assert {spare.roots for spare in job.reader.files.spare_snapshots()} == {(B,), (E,)}
    assert {root for root, tree in live_trees(job.reader._execute).items() if tree.is_fallback} == {B, E}
    job.apply(c.DropSnapshots(job.now, tuple(c.SpareSnapshot("a", 0, n) for n in range(9)), "space"))
    assert job.needed == {A, C}


def test_gang_records_its_complete_moment_before_a_flawed_one():
    offers, recorded_roots = SnapshotOffers(), []
    members = [[state(A, 1, **OVERDUE), state(B, 2, **UNPROVEN)], [state(C, 1), state(D, 2)]]
    for now in range(100, 4 * GANG_INTERVAL_MS, GANG_INTERVAL_MS):
        for rank, (older, newer) in enumerate(members):
            candidates = (
                CandidateSnapshot(1, older, now, now, now - 10),
                CandidateSnapshot(2, newer, now - 20, now - 20, 0),
            )
            offer = OfferedSnapshots("a", 1, rank, 2, False, candidates)
            if chosen := offers.choose(offer, now):
                offers.note_recorded(offer, chosen, now)
                recorded_roots.append([member.serial for member in chosen])
    assert recorded_roots == [[1, 1], [2, 2]]


def test_random_flawed_snapshots_never_displace_a_complete_one():
    for seed in range(500):
        dice, ranking, number = Random(seed), [], 0
        flaw_rate, doubt_rate = dice.choice([0.2, 0.6, 0.9]), dice.choice([0, 0.3, 0.9])
        for attempt in range(1, 12):
            save = (0, 0)
            for is_exit in [False] * dice.randrange(6) + [True] * dice.randrange(2):
                number += 1
                save = (attempt, number) if dice.random() < 0.4 else save
                new = Ranked(number, attempt, save, dice.random() < 0.9, dice.random() < doubt_rate, not is_exit)
                if dice.random() < flaw_rate:
                    new = new._replace(is_flawed=True, is_unproven=dice.random() < 0.5)
                new = new._replace(has_new_state=any(save), at_ms=number * WORTH_A_RISK_MS)
                before, ranking = ranking, with_new(ranking, new)
                check_arrival(before, new, ranking, seed)
            if dice.random() < 0.3:
                before, ranking = ranking, switched(ranking) or ranking
                assert complete_in(before) <= complete_in(ranking) or not has_flaws(before), seed


def complete_in(ranking):
    return {kept.n for kept in ranking if not kept.is_flawed}


def has_flaws(ranking):
    return any(kept.is_flawed for kept in ranking)


def check_arrival(before, new, after, seed):
    assert len({kept.n for kept in after}) == len(after) <= 3 * MAX_KEPT, seed
    first = first_of(before)
    if not new.is_flawed:
        assert complete_in(after) or not complete_in(before), seed
        return
    assert complete_in(before) == complete_in(after), seed
    if first is not None and first.has_state and not first.is_flawed and any(first.save) and not any(new.save):
        assert first_of(after).n == first.n, seed
    if not new.has_doubt and (first is None or first.is_flawed or not first.has_state or new.save > first.save):
        assert first_of(after).n == new.n, seed


def test_snapshots_that_were_ranked_without_their_flaws_survive_flawed_ones():
    queue = Queue()
    queue.submit(new_job("a"))
    queue.claim("a")
    flawed = state(B, 2, **UNPROVEN)
    for snapshot in (state(A, 1), flawed, state(B, 2, **UNPROVEN, **NEW_STATE), state(C, 3, **UNPROVEN)):
        queue.apply(keeping(queue.now, 1, snapshot))
    for save, root in enumerate((B, D, E), 4):
        queue.apply(with_flaws(queue.now + WORTH_A_RISK_MS, 1, state(root, save, **UNPROVEN)))
    assert [kept.members[0].whole.root for kept in recorded(connection(queue.state).execute, 1)] == [E, D, A, C]
