"""The snapshot guarantee, for generated programs that are stopped at random moments.

The next attempt sees the folder as it was between two saves, at most two saves ago.
"""

from __future__ import annotations

import os
from random import Random

import pytest

from coordination.queue.tables.snapshots import STOPPED
from p2p.snapshots.storing import mirror
from tests.unit.p2p.snapshots.attempt import Attempt, read

pytestmark = pytest.mark.system

SEEDS = int(os.environ.get("P2P_SNAPSHOT_SEEDS", "28"))
FOUND_FAULTS = (56, 94)
DEFAULT_SEEDS = (*range(14), *FOUND_FAULTS)  # each pattern with an odd and an even seed; a campaign runs the others
LOGS = ("train.log", "metrics.csv", "events.out.tfevents.1.host")
CHATTER = "status.json"


def weights(step):
    return b"%06d" % step * 50


class Program:
    """Trains for `period` seconds, saves in one of the ways below, and repeats. `states` are its folder between saves.
    A file takes `slow` seconds to write, and there are up to `gap` seconds between two files."""

    def __init__(self, attempt, dice, pattern):
        self.attempt, self.dice, self.save = attempt, dice, getattr(self, pattern)
        self.period = dice.choice((0.5, 10, 10, 60))
        self.startup = dice.choice((0, 5, 40))
        self.gap = min(self.period / 8, 1.5)
        self.slow = dice.choice((0.001, self.period / 20))
        self.logs = dice.sample(LOGS, dice.randint(0, 2))
        self.chatters = self.period == 10 and dice.random() < 0.3
        self.states, self.is_saving, self.must_stop = [{}], False, False

    def run(self):
        yield self.startup
        self.attempt.opened.update(self.logs)
        while not self.must_stop:
            ticks = 30 if self.chatters else 5
            for tick in range(ticks):
                yield self.period / ticks * self.dice.uniform(0.9, 1.1)
                for log in self.logs:
                    self.attempt.write(log, b"%d\n" % tick, "ab")
                if self.chatters:
                    self.attempt.write(CHATTER, b'{"tick": %d}' % tick)
                if self.must_stop:
                    break
            self.is_saving = True
            yield from self.save(len(self.states))
            self.states.append(saved_in(self.attempt.out))
            self.is_saving = False

    def files(self, step, *names):
        for name in names:
            yield from self.attempt.write_slowly(name, weights(step), self.slow)
            yield self.dice.uniform(0, self.gap) if name != names[-1] else 0

    def in_place(self, step):
        yield from self.files(step, "model.pt", "optimizer.pt")

    def rename(self, step):
        for name in ("model.pt", "optimizer.pt"):
            yield self.dice.uniform(0, self.gap)
            yield from self.files(step, f"{name}.tmp")
            self.attempt.rename(f"{name}.tmp", name)

    def nested(self, step):
        yield from self.files(step, "run/checkpoints/tmpk2x9w_1a")
        self.attempt.rename("run/checkpoints/tmpk2x9w_1a", "run/checkpoints/last.ckpt")

    def sharded(self, step):
        yield from self.files(step, *(f"step_{step}/model-{n}-of-3.bin" for n in (1, 2, 3)), f"step_{step}/index")
        self.attempt.delete(f"step_{step - 2}")

    def pointer(self, step):
        yield from self.files(step, f"global_step{step}/model.pt", f"global_step{step}/optimizer.pt")
        yield self.dice.uniform(0, self.gap)
        self.attempt.write("latest", b"global_step%d" % step)

    def rotation(self, step):
        self.attempt.delete(f"epoch={step - 1}.ckpt")
        yield self.dice.uniform(0, self.gap)
        yield from self.files(step, f"epoch={step}.ckpt")

    def append(self, step):
        self.attempt.write("history.bin", weights(step), "ab")
        yield self.dice.uniform(0, self.gap)
        self.attempt.write("count.bin", weights(step))


PATTERNS = ("in_place", "rename", "nested", "sharded", "pointer", "rotation", "append")


def saved_in(folder):
    return {name: data for name, data in read(folder).items() if name not in (*LOGS, CHATTER)}


def trained(tmp_path, monkeypatch, pattern, seed):
    """Run a program until a random moment after its second snapshot of a save. It keeps running during copies."""
    dice, attempt = Random(f"{pattern} {seed}"), Attempt(tmp_path)
    program = Program(attempt, dice, pattern)
    copy_seconds = dice.choice((0, 0, 0.2))

    def slowly(read):
        def read_slowly(*arguments, **options):
            attempt.advance(copy_seconds)
            return read(*arguments, **options)

        return read_slowly

    monkeypatch.setattr(mirror, "copy_range", slowly(mirror.copy_range))
    monkeypatch.setattr(mirror.FileCopy, "update", slowly(mirror.FileCopy.update))
    attempt.start(program.run())
    attempt.run(program.startup + max(3 * program.period, 45))
    copy_seconds = 0
    attempt.run(dice.uniform(0, program.period))
    while seed % 2 and not program.is_saving:
        attempt.run(program.slow / 2 + program.gap / 4)
    attempt.run(dice.uniform(0, program.gap) if seed % 2 else 0)
    return attempt, program


def saves_lost(attempt, program, taken=None):
    """Assert that a snapshot restores a state between two saves and prefixes of the logs. Return the saves lost."""
    restored = attempt.next_attempt(taken)
    assert saved_in(restored.out) in program.states
    for log in program.logs:
        assert read(attempt.out)[log].startswith(read(restored.out).get(log, b""))
    return len(program.states) - 1 - program.states.index(saved_in(restored.out))


def most_lost(attempt, program):
    """A job is paused for a small share of its time only, so one that needs pauses may lose more."""
    return 1 if program.period >= 10 else (120 if attempt.pauses else 20) / program.period


def cases():
    seeds = sorted({*range(SEEDS), *FOUND_FAULTS})
    more = pytest.mark.campaign("properties")
    chosen = [pytest.param(PATTERNS[seed % 7], seed, marks=() if seed in DEFAULT_SEEDS else more) for seed in seeds]
    return pytest.mark.parametrize(("pattern", "seed"), chosen)


@cases()
def test_after_a_power_cut_the_folder_is_as_between_two_recent_saves(tmp_path, monkeypatch, pattern, seed):
    attempt, program = trained(tmp_path, monkeypatch, pattern, seed)
    lost = [saves_lost(attempt, program, taken) for taken in attempt.snapshots]
    assert lost[-1] <= most_lost(attempt, program)


@cases()
def test_a_crash_or_a_signal_during_a_save_does_not_spoil_the_snapshot(tmp_path, monkeypatch, pattern, seed):
    attempt, program = trained(tmp_path, monkeypatch, pattern, seed)
    how = Random(seed).choice(({}, {"was_killed": True}, {"was_killed": True, "was_asked": True}))
    if how.get("was_asked"):
        attempt.watcher.before_stop()
    attempt.end(**how)
    assert saves_lost(attempt, program) <= most_lost(attempt, program)


@cases()
def test_after_an_orderly_stop_the_snapshot_is_complete(tmp_path, monkeypatch, pattern, seed):
    attempt, program = trained(tmp_path, monkeypatch, pattern, seed)
    attempt.watcher.before_stop()
    program.must_stop, saves = True, len(program.states)
    while len(program.states) == saves:
        attempt.run(program.period / 20)
    attempt.end(STOPPED, was_asked=True)
    assert read(attempt.next_attempt().out) == read(attempt.out)
