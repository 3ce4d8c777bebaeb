"""A generated program, which resumes from what it finds in its output folder.

It runs until the test asks it to finish, so no load can make it finish before its interruptions. It then reports how
many steps each saver has taken, and an undisturbed run takes the same steps.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from random import Random

from tests.unit.p2p.worker.snapshots.real_programs import choosers, launchers, savers, states
from tests.unit.p2p.worker.snapshots.real_programs.history import History
from tests.unit.p2p.worker.snapshots.real_programs.learner import Learner, game_data, game_name
from tests.unit.p2p.worker.snapshots.real_programs.times import times_of

ROOT = Path(__file__).parents[6]
KINDS = (
    *(savers.Stream, savers.Table, savers.Shards, savers.Database, savers.Folders, savers.RotatedLog),
    *(savers.RenamedFile, savers.TwoSlots, savers.EditedLog, savers.SparseTable),
    *(choosers.ByTime, choosers.ByMode, choosers.ByLink),
)
DAEMON = "daemon"
HOSTS = ("main", "main", "main", "thread", "child", "child for each step", DAEMON)
STEP_SECONDS = (0.0005, 0.0005, 0.005, 0.04, 0.15)
LARGE_STEP_SECONDS = 0.15
OPERATION_SECONDS = (0, 0, 0.002, 0.02)


class Program:
    """`notes` is a folder outside the job, through which the program and the test communicate."""

    def __init__(self, seed, notes):
        random = Random(seed)
        self.seed = seed
        self.notes = notes
        self.output = "." if random.random() < 0.2 else "out"
        self.launcher = random.choice(list(launchers.LAUNCHERS)) if random.random() < 0.6 else launchers.NONE
        is_large = seed % 5 == 0
        kinds = enumerate(self._draw_kinds(random))
        self.savers = [kind(random, self.output, "abcdef"[index], is_large and index == 0) for index, kind in kinds]
        self.hosts = {saver: random.choice(HOSTS) for saver in self.savers}
        self.step_seconds = {host: random.choice(STEP_SECONDS) for host in self.hosts.values()}
        if is_large:
            self.step_seconds[self.hosts[self.savers[0]]] = LARGE_STEP_SECONDS
        self.operation_seconds = random.choice(OPERATION_SECONDS)
        self.handles_sigterm = random.random() < 0.5
        self.is_followed = self.output != "." and random.random() < 0.25

    def _draw_kinds(self, random):
        if self.seed % 29 == 0:  # the node rarely finds a state without drafts if other savers keep writing
            return [Learner]
        kinds = [KINDS[self.seed % len(KINDS)], *random.choices(KINDS, k=random.choice([0, 1, 1, 2, 3]))]
        if self.launcher != launchers.NONE and random.random() < 0.7:
            kinds.append(savers.MappedTable)
        if random.random() < 0.2:
            kinds.append(Learner)
        return kinds

    def __str__(self):
        title = f"seed {self.seed}, --output {self.output}, launcher: {self.launcher}, followed: {self.is_followed}"
        lines = [f"{host}, every {self.step_seconds[host]} s: {saver}" for saver, host in self.hosts.items()]
        return "\n".join([f"{title}, up to {self.operation_seconds} s between operations", *lines])

    @property
    def learner(self):
        return next((saver for saver in self.savers if isinstance(saver, Learner)), None)

    @property
    def command(self):
        arguments = ["-S", "-m", f"{__package__}.run", str(self.seed), str(self.notes)]
        return launchers.launched(self.launcher, ["env", f"PYTHONPATH={ROOT}", sys.executable, *arguments])

    def history_file(self, attempt):
        return self.notes / f"history-{attempt}"

    def steps_file(self, saver):
        return self.notes / f"steps-{self.savers.index(saver)}"

    def history(self, attempt):
        return History(self.history_file(attempt))

    @property
    def _databases(self):
        return [saver.name for saver in self.savers if isinstance(saver, savers.Database)]

    def state_of(self, folder):
        """`folder` is the one in which the program starts."""
        return states.state_of(folder, self._databases)

    def returned(self, state):
        """The part of a state that is among a job's outputs. Those have no modes for folders."""
        apart = tuple(f"{saver.folder}/" for saver in self.savers if saver.tool_folder)
        files = {name: value for name, value in state.items() if not states.is_folder(value)}
        return {name: value for name, value in files.items() if name != states.GAMES and not name.startswith(apart)}

    def times_of(self, folder):
        return {name: times_of(path) for name, path in states.plain_paths(folder, self._databases).items()}

    def ask_to_finish(self):
        (self.notes / "finish").touch()

    def undisturbed_result(self):
        """Runs it in a shell and a new folder, as far as the run that has finished. The result has no games."""
        folder = self.notes / "shell"
        (folder / states.GAMES).mkdir(parents=True)
        for number in range(1, 2 + (int(self.steps_file(self.learner).read_text()) if self.learner else 0)):
            (folder / states.GAMES / game_name(number)).write_bytes(game_data(number))
        command = ["sh", "-c", 'unset P2P_ATTEMPT; "$@"', "sh", *self.command]
        subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, check=True)
        return states.present(self.state_of(folder) | {states.GAMES: None})
