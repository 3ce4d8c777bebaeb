"""Generated programs leave the same project in a shell and through ``p2pctl run``.

The host and the seed are part of the test's id, and ``P2P_CAMPAIGN=N`` divides N seeds among the hosts.
A failure prints all that the user did.
"""

from __future__ import annotations

import json
import math
import os
import posixpath
import re
import shlex
import shutil
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path

import pytest

from tests.cluster.shell import operations, rules
from tests.cluster.shell.generator import IGNORE_RULES, Area, Generator, Program, everywhere, perform
from tests.cluster.shell.operations import ANSWERS, CODE, FOLDER, Entry, is_program_data, survey
from tests.cluster.shell.projects import FINAL_STATES, Host, Outcome, git_init, in_shell, p2pctl
from tests.cluster.shell.rules import Messages, State, Times
from tests.support.nodes import NodeProcess, wait_until

CAMPAIGN = pytest.mark.campaign("properties")
SEEDS_PER_HOST = math.ceil(int(os.environ.get("P2P_CAMPAIGN", "60")) / len(Host))
SEEDS = [0, *(pytest.param(seed, marks=CAMPAIGN) for seed in range(1, SEEDS_PER_HOST))]
HOSTS = [Host.REMOTE, *(pytest.param(host, marks=CAMPAIGN) for host in Host if host is not Host.REMOTE)]
ROUNDS = 5
ROUNDS_IN_CI = 3
SCRIPTS = ("train.py", "train.py", "train.py", "evaluate.py")


@pytest.fixture(scope="module", params=HOSTS, ids=lambda host: host.name.lower())
def host(request: pytest.FixtureRequest) -> Host:
    return request.param


@pytest.mark.parametrize("seed", SEEDS)
def test_run_leaves_the_same_project_as_a_shell(node: NodeProcess, home: Path, host: Host, seed: int) -> None:
    """Parties that act at the same time keep to different parts of the project, so the shell can run them in turn.
    A local trial only saves the model, because a job would not get its other ignored files."""
    user = User(node, home, host, seed, twin=home / "shell")
    draw, twin, times = user.draw, home / "shell", (Times(), Times())
    for number in range(1, user.rounds + 1):
        user.edit(draw.edits(user.top, draw.random.randint(0, 3), adds_ignored=False))
        names, edits_meanwhile = user.choose_scripts(), draw.random.random() < 0.4
        areas = draw.areas(len(names) + edits_meanwhile)
        programs = [user.write_program(name, area) for name, area in zip(names, areas, strict=False)]
        if draw.random.random() < 0.5:
            user.run_locally(programs[0].as_trial(1))
        expected = [in_shell(command_of(program), twin / program.start) for program in programs]
        if len(areas) == 1:
            outcomes = [user.run(programs[0])]
        else:
            jobs = [user.wait(user.detach(program)) for program in programs]
            if edits_meanwhile:
                user.edit(draw.edits(user.top, 4, areas[-1], adds_ignored=False))
            with ThreadPoolExecutor() as pool:
                outcomes = list(pool.map(user.attach, jobs))

        shell, run = user.comparable(survey(twin), survey(user.top))
        user.check(*map(same_outcome, expected, outcomes), rules.same_versions(shell, run))
        file_times = (
            known.of_files(state, f"round {number}") for known, state in zip(times, (shell, run), strict=True)
        )
        user.check(rules.unequal("the time of", *file_times), rules.same_order_of_folders(shell, run))


@pytest.mark.parametrize("seed", SEEDS)
def test_no_content_is_lost_and_every_difference_is_named(node: NodeProcess, home: Path, host: Host, seed: int) -> None:
    """Jobs continue or start afresh, and collide with each other, with local runs and with the user. The shell gets the
    files that the job got, so a difference is either a withheld file or a decision about the files that come back."""
    user = User(node, home, host, seed)
    draw = user.draw
    for _ in range(user.rounds):
        user.edit(draw.edits(user.top, draw.random.randint(0, 3), adds_ignored=True))
        first, *others = user.choose_scripts()
        programs = [user.write_program(first)]
        trial = draw.random.choice(["before", "before", "meanwhile", None, None])
        if trial == "before":
            user.run_locally(programs[0].as_trial())
        programs += map(user.write_program, others)
        submitted = shutil.copytree(user.top, home / "submitted", symlinks=True)
        at_submission = change_times(user.top)
        options = [] if draw.random.random() < 0.5 else ["--no-continue"]
        jobs = [user.detach(program, *options) for program in programs]
        replays = {job.id: Replay(user.wait(job), user.output_of(job), submitted) for job in jobs}
        user.check(rules.unequal("before its files came back, the ctime of", at_submission, change_times(user.top)))
        if trial == "meanwhile":
            user.run_locally(programs[0].as_trial(3))
        if draw.random.random() < 0.5:
            written = (path for replay in replays.values() for path in rules.changed(replay.given, replay.left))
            user.edit(draw.edits(user.top, 4, favoured=sorted(filter(is_program_data, written)), adds_ignored=True))
        edited = newly_written(survey(submitted), survey(user.top))

        for job in draw.random.sample(jobs, len(jobs)):
            replay = replays[job.id]
            untouched = dict(at_submission.items() & change_times(user.top).items())
            here = survey(user.top)
            outcome = user.attach(job)
            after = survey(user.top)
            if host is Host.FIXED_MODES:
                assert replay.shown[".gitignore"].mode == "666"
                user.check(rules.no_mode_comes_back(survey(submitted), here, after))
            given, shown, left, here, after = user.comparable(replay.given, replay.shown, replay.left, here, after)
            messages = Messages(outcome.err, job.program.start)
            all_messages = Messages(job.messages + outcome.err, job.program.start)
            not_given = Messages("".join(re.findall("error: the job did not get .*", outcome.err)), job.program.start)
            user.check(
                rules.same_versions(given, shown),
                rules.unequal("the uploaded time of", *map(exact_times, (given, shown))),
                same_outcome(replay.outcome._replace(code=replay.outcome.code or int(not not_given.is_empty)), outcome),
                rules.withheld_is_named(survey(submitted), shown, all_messages),
                rules.nothing_is_lost(here, after, outcome.err),
                rules.untouched_is_replaced(shown, left, after, untouched, not_given),
                rules.users_files_stay(shown, here, after, user.results),
                rules.edits_stay(shown, here, after, edited),
                rules.changes_are_named(here, after, messages),
                rules.is_merged(shown, left, here, after, messages, user.results if options else ()),
            )
            user.results.update(rules.changed(shown, left))
        shutil.rmtree(submitted)


@CAMPAIGN
@pytest.mark.parametrize("seed", range(math.ceil(SEEDS_PER_HOST / 5)))
def test_crash_during_a_later_save_brings_back_the_last_complete_one(
    node: NodeProcess, home: Path, host: Host, seed: int, tmp_path: Path
) -> None:
    """The other tests crash during a first save. Here the node has a snapshot, which is compared with a shell in which
    the program stops before the save. A snapshot deletes nothing, so a file may have to go to the run's folder."""
    user = User(node, home, host, seed, twin=home / "shell")
    draw = user.draw
    program = draw.program(user.top, "train.py", has_git=False, may_crash=False)
    saved = tmp_path / "saved"
    go_on = tmp_path / "go-on"
    lines = [*program.lines, f"open({str(saved)!r}, 'w').close()", "save('last.pt', 'complete')"]
    user.run_locally(replace(program, lines=["save('last.pt', 'trial')"]))
    name = draw.random.choice(["last.pt", "last.pt", "last.pt.tmp", "next.pt"])
    # A new name has no earlier version to compare with. Only its format shows that a file of torch.save is unfinished.
    half = "PK\x03\x04half" if name == "next.pt" else "half"
    program = replace(
        program, lines=[*lines, f"wait_for({str(go_on)!r})", f"save_half({name!r}, {half!r})", draw.crash()]
    )
    user.store(program)
    here = survey(user.top)
    job = user.detach(program)

    def has_snapshot() -> bool:
        snapshot = node.job(job.id).get("snapshot")
        return bool(snapshot) and saved.exists() and snapshot["at"] > saved.stat().st_mtime

    wait_until(has_snapshot)
    go_on.touch()
    outcome = user.attach(job)
    perform(lines, home / "shell")
    here, shell, after = user.comparable(here, survey(home / "shell"), survey(user.top))
    messages = Messages(outcome.err)
    user.check(
        rules.unequal("the model", *(models_in(state) for state in (shell, after))),
        rules.snapshot_came_back(here, shell, after, messages),
        rules.nothing_is_lost(here, after, outcome.err),
        rules.changes_are_named(here, after, messages),
    )


def models_in(state: State) -> dict[str, str]:
    return {
        path: entry.content
        for path, entry in state.items()
        if rules.is_below(path, operations.MODELS) and path.endswith(".pt")
    }


def change_times(top: Path) -> dict[str, int]:
    return {path: (top / path).lstat().st_ctime_ns for path, entry in survey(top).items() if entry.kind != FOLDER}


def newly_written(before: State, after: State) -> list[str]:
    """The files with a content that no file had before, and that no job writes too."""
    known = {"", *(entry.content for entry in before.values())}
    return [path for path, entry in after.items() if entry.kind == operations.FILE and entry.content not in known]


def command_of(program: Program) -> list[str]:
    script = posixpath.relpath(f"/{CODE}/{program.name}", f"/{program.start}")
    return [sys.executable, "-BS", script, *program.arguments]


def same_outcome(shell: Outcome, run: Outcome) -> Iterable[str]:
    """The first line of the output has the job's files, with their times."""
    summaries = ({"exit code": outcome.code, "output": outcome.out.partition("\n")[2]} for outcome in (shell, run))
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
    """Works in the project at `top`, makes the same edits in its `twin`, and keeps a transcript."""

    def __init__(self, node: NodeProcess, home: Path, host: Host, seed: int, twin: Path | None = None) -> None:
        self._host = host
        self.results: set[str] = set()  # the paths that jobs have changed
        self.rounds = ROUNDS if seed else ROUNDS_IN_CI
        seed = seed * len(Host) + host
        self.top, self.draw = home / "project", Generator(seed)
        self._node, self._tops, self._has_git = node, [self.top, *filter(None, [twin])], seed % 4 != 3
        self._transcript = [f"# seed {seed}, {'with' if self._has_git else 'without'} git; ignored: {IGNORE_RULES!r}"]
        for top in self._tops:
            (top / CODE).mkdir(parents=True)
            shutil.copy2(operations.__file__, top / CODE)
            operations.tick()
            (top / ".gitignore").write_text(IGNORE_RULES)
            (top / ANSWERS).touch()
            operations.tick()
            if twin:  # the job must get the model of a local trial, as the shell does
                (top / ".p2pignore").write_text(f"!/{operations.MODELS}/\n")
                operations.tick()
        self.edit(self.draw.first_files(self.top))
        if self._has_git:
            git_init(self.top)

    def check(self, *violations: Iterable[str]) -> None:
        if found := list(chain(*violations)):
            pytest.fail("\n".join([*self._transcript, "", *(f"WRONG: {line}" for line in found)]), pytrace=False)

    def edit(self, lines: Sequence[str]) -> None:
        self._note("# the user, at the top:", lines)
        for top in self._tops:
            perform(lines, top)

    def comparable(self, *states: State) -> list[State]:
        return [rules.without_modes(state) if self._host is Host.FIXED_MODES else state for state in states]

    def choose_scripts(self) -> list[str]:
        """Two for concurrent runs."""
        return ["train.py", "other.py"] if self.draw.random.random() < 0.3 else [self.draw.random.choice(SCRIPTS)]

    def write_program(self, name: str, area: Area = everywhere) -> Program:
        program = self.draw.program(self.top, name, area, has_git=self._has_git)
        self.store(program)
        return program

    def store(self, program: Program) -> None:
        self._note(f"# {CODE}/{program.name}:", program.lines)
        for top in self._tops:
            (top / CODE / program.name).write_text(program.text)
            operations.tick()

    def run_locally(self, program: Program) -> None:
        self.store(program)
        self._note(f"$ cd {shlex.quote(program.start)} && python {program.name}", [])
        for top in self._tops:
            in_shell(command_of(program), top / program.start)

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
        if asked := re.search(r"to send them, add to .*\n((?:    .*\n)+)", outcome.err):
            known = (self.top / ANSWERS).read_text()
            self.check(["the question was asked twice"] if asked[1] in known else [])
            (self.top / ANSWERS).write_text(known + asked[1])
            return self._run(folder, *words)
        return outcome

    def _note(self, heading: str, lines: Sequence[str]) -> None:
        self._transcript += [heading, *(f"    {line}" for line in lines)]
