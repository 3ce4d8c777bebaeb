"""Renaming a program's files or rewording its errors never changes whether it is retried."""

from __future__ import annotations

from random import Random

import pytest

from coordination.queue.tables.snapshots import SnapshotTable
from tests.unit.coordination.leader.retrying.test_rulings import RUN, Leader
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.queue.test_snapshot_ranking import keeping
from tests.unit.p2p.snapshots.attempt import Attempt
from tests.unit.p2p.snapshots.test_any_names import STEMS, seeds

pytestmark = pytest.mark.system

USUAL = {"save": "last{}.pt", "log": "train{}.log", "settings": "config{}.yaml"}
SUFFIXES = ("", ".pt", ".json", ".txt", ".yaml", ".csv", ".log", ".db", ".png")
ERRORS = ("TypeError: x", "KeyError: 'a'", "ModuleNotFoundError: No module named 'a'", "ImportError: x", "Fehler", "")
EXITS = [("exit", code) for code in (1, 1, 1, 1, 255, -9)]
ENDINGS = (*EXITS, ("lease_lost", None), ("drained", None), ("memory_limit", -9))
MOST_ATTEMPTS = 6


def play(attempt, names, *, reads, saves, logs, is_numbered, seconds):
    """One attempt of a program, which may load its newest save, log, and save."""
    number = attempt.job.attempt
    paths = [attempt.out / names["save"].format(f"-{n}" if is_numbered else "") for n in range(number)]
    for path in [path for path in paths if reads and path.exists()][-1:]:
        path.read_bytes()
    if logs:
        attempt.write(names["settings"].format(""), b"started: %d" % number)
        attempt.write(names["log"].format(""), b"a line\n", "ab")
    if saves:
        attempt.write(names["save"].format(f"-{number}" if is_numbered else ""), b"%0100d" % number)
    attempt.run(seconds)
    return attempt.end()


async def decisions(folder, seed, names, errors):
    dice, attempt, taken, made = Random(seed), Attempt(folder), {}, []
    style = {"reads": dice.random() < 0.7, "logs": dice.random() < 0.6, "is_numbered": dice.random() < 0.5}
    async with leading(Leader(str(folder / "state.db"))) as leader:
        leader.add(**dice.choice(({}, RUN, RUN)), retry_backoff_seconds=0)
        leader.clock.advance(3_600_000)
        for number in range(1, MOST_ATTEMPTS + 1):
            await leader.start("n1")
            seconds, (cause, code) = dice.choice((5, 45, 45)), dice.choice(ENDINGS)
            final = play(attempt, names, **style, saves=dice.random() < 0.7, seconds=seconds)
            for one in (*attempt.snapshots, *filter(None, [final.taken])):
                taken[one.snapshot.whole.root] = one
                leader.apply(keeping(leader.clock.now, number, one.snapshot.packed()))
            record = await leader.fail(cause, code, f"exit code {code}: {errors()}", ran_ms=seconds * 1000)
            made.append((record["state"], record["failed_attempts"]))
            if record["state"] == "failed":
                break
            restored = SnapshotTable(leader.reader._execute).to_restore(1, has_checkpoint=False)
            attempt = Attempt(folder, number + 1, attempt.store, attempt.now + 1)
            for snapshot in restored[:1]:
                attempt.restore(taken[snapshot.members[0].whole.root])
    return made


@seeds()
async def test_names_and_wording_do_not_change_the_retries(tmp_path, seed):
    dice = Random(f"names {seed}")
    stems = dice.sample((*STEMS, "last", "model", "checkpoint", "train"), len(USUAL))
    names = {role: f"{stem}{{}}{dice.choice(SUFFIXES)}" for role, stem in zip(USUAL, stems, strict=True)}
    usual = await decisions(tmp_path / "usual", seed, USUAL, lambda: "RuntimeError: boom")
    assert await decisions(tmp_path / "renamed", seed, names, lambda: dice.choice(ERRORS)) == usual, names


@pytest.mark.parametrize("is_numbered", [False, True])
@pytest.mark.parametrize(("reads", "saves"), [(True, True), (True, False), (False, True), (False, False)])
def test_attempt_advances_by_reading_a_save_and_writing_the_next(tmp_path, is_numbered, reads, saves):
    first, style = Attempt(tmp_path), {"is_numbered": is_numbered, "seconds": 20}
    before = play(first, USUAL, reads=True, saves=True, logs=True, **style).taken or first.snapshots[-1]
    assert before.snapshot.has_changed and not before.snapshot.was_restored
    second = first.next_attempt(before)
    play(second, USUAL, reads=reads, saves=saves, logs=True, **style)
    last = second.snapshots[-1].snapshot
    assert (last.was_restored, last.has_changed, last.has_advanced) == (True, True, reads and saves)


def test_file_that_is_written_again_unchanged_is_no_change(tmp_path):
    first = Attempt(tmp_path)
    first.write("a", b"x")
    first.end()
    second = first.next_attempt()
    second.write("a", b"x")
    assert not second.end().taken.snapshot.has_changed
