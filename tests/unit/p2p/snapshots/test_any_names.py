"""A generated program gets the same protection when its files and folders are renamed.

The reference is the same program with its usual names, which is interrupted at the same moment.
"""

from __future__ import annotations

import os
import re
from random import Random

import pytest

from coordination.queue.tables.snapshots import STOPPED
from p2p.snapshots.names import has_temporary_suffix, is_log
from tests.unit.coordination.leader.retrying.test_rulings import RUN, leader  # noqa: F401 - a fixture
from tests.unit.p2p.snapshots.attempt import Attempt, read
from tests.unit.p2p.snapshots.test_guarantee import CHATTER, LOGS, PATTERNS, Program, most_lost, saved_in

pytestmark = pytest.mark.system

SEEDS = int(os.environ.get("P2P_SNAPSHOT_SEEDS", "140"))
FOUND_FAULTS = (54,)
DEFAULT_SEEDS = (*range(14), *FOUND_FAULTS)
STEMS = (
    "new", "tmp", "temp-4", "part-1", "config", "results", "resnet-new", "tmp_resnet", "log", "lock", "wandb",
    "vocab_head", "tokenizer", "stats", "final", "rank", "модель", "模型", "a b",
)  # fmt: skip
SUFFIXES = ("", "", "", ".pt", ".json", ".txt", ".yaml", ".csv", ".out", ".db", ".png", ".tmp", ".new", ".part")
ENDINGS = ("power cut", "error", "kill", "stop")
CHECKPOINTS = "../../checkpoints/"  # seen from the folder `out`


def seeds():
    more = pytest.mark.campaign("properties")
    chosen = [pytest.param(seed, marks=() if seed in DEFAULT_SEEDS else more) for seed in range(SEEDS)]
    return pytest.mark.parametrize("seed", chosen)


class Names:
    """Gives each file and folder another name, and keeps its counter."""

    def __init__(self, seed):
        self._dice, self._new = Random(f"names {seed}"), {}
        self._stems = self._dice.sample(STEMS, len(STEMS))
        self.top = self._dice.choice((self._name("top"), "best"))  # a file of that name is not awaited

    def __call__(self, path):
        return path if path in (*LOGS, CHATTER) else "/".join([self.top, *map(self._name, path.split("/"))])

    def _name(self, name):
        sequence = re.sub(r"-?\d+", "#", name)
        if sequence not in self._new:
            self._new[sequence] = self._stems.pop(), self._dice.choice(SUFFIXES)
        stem, suffix = self._new[sequence]
        return "-".join([stem, *re.findall(r"\d+", name)]) + suffix


class Renamed(Attempt):
    """Its program's paths pass through `names`."""

    def __init__(self, folder, names):
        super().__init__(folder)
        self._names = names

    def open_files(self, places):
        return {b"declared/out/" + self._names(name).encode(): False for name in self.opened}

    def write(self, name, data, mode="wb"):
        """Text counts as a log if it only grows, or is new and named like one. Those saves are therefore binary."""
        path = self._names(name)
        is_binary = name == "history.bin" or (name not in LOGS and is_log(path.encode()))
        super().write(path, data + b"\0" if is_binary and data else data, mode)

    def rename(self, name, to):
        super().rename(self._names(name), self._names(to))

    def delete(self, name):
        super().delete(self._names(name))


def saves_lost(folder, seed, names):
    """Interrupts the program. Asserts that the next attempt has a complete save, and returns how old that is."""
    dice, attempt = Random(seed), Renamed(folder, names)
    program, ending = Program(attempt, dice, PATTERNS[seed % len(PATTERNS)]), dice.choice(ENDINGS)
    attempt.start(program.run())
    # The first snapshot waits longer for files that are named like shards.
    attempt.run(
        program.startup + max(3 * program.period, 80 if program.period > 1 else 45) + dice.uniform(0, program.period)
    )
    if dice.random() < 0.5:
        while not program.is_saving:
            attempt.run(program.slow / 2 + program.gap / 4)
        attempt.run(dice.uniform(0, program.gap))
    if ending == "stop":
        attempt.watcher.before_stop()
        attempt.end(STOPPED, was_asked=True, was_killed=True)
    elif ending != "power cut":
        attempt.end(was_killed=ending == "kill")
    restored = saved_in(attempt.next_attempt().out)
    # A draft that is restored, as a shell would leave it, does not harm the save beside it.
    for draft in map(names, ("model.pt.tmp", "optimizer.pt.tmp", "run/checkpoints/tmpk2x9w_1a")):
        restored.pop(draft, None)
    assert restored in program.states
    return len(program.states) - 1 - program.states.index(restored), most_lost(attempt, program)


@seeds()
def test_next_attempt_gets_a_complete_save_that_is_as_recent(tmp_path, seed):
    usual, allowed = saves_lost(tmp_path / "usual", seed, str)
    lost, _ = saves_lost(tmp_path / "renamed", seed, Names(seed))
    # The snapshots of a rapid saver depend on the phase of the scans. An unfinished draft with an ordinary name is like
    # any interrupted save, so the last snapshot counts instead of the last files.
    is_exact = allowed == 1 and PATTERNS[seed % len(PATTERNS)] not in ("rename", "nested")
    assert lost <= (usual if is_exact else allowed)


def train(attempt, dice, paths, period):
    """Reads its checkpoint, and saves every `period` seconds in place or under a new number."""
    attempt.write("settings.yaml", b"started at %f" % dice.random())
    saved = [data for path, data in read(attempt.out / paths.folder).items() if path not in ("settings.yaml", *LOGS)]
    step = max(map(int, saved), default=0)
    while True:
        yield period
        step += 1
        attempt.write("train.log", b"step %d\n" % step, "ab")
        attempt.write(paths(step), b"%08d" % step)
        attempt.step = step


class Paths:
    def __init__(self, seed, dice):
        self._names, self._is_numbered = Names(seed), dice.random() < 0.5
        self._place = dice.choice(("", "", CHECKPOINTS))
        self.folder = self._place + self._names.top

    def __call__(self, step):
        return self._place + self._names(f"save-{step}" if self._is_numbered else "save")


@seeds()
async def test_job_that_makes_progress_survives_five_lost_machines(tmp_path, leader, seed):  # noqa: F811
    dice, attempt, steps = Random(seed), Attempt(tmp_path), [0]
    paths, period = Paths(seed, dice), dice.choice((10, 60))
    leader.add(**dice.choice(({}, RUN)))
    # A lone `save-1.tmp` counts as the draft of a first save, until a second one follows.
    least_saves = 2 if has_temporary_suffix(paths(1).encode()) else 1
    for _ in range(5):
        await leader.start("n1")
        attempt.start(train(attempt, dice, paths, period))
        attempt.run(period * (dice.randint(least_saves, 3) + dice.uniform(0.7, 0.95)))
        leader.save(0, has_changed=attempt.snapshots[-1].snapshot.has_changed)
        assert (await leader.fail("machine_restarted", None))["state"] != "failed"
        assert attempt.step > steps[-1]
        steps.append(attempt.step)
        attempt = attempt.next_attempt()
        assert (attempt.out / paths(steps[-1])).read_bytes() == b"%08d" % steps[-1]
