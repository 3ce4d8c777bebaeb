"""A week's commands with unchanged tools (train, test, train again, train further) leave the same project in a shell
and through ``p2pctl run``."""

from __future__ import annotations

import difflib
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatch
from itertools import chain, permutations
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster.shell import rules
from tests.cluster.shell.normal_form import NormalForm
from tests.cluster.shell.operations import FILE, survey, tick
from tests.cluster.shell.projects import Outcome, git_init, in_shell, p2pctl
from tests.cluster.shell.rules import Messages, State
from tests.lab import packages
from tests.support.nodes import NodeProcess
from tests.support.platforms.libraries import python_with, shared_python
from tests.support.platforms.programs import needs

SOURCES = Path(__file__).with_name("weeks")
IGNORE_RULES = "out/\nbuild/\noutputs/\nmultirun/\nlightning_logs/\nmlruns/\n*.db\n"
Folders = pytest.TempPathFactory


@dataclass(frozen=True)
class Day:
    """An argument with ``*`` stands for its first match. `result` matches the new files that do not depend on earlier
    runs. `continues` is the number of the earlier day of which the command names a file."""

    arguments: str
    edits: Mapping[str, str] = field(default_factory=dict)
    result: str = ""
    continues: int | None = None


@dataclass(frozen=True)
class Week:
    program: Callable[[Folders], Path | str]
    files: Mapping[str, str]
    days: Sequence[Day]


def source(name: str) -> str:
    return (SOURCES / name).read_text()


def frameworks(_: Folders) -> Path:
    return packages.ENVIRONMENTS / Path(packages.frameworks()).name / "bin/python"


def python_having(library: str) -> Callable[[Folders], Path]:
    return lambda folders: python_with(folders.mktemp("python") / "venv", library)


CHECKPOINT, METRICS = "lightning_logs/version_0/checkpoints/*.ckpt", "lightning_logs/*/metrics.csv"
WEEKS = {
    "make": Week(
        lambda _: needs("make"),
        {"Makefile": source("Makefile"), "data.txt": "b\na\n", "config.txt": "rate 1\n"},
        [
            Day("", result="out/model.txt"),
            Day("test"),
            Day("", edits={"config.txt": "rate 2\n"}, result="out/model.txt"),
            Day("further test"),
            Day("clean"),
        ],
    ),
    "hydra": Week(
        shared_python,
        {
            "train.py": source("with_hydra.py"),
            "config.yaml": "rate: 0.1\nsteps: 3\nmodel: null\nhydra: {job: {chdir: true}}\n",
        },
        [
            Day("train.py", result="*/model.txt"),
            Day("train.py steps=0 model=outputs/*/*/model.txt", continues=0),
            Day("train.py --multirun rate=0.2,0.3", result="*/model.txt"),
            Day("train.py model=multirun/*/*/0/model.txt", result="*/model.txt", continues=2),
        ],
    ),
    "optuna": Week(
        python_having("optuna==5.1.0"),
        {"search.py": source("with_optuna.py")},
        [
            Day("search.py fit first 1", result="best.json"),
            Day("search.py test first"),
            Day("search.py fit second 2", result="best.json"),
            Day("search.py fit first 3"),
        ],
    ),
    "mlflow": Week(
        python_having("mlflow==3.19.0"),
        {"train.py": source("with_mlflow.py"), "test.py": source("with_mlflow.py")},
        [
            Day("train.py fit first 0.1", result="*/model.txt"),
            Day("test.py test first"),
            Day("train.py fit second 0.2", result="*/model.txt"),
            Day("train.py further first"),
        ],
    ),
    "lightning": Week(
        frameworks,
        {"train.py": source("with_lightning.py")},
        [
            Day("train.py fit", result=METRICS),
            Day(f"train.py test --ckpt_path {CHECKPOINT}", continues=0),
            Day("train.py fit --model.rate 0.2", result=METRICS),
            Day(f"train.py fit --trainer.max_epochs 4 --ckpt_path {CHECKPOINT}", continues=2),
        ],
    ),
    "transformers": Week(
        frameworks,
        {"train.py": source("with_transformers.py"), "test.py": source("with_transformers.py")},
        [
            Day("train.py --max_steps 6", result="out/model.safetensors"),
            Day("test.py --do_eval"),
            Day("train.py --max_steps 6 --learning_rate 0.01", result="out/model.safetensors"),
            Day("train.py --max_steps 10 --resume_from_checkpoint out/checkpoint-6", continues=2),
        ],
    ),
}
IN_CI = ("make",)


class Evening(NamedTuple):
    """A command's outcome, and the project before and after it. `normal` is the normal form of `after`, and `days` has
    the day on which each of its files got its exact time."""

    command: str
    outcome: Outcome
    before: State
    after: State
    normal: State
    days: Mapping[str, int]


def live(week: Week, program: str, top: Path, run: Callable[[list[str]], Outcome]) -> Iterator[Evening]:
    top.mkdir()
    write(top, {".gitignore": IGNORE_RULES, **week.files})
    git_init(top)
    form, days = NormalForm(top), dict[int, int]()
    for number, day in enumerate(week.days):
        write(top, day.edits)
        before, command = survey(top), [program, *(expanded(word, top) for word in day.arguments.split())]
        outcome = run(command)
        normal = form.state(after := survey(top))
        files = {path: days.setdefault(entry.mtime_ns, number) for path, entry in normal.items() if entry.kind == FILE}
        yield Evening(shlex.join(command), outcome._replace(out=form.text(outcome.out)), before, after, normal, files)
        wait_for_new_folder_name(after)


def write(top: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        tick()
        (top / name).write_text(text)
    tick()


def expanded(word: str, top: Path) -> str:
    option, equals, pattern = word.rpartition("=")
    return f"{option}{equals}{min(top.glob(pattern)).relative_to(top)}" if "*" in word else word


def wait_for_new_folder_name(state: State) -> None:
    """Two runs of Hydra that start within one second share a folder."""
    while any(path.endswith(time.strftime("/%H-%M-%S")) for path in state):
        tick()


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=[] if name in IN_CI else [pytest.mark.campaign("libraries")]) for name in WEEKS],
)
def week(request: pytest.FixtureRequest) -> Week:
    return WEEKS[request.param]


@pytest.fixture(scope="module")
def program(week: Week, tmp_path_factory: Folders) -> str:
    return str(week.program(tmp_path_factory))


@pytest.fixture(scope="module")
def shell(week: Week, program: str, tmp_path_factory: Folders) -> list[Evening]:
    top = tmp_path_factory.mktemp("shell").resolve() / "project"
    evenings = list(live(week, program, top, lambda command: in_shell(command, top)))
    assert [evening.outcome for evening in evenings if evening.outcome.code] == []
    return evenings


def test_week_leaves_the_same_project(
    node: NodeProcess, home: Path, week: Week, program: str, shell: list[Evening]
) -> None:
    top = home / "project"
    evenings = live(week, program, top, lambda command: p2pctl(node, top, "run", "--", *command))
    for expected, evening in zip(shell, evenings, strict=True):
        check(evening, same_evening(expected, evening))


def test_week_of_fresh_starts_loses_nothing_and_names_every_difference(
    node: NodeProcess, home: Path, week: Week, program: str, shell: list[Evening]
) -> None:
    """Each training that needs no earlier one starts afresh. The projects are the same until a file is withheld."""
    top, written, is_like_shell = home / "project", [], True
    flags = ("--no-continue" if day.result and day.continues is None else "--continue" for day in week.days)
    evenings = live(week, program, top, lambda command: p2pctl(node, top, "run", "-v", next(flags), "--", *command))
    for number, (day, expected, evening) in enumerate(zip(week.days, shell, evenings, strict=True)):
        assert p2pctl(node, home, "fetch", "--code", "last", f"upload-{number}").code == 0
        shown, messages = survey(home / f"upload-{number}"), Messages(evening.outcome.err)
        is_like_shell &= shown.keys() >= evening.before.keys()
        written.append([path for path in rules.changed(evening.before, evening.after) if not rules.is_apart(path)])
        needed = evening.before.keys() & (written[day.continues] if day.continues is not None else ())
        check(
            evening,
            same_evening(expected, evening) if is_like_shell else (),
            (f"{path!a} belongs to the run that the command names, and was withheld" for path in needed - shown.keys()),
            result_came_back(day, expected, evening),
            rules.withheld_is_named(evening.before, shown, messages),
            rules.nothing_is_lost(evening.before, evening.after, evening.outcome.err),
            rules.changes_are_named(evening.before, evening.after, messages),
        )


def check(evening: Evening, *violations: Iterable[str]) -> None:
    if found := [f"WRONG: {line}" for line in chain(*violations)]:
        pytest.fail("\n".join([f"$ {evening.command}", evening.outcome.err, *found]), pytrace=False)


def same_evening(shell: Evening, run: Evening) -> Iterator[str]:
    yield from rules.unequal(
        "the program's", *({"exit code": outcome.code, "output": outcome.out} for _, outcome, *_ in (shell, run))
    )
    for path in rules.differing(shell.normal, run.normal):
        lines = ("\n".join(rules.version(outcome.normal, path) or ["absent"]).splitlines() for outcome in (shell, run))
        yield "\n".join(
            [f"{path!a} differs:", *list(difflib.unified_diff(*lines, "shell", "run", n=0, lineterm=""))[:30]]
        )
    yield from rules.unequal("the day of the last change to", shell.days, run.days)
    for first, second in permutations(shell.days.keys() & run.days.keys(), 2):
        # Two files may get the same time in one project and not in the other, because the kernel's clock is coarse.
        if is_older(shell, first, second) and is_older(run, second, first):
            yield f"{first!a} is older than {second!a} in the shell, and newer with run"


def is_older(evening: Evening, first: str, second: str) -> bool:
    return evening.normal[first].mtime_ns < evening.normal[second].mtime_ns


def result_came_back(day: Day, shell: Evening, run: Evening) -> Iterator[str]:
    results = [path for path in rules.differing(shell.before, shell.after) if fnmatch(path, day.result)]
    assert results or not day.result
    contents = {entry.content for path, entry in run.after.items() if not rules.is_apart(path)}
    for path in results:
        if shell.after[path].content not in contents:
            yield f"no file has what {path!a} has in the shell"
