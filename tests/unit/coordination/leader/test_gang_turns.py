"""The members of a gang copy the same saves, also when a copy takes longer than the time between two saves."""

from __future__ import annotations

from functools import cache

import pytest

from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots, SnapshotOffers
from p2p.worker.snapshots.snapshot_copies import OFFERED
from tests.unit.coordination.queue.test_snapshots import snapshot

SAVE_MS, WRITE_MS, SLOT_MS, STEP_MS = 10_000, 1_000, 8_000, 100


@cache
def packed(save):
    return snapshot(f"{save + 1:064x}")


class Member:
    """Takes a snapshot when its worker would. The program saves for `WRITE_MS` at each multiple of `SAVE_MS`."""

    def __init__(self, rank, nodes, copy_ms):
        self.rank, self.nodes, self.copy_ms = rank, nodes, copy_ms
        self.saves, self.copied_at, self.due_at, self.held_until = [-1], 0, 0, 0

    def step(self, now):
        save, is_due = now // SAVE_MS, now >= max(self.copied_at, self.due_at, self.held_until)
        if is_due and save > self.saves[-1] and now % SAVE_MS >= WRITE_MS:
            self.saves.append(save)
            self.copied_at, self.due_at = now + self.copy_ms, now + SLOT_MS - now % SLOT_MS

    def offer(self, now):
        is_copying = now < self.copied_at
        candidates = tuple(
            CandidateSnapshot(
                save, packed(save), 0, now - save * SAVE_MS - WRITE_MS, max(now - (save + 1) * SAVE_MS + 1, 0)
            )
            for save in self.saves[: -1 if is_copying else None][-OFFERED:]
        )
        return OfferedSnapshots("g", 1, self.rank, self.nodes, False, candidates, is_copying)


def run(members, until_ms, dies_ms=None):
    """Returns the times at which a snapshot was recorded. The last member may fall silent."""
    offers, recorded = SnapshotOffers(), []
    for now in range(0, until_ms, STEP_MS):
        for member in members[:-1] if dies_ms and now >= dies_ms else members:
            member.step(now)
            if now % 1000 == member.rank * 300:
                if chosen := offers.choose(offer := member.offer(now), now):
                    offers.note_recorded(offer, chosen, now)
                    recorded.append(now)
                member.held_until = now + offers.wait_ms(offer, now)
    return recorded


@pytest.mark.parametrize("copies_ms", [(200, 200), (60_000, 200), (23_000, 37_000), (31_000, 47_000, 9_000)])
def test_gang_records_a_snapshot_for_each_copy_of_its_slowest_member(copies_ms):
    recorded = run([Member(rank, len(copies_ms), ms) for rank, ms in enumerate(copies_ms)], 1_000_000)
    gaps = [later - earlier for earlier, later in zip(recorded, [*recorded[1:], 1_000_000], strict=True)]
    assert max(gaps) <= max(copies_ms) + SAVE_MS + SLOT_MS


def test_member_whose_log_was_copied_may_still_take_the_save_of_this_round():
    offers = SnapshotOffers()

    def offer(rank, serial, now, *, is_copying=False):
        offers.choose(
            made := OfferedSnapshots("g", 1, rank, 2, False, (CandidateSnapshot(serial, None, 0, now, 0),), is_copying),
            now,
        )
        return offers.wait_ms(made, now)

    offer(0, 1, 0), offer(1, 1, 0), offer(0, 1, 1_000, is_copying=True)
    assert offer(1, 2, 1_500) == 0


def test_survivor_sends_no_saves_that_cannot_be_recorded():
    survivor, lost = Member(0, 2, 200), Member(1, 2, 200)
    run([survivor, lost], 100_000, dies_ms=22_000)
    assert survivor.saves == lost.saves
