"""Snapshots in the queue: which are recorded, which attempts restore them, and how long their trees are kept."""

from __future__ import annotations

import math
from pathlib import Path
from random import Random

import pytest

from coordination.leader.snapshots.offers import (
    GANG_INTERVAL_MS,
    CandidateSnapshot,
    OfferedSnapshots,
    SnapshotOffers,
    Timed,
    common_moment,
)
from coordination.leader.term.endings import Ending, Endings
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import COMPLETED, FAILED, RUNNING, STOPPED, Snapshot
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D, FileQueue


def snapshot(root, *, checkpoints=None, resumes=True, ending=RUNNING):
    tree = checkpoints and Outputs(checkpoints, 5, 1)
    return Snapshot(Outputs(root, 9, 2), None, tree, "step" if tree else "", resumes, ending).packed()


class Job(FileQueue):
    """A queue with the job ``a``, whose first attempt is claimed."""

    def __init__(self, path):
        super().__init__(path)
        self.apply(c.Submit(self.now, (new_job("a", max_attempts=2, backoff_ms=0),), "", ""))
        self.next_attempt()

    def next_attempt(self):
        (claimed,) = self.apply(c.Claim(self.now, "w1", (c.Pick(self.record("a")["number"], None),)))
        return [recorded.members[0].whole.root for recorded in claimed.snapshots]

    def keep(self, *members, attempt=1):
        self.apply(c.KeepSnapshots(self.now, (c.JobSnapshot("a", attempt, self.now - 1_000, members),)))

    def end(self, *, ok=False, attempt=1, cause="exit", **more):
        done = c.AttemptDone("a", attempt, "w1", ok, None, None, int(not ok), True, self.now, cause, **more)
        self.apply(c.Finish(self.now, (done,), inherits=True, late_outputs=True))


@pytest.fixture
def job(tmp_path: Path) -> Job:
    return Job(tmp_path)


def test_the_next_attempt_gets_the_two_newest_snapshots(job):
    for root in (A, B, C, C):
        job.keep(snapshot(root))
    job.end()
    assert (job.next_attempt(), job.needed) == ([C, B], {B, C})
    assert [root for root, _ in job.reader.files.wanted_copies("", 10)] == [B, C]


def test_released_attempt_can_save_until_the_next_one_is_claimed(job):
    job.apply(c.Release(job.now, ("a",), "asked"))
    job.keep(snapshot(A))
    assert job.next_attempt() == [A]
    job.keep(snapshot(B))
    assert job.needed == {A}


@pytest.mark.parametrize(
    ("ending", "checkpoint", "restored"),
    [(STOPPED, None, [A]), (FAILED, None, []), (RUNNING, None, []), (FAILED, b"1", [A])],
)
def test_outputs_alone_are_restored_unless_the_job_starts_from_the_beginning(job, ending, checkpoint, restored):
    job.keep(snapshot(A, resumes=False, ending=ending))
    job.end(checkpoint=checkpoint)
    assert job.next_attempt() == restored


def test_a_snapshot_replaces_the_checkpoints_of_an_older_worker(job):
    job.save("a", A)
    job.keep(snapshot(B, checkpoints=C))
    assert (job.saved("a"), job.needed) == ([C], {B, C})


def test_a_cancelled_job_keeps_its_newest_snapshot_and_its_outputs(job):
    job.keep(snapshot(A))
    job.apply(c.Cancel(job.now, ("a",), "asked"))
    job.keep(snapshot(B, ending=FAILED))
    job.end(cause="cancelled", outputs=Outputs(C, 5, 1).packed())
    assert (job.needed, job.left("a"), job.record("a")["snapshot"]["final"]) == ({B, C}, [(1, C, False)], True)


def test_a_cancelled_job_shows_which_files_were_not_kept(job):
    warnings = ["left out of its outputs: 'ckpt.pt' exceeded the limit", "not kept from its working directory: 'link'"]
    done = c.AttemptDone(
        "a", 1, "w1", False, None, "; ".join(["cancelled", *warnings]), -15, True, job.now, "cancelled"
    )
    job.apply(c.Cancel(job.now, ("a",), "asked"))
    for _ in range(2):  # a report may be repeated
        job.apply(c.Finish(job.now, (done,), inherits=True, late_outputs=True))
        assert (job.record("a")["state"], job.record("a")["warnings"]) == ("cancelled", warnings)


def test_a_completed_job_keeps_only_its_last_checkpoints_until_it_is_pruned(job):
    job.keep(snapshot(A, checkpoints=B))
    job.keep(snapshot(C, checkpoints=D, ending=COMPLETED))
    job.end(ok=True)
    assert (job.needed, job.record("a")["snapshot"]["members"][0]["checkpoints"]["root"]) == ({D}, D)
    job.apply(c.Prune(job.now, ("completed",), job.now + 1, 0, 10))
    assert job.needed == set()


def test_a_completed_job_without_checkpoints_has_no_snapshot(job):
    job.keep(snapshot(A))
    job.end(ok=True)
    assert (job.needed, job.record("a")["snapshot"]) == (set(), None)


@pytest.mark.parametrize("raw", [b"[]", b"{}", snapshot("x"), snapshot(A, ending="soon"), snapshot(A, checkpoints="x")])
def test_a_malformed_snapshot_is_rejected(raw):
    with pytest.raises(ValueError, match=r"object|name|root|ending"):
        Snapshot.unpacked(raw)


def test_the_next_attempt_waits_while_the_last_snapshot_is_copied():
    endings, ending = Endings(), Ending("a", 1, "w1")
    endings.add(7, ending, until=100)
    endings.extend(ending, 500)
    assert [endings.tidy(now, lambda worker: False) for now in (499, 500)] == [False, True]


# -- gangs -------------------------------------------------------------------------------------------------------------


def offer(offers, now, rank, *periods, ended=False):
    """Offers candidates (save, since, until), and returns the saves that are recorded."""
    candidates = tuple(
        CandidateSnapshot(
            save, snapshot(f"{save:064x}"), now - since, now - since, None if until is None else now - until
        )
        for save, since, until in periods
    )
    made = OfferedSnapshots("g", 1, rank, 2, ended, candidates)
    if chosen := offers.choose(made, now):
        offers.note_recorded(made, chosen, now)
    return [candidate.serial for candidate in chosen]


def test_a_gang_is_recorded_only_when_all_members_have_the_same_save():
    offers = SnapshotOffers()
    assert offer(offers, 20_000, 0, (1, 5_000, 10_000), (2, 15_000, 20_000)) == []
    assert offer(offers, 20_000, 1, (1, 5_100, 10_100)) == [1, 1]
    later = 20_000 + GANG_INTERVAL_MS
    assert offer(offers, later, 0, (1, 5_000, 10_000), (2, 15_000, later)) == []
    assert offer(offers, later, 1, (1, 5_100, 10_100), (2, 15_100, later)) == [2, 2]


def test_save_of_one_member_after_another_has_died_is_not_recorded():
    offers = SnapshotOffers()
    offer(offers, 9_000, 0, (1, 5_000, 9_000))
    assert offer(offers, 9_000, 1, (1, 5_000, 9_000)) == [1, 1]
    assert offer(offers, 40_000, 0, (1, 5_000, 10_000), (2, 39_000, None), ended=True) == []


def test_the_common_moment_is_the_latest_one():
    dice = Random(37)
    for _ in range(300):
        members = []
        for _ in range(dice.randint(1, 4)):
            times = sorted(dice.sample(range(30), 2 * dice.randint(0, 4)))
            members.append([Timed(0, None, 0, *period) for period in zip(times[::2], times[1::2], strict=True)])
        covering = (
            [[candidate for candidate in member if candidate.since <= at <= candidate.until] for member in members]
            for at in range(30)
        )
        latest = [[], *([candidate for (candidate,) in found] for found in covering if all(found))][-1]
        assert common_moment(members) == latest
    assert common_moment([[final := Timed(1, None, 0, 5, math.inf)]]) == [final]
