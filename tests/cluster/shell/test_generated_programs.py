"""Generated programs leave the same project in a shell and through ``p2pctl run``.

The seed is part of the test's id, and ``P2P_CAMPAIGN=N`` runs N seeds. A failure prints all that the user did.
"""

from __future__ import annotations

import json
import os
import posixpath
import shlex
import shutil
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

import pytest

from tests.cluster.shell import operations, rules
from tests.cluster.shell.generator import IGNORE_RULES, Area, Generator, Program, everywhere, perform
from tests.cluster.shell.operations import CODE, FOLDER, Entry, is_program_data, survey
from tests.cluster.shell.projects import FINAL_STATES, Outcome, git_init, in_shell, p2pctl
from tests.cluster.shell.rules import Messages, State, Times
from tests.support.nodes import NodeProcess

ROUNDS, SEEDS_IN_CI = 5, 3
SEEDS = [
    pytest.param(seed, marks=[pytest.mark.campaign("properties")] if seed >= SEEDS_IN_CI else [])
    for seed in range(int(os.environ.get("P2P_CAMPAIGN", "60")))
]
SCRIPTS = ("train.py", "train.py", "train.py", "evaluate.py")


@pytest.mark.parametrize("seed", SEEDS)
def test_continue_leaves_the_same_project_as_a_shell(node: NodeProcess, home: Path, seed: int) -> None:
    """Parties that act at the same time keep to different parts of the project, so the shell can run them in turn."""
    user = User(node, home, seed, twin=home / "shell")
    draw, twin, times = user.draw, home / "shell", (Times(), Times())
    for number in range(1, ROUNDS + 1):
        user.edit(draw.edits(user.top, draw.random.randint(0, 3), adds_ignored=False))
        names, edits_meanwhile = user.choose_scripts(), draw.random.random() < 0.4
        areas = draw.areas(len(names) + edits_meanwhile)
        programs = [user.write_program(name, area) for name, area in zip(names, areas, strict=False)]
        expected = [in_shell(command_of(program), twin / program.start) for program in programs]
        if len(areas) == 1:
            outcomes = [user.run(programs[0], "--continue")]
        else:
            jobs = [user.wait(user.detach(program, "--continue")) for program in programs]
            if edits_meanwhile:
                user.edit(draw.edits(user.top, 4, areas[-1], adds_ignored=False))
            with ThreadPoolExecutor() as pool:
                outcomes = list(pool.map(user.attach, jobs))

        shell, run = survey(twin), survey(user.top)
        user.check(*map(same_outcome, expected, outcomes), rules.same_versions(shell, run))
        file_times = (
            known.of_files(state, f"round {number}") for known, state in zip(times, (shell, run), strict=True)
        )
        user.check(rules.unequal("the time of", *file_times), rules.same_order_of_folders(shell, run))


@pytest.mark.parametrize("seed", SEEDS)
def test_no_content_is_lost_and_every_difference_is_named(node: NodeProcess, home: Path, seed: int) -> None:
    """Jobs mostly start afresh, and collide with each other and with the user. The shell gets the files that the job
    got, so a difference is either a withheld file or a decision about the files that come back."""
    user = User(node, home, seed)
    draw = user.draw
    for _ in range(ROUNDS):
        user.edit(draw.edits(user.top, draw.random.randint(0, 3), adds_ignored=True))
        programs = [user.write_program(name) for name in user.choose_scripts()]
        submitted = shutil.copytree(user.top, home / "submitted", symlinks=True)
        options = ["--continue"] if draw.random.random() < 0.2 else []
        jobs = [user.detach(program, *options) for program in programs]
        protected = set() if options else user.edited_results.copy()
        replays = {job.id: Replay(user.wait(job), user.output_of(job), submitted) for job in jobs}
        if draw.random.random() < 0.5:
            written = (path for replay in replays.values() for path in rules.changed(replay.shown, replay.left))
            user.edit(draw.edits(user.top, 4, favoured=sorted(filter(is_program_data, written)), adds_ignored=True))

        for job in draw.random.sample(jobs, len(jobs)):
            replay, here, outcome = replays[job.id], survey(user.top), user.attach(job)
            after, messages = survey(user.top), Messages(outcome.err, job.program.start)
            user.note_results(rules.changed(here, after))
            user.check(
                rules.same_versions(replay.given, replay.shown),
                rules.unequal("the uploaded time of", *map(exact_times, (replay.given, replay.shown))),
                same_outcome(replay.outcome, outcome),
                rules.withheld_is_named(
                    survey(submitted), replay.shown, Messages(job.messages + outcome.err, job.program.start)
                ),
                rules.nothing_is_lost(replay.shown, here, after, outcome.err),
                rules.changes_are_named(here, after, messages),
                rules.is_merged(replay.shown, replay.left, here, after, messages, protected),
            )
        shutil.rmtree(submitted)


def command_of(program: Program) -> list[str]:
    script = posixpath.relpath(f"/{CODE}/{program.name}", f"/{program.start}")
    return [sys.executable, "-BS", script, *program.arguments]


def same_outcome(shell: Outcome, run: Outcome) -> Iterable[str]:
    """The first line of the output has the job's files, with their times."""
    summaries = ({"exit code": one.code, "output": one.out.partition("\n")[2]} for one in (shell, run))
    return rules.unequal("the program's", *summaries)


def exact_times(state: State) -> dict[str, int]:
    return {path: entry.mtime_ns for path, entry in state.items() if entry.kind == operations.FILE}


@dataclass(frozen=True)
class Job:
    id: str
    program: Program
    messages: str


class Replay:
    """A job's program in a shell, in a copy of the `submitted` project without the paths that the job did not get."""

    def __init__(self, job: Job, output: str, submitted: Path) -> None:
        self.shown = {path: Entry(*row) for path, row in json.loads(output.partition("\n")[0]).items()}
        top = shutil.copytree(submitted, submitted.with_name("replay"), symlinks=True)
        for path, entry in reversed(survey(top).items()):
            if path not in self.shown:
                (Path.rmdir if entry.kind == FOLDER else Path.unlink)(top / path)
            elif entry.kind == FOLDER:
                os.utime(top / path, ns=(0, self.shown[path].mtime_ns))
        self.given = survey(top)
        self.outcome = in_shell(command_of(job.program), top / job.program.start)
        self.left = survey(top)
        shutil.rmtree(top)


class User:
    """Works in the project at `top`, makes the same edits in its `twin`, and keeps a transcript.

    `edited_results` are the files of earlier runs that the user has changed. Only ``--continue`` must replace them.
    """

    def __init__(self, node: NodeProcess, home: Path, seed: int, twin: Path | None = None) -> None:
        self.top, self.draw = home / "project", Generator(seed)
        self._node, self._tops, self._has_git = node, [self.top, *filter(None, [twin])], seed % 4 != 3
        self._results, self.edited_results = set[str](), set[str]()
        self._transcript = [f"# seed {seed}, {'with' if self._has_git else 'without'} git; ignored: {IGNORE_RULES!r}"]
        for top in self._tops:
            (top / CODE).mkdir(parents=True)
            shutil.copy2(operations.__file__, top / CODE)
            operations.tick()
            (top / ".gitignore").write_text(IGNORE_RULES)
            operations.tick()
        self.edit(self.draw.first_files(self.top))
        if self._has_git:
            git_init(self.top)

    def check(self, *violations: Iterable[str]) -> None:
        if found := list(chain(*violations)):
            pytest.fail("\n".join([*self._transcript, "", *(f"WRONG: {line}" for line in found)]), pytrace=False)

    def edit(self, lines: Sequence[str]) -> None:
        self._note("# the user, at the top:", lines)
        before = survey(self.top)
        for top in self._tops:
            perform(lines, top)
        self.edited_results |= self._results.intersection(rules.changed(before, survey(self.top)))

    def note_results(self, paths: Iterable[str]) -> None:
        self._results.update(paths)

    def choose_scripts(self) -> list[str]:
        """Two for concurrent runs."""
        return ["train.py", "other.py"] if self.draw.random.random() < 0.3 else [self.draw.random.choice(SCRIPTS)]

    def write_program(self, name: str, area: Area = everywhere) -> Program:
        program = self.draw.program(self.top, name, area, has_git=self._has_git)
        self._note(f"# {CODE}/{name}:", program.lines)
        for top in self._tops:
            (top / CODE / name).write_text(program.text)
            operations.tick()
        return program

    def run(self, program: Program, *options: str) -> Outcome:
        once = ["--max-attempts", "1"] if program.crashes else []
        return self._run(program.start, *options, *once, "--", *command_of(program))

    def detach(self, program: Program, *options: str) -> Job:
        outcome = self.run(program, "-d", *options)
        self.check([f"the submission exited with {outcome.code}"] if outcome.code else [])
        return Job(outcome.out.strip(), program, outcome.err)

    def wait(self, job: Job) -> Job:
        self._node.wait_for(job.id, *FINAL_STATES)
        return job

    def output_of(self, job: Job) -> str:
        output = p2pctl(self._node, self.top, "logs", job.id).out
        self.check([] if output.startswith("{") else [f"job {job.id} did not start: {self._node.job(job.id)['error']}"])
        return output

    def attach(self, job: Job) -> Outcome:
        start = job.program.start
        return self._run(start if (self.top / start).is_dir() else ".", "--attach", job.id)

    def _run(self, folder: str, *words: str) -> Outcome:
        outcome = p2pctl(self._node, self.top / folder, "run", "-v", *words)
        line = f"$ cd {shlex.quote(folder)} && p2pctl run -v {shlex.join(words)}".replace(sys.executable, "python")
        self._note(line, outcome.err.splitlines())
        return outcome

    def _note(self, heading: str, lines: Sequence[str]) -> None:
        self._transcript += [heading, *(f"    {line}" for line in lines)]
