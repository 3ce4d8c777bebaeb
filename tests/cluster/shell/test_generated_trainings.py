"""A generated training reads variables and ignored files, and is run several times, with interruptions and errors.
Either the project equals that of an undisturbed shell, or ``p2pctl run`` fails and names the cause.

``P2P_CAMPAIGN=N`` runs N seeds. A failure prints all that the user did.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path

import pytest

from tests.cluster.shell import operations, rules
from tests.cluster.shell.operations import ANSWERS, survey
from tests.cluster.shell.projects import Outcome, git_init, in_shell, p2pctl
from tests.cluster.shell.trainings import UNREAD, UNUSED, WAITING, Disturbance, Run, Training
from tests.support.nodes import NodeProcess, queue_of, wait_until
from tests.support.platforms.programs import needs

SEEDS_IN_CI = 4
SEEDS = [
    seed if seed < SEEDS_IN_CI else pytest.param(seed, marks=pytest.mark.campaign("properties"))
    for seed in range(int(os.environ.get("P2P_CAMPAIGN", "60")))
]
RETRIES = ("--max-attempts", "3", "--retry-backoff", "0")  # without them, an early error is final


@pytest.mark.parametrize("seed", SEEDS)
def test_result_is_that_of_an_undisturbed_shell_or_run_names_the_cause(
    node: NodeProcess, home: Path, tmp_path: Path, seed: int
) -> None:
    """A program that resumes, or that does its work again, must always succeed."""
    needs("make")
    training = Training(seed)
    user = User(node, home, tmp_path, training)
    for run in training.runs:
        user.edit(run.edits)
        if training.questions and run is training.runs[0]:
            user.answer_question(run)
        expected = user.run_in_shell(run)
        outcome = user.run_on_cluster(run)
        if outcome.code and training.style.unsafe and user.was_disturbed:
            user.check(names_the_cause(training.style.unsafe, outcome))
            return
        user.check(
            [f"run exited with {outcome.code}"] if outcome.code else [],
            rules.same_versions(expected, survey(user.top)),
            names_the_variables(training, run, outcome),
        )


def names_the_cause(file: str, outcome: Outcome) -> Iterable[str]:
    causes = ("added to its restored", "interrupted while it was writing", "failed after it wrote")
    if not any(f"{cause} {file}" in outcome.err.replace("'", "") for cause in causes):
        yield f"run exited with {outcome.code}, and does not blame {file}"


def names_the_variables(training: Training, run: Run, outcome: Outcome) -> Iterable[str]:
    for variable in training.variables:
        if not variable.is_asked and f"{variable.name}={run.variables[variable.name]}" not in outcome.err:
            yield f"run does not name the value of {variable.name}"


class User:
    """Works in the project at `top`, and in a twin for the shell. The twin lacks what the user's answer leaves out."""

    def __init__(self, node: NodeProcess, home: Path, control: Path, training: Training) -> None:
        self._node, self._control, self._training = node, control, training
        self.top, self._twin = home / "project", home / "shell"
        self._left_out = [] if training.sends else training.questions
        self.was_disturbed = False  # in the last run
        self._transcript = [f"# a program that {training.style.name}, {'with' if training.has_git else 'without'} git"]
        self.edit(training.files(control))
        if training.has_git:
            git_init(self.top)

    def check(self, *violations: Iterable[str]) -> None:
        if found := list(chain(*violations)):
            pytest.fail("\n".join([*self._transcript, "", *(f"WRONG: {line}" for line in found)]), pytrace=False)

    def edit(self, files: Mapping[str, str]) -> None:
        operations.tick()
        for path, text in files.items():
            self._note(f"# {path}:", text)
            for top in (self.top, self._twin):
                (top / path).parent.mkdir(parents=True, exist_ok=True)
                (top / path).write_text(text)
        operations.tick()

    def answer_question(self, run: Run) -> None:
        """Without a terminal, nothing may start. One answer must then be enough for all runs."""
        before = survey(self.top), queue_of(self._node).keys()
        outcome = self._run(run)
        purpose = "send them" if self._training.sends else "leave them out"
        lines = re.search(rf"to {purpose}, add to .*\n((?:    .*\n)+)", outcome.err)
        self.check(
            [] if lines and outcome.code == 2 else [f"run did not ask about {self._training.questions}"],
            [] if before == (survey(self.top), queue_of(self._node).keys()) else ["a job started without an answer"],
            ["run asked about a file that no code names"] if Path(UNUSED).parts[0] in outcome.err else [],
        )
        assert lines
        (self.top / ANSWERS).write_text(re.sub("(?m)^ +", "", lines[1]))

    def run_in_shell(self, run: Run) -> rules.State:
        """Returns the project that the user expects."""
        if run.starts_afresh:
            shutil.rmtree(self._twin / "out")
        hidden = [path for path in self._training.data.ignored if path in self._left_out]
        for number, path in enumerate(hidden):
            (self._twin / path).rename(self._twin.with_name(f"hidden-{number}"))
        variables = {name: value for name, value in run.variables.items() if name not in self._left_out}
        outcome = in_shell(self._training.style.command, self._twin, **variables)
        assert outcome.code == 0, outcome.err
        for number, path in enumerate(hidden):
            self._twin.with_name(f"hidden-{number}").rename(self._twin / path)
        return survey(self._twin)

    def run_on_cluster(self, run: Run) -> Outcome:
        known, waiting = queue_of(self._node).keys(), self._control / WAITING
        for step, disturbance in run.disturbances.items():
            self._note(f"# {disturbance} at step {step}", "")
            (self._control / str(step)).write_text(disturbance)
        with ThreadPoolExecutor() as pool:
            running = pool.submit(self._run, run)
            while wait_until(lambda: running.done() or waiting.exists()) and not running.done():
                job = waiting.read_text()
                waiting.unlink()
                assert p2pctl(self._node, self.top, "jobs", "release", job).code == 0
        unreached = list(self._control.iterdir())
        self.was_disturbed = len(unreached) < len(run.disturbances)
        for order in unreached:
            order.unlink()
        for job in queue_of(self._node).keys() - known:
            self.check(f"the job got {name}" for name in UNREAD if name in str(self._node.job(job)))
        return running.result()

    def _run(self, run: Run) -> Outcome:
        style = self._training.style
        has_errors = bool(set(run.disturbances.values()) - {Disturbance.RELEASE})
        options = [*style.options, *RETRIES * has_errors, *["--no-continue"] * run.starts_afresh]
        words = ["run", *options, "--", *style.command]
        outcome = p2pctl(self._node, self.top, *words, **run.variables, **UNREAD)
        assignments = [f"{name}={shlex.quote(value)}" for name, value in run.variables.items()]
        self._note(" ".join(["$", *assignments, "p2pctl", shlex.join(words)]), outcome.err)
        return outcome

    def _note(self, heading: str, text: str) -> None:
        self._transcript += [heading, *(f"    {line}" for line in text.splitlines())]
