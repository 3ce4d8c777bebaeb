"""Draws a training: what it reads, what it does with its earlier files, and what disturbs each of its runs.

Every row that it writes depends on its step, its variables and its data, so any difference shows in its files.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from textwrap import dedent
from typing import NamedTuple

PYTHON = (sys.executable, "-BS", "train.py")
STEPS = "steps.txt"  # the user raises this number to train further
WAITING = "waiting"  # in the control folder: the id of a job that waits for its release
ERROR_CODE = 7

PRELUDE = """\
import glob, os, signal, sys, time, zlib

def read(path):
    with open(path) as file:
        return file.read()

def write(path, text, mode="w"):
    with open(path, mode) as file:
        file.write(text)

def save(path, text):
    write(path + ".tmp", text)
    os.replace(path + ".tmp", path)

def reach(step):
    # The test orders a disturbance with a file outside the project. Each happens once.
    if os.path.exists(order := os.path.join({control!r}, str(step))):
        what = read(order)
        os.remove(order)
        if what == "release":
            save(os.path.join({control!r}, {waiting!r}), os.environ["P2P_JOB_ID"])
            signal.pause()
        if what == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        print("RuntimeError: the loss diverged", file=sys.stderr)
        os._exit({error_code})

def row(step, state=""):
    return f"{{step}},{{zlib.crc32(repr([step, state, settings, rows]).encode()):08x}}\\n"

settings = [{settings}]
rows = [read(path) for path in sorted({data}) if os.path.isfile(path)]
steps = int(read({steps!r}))
os.makedirs("out", exist_ok=True)
time.sleep(0.03)  # no training saves within the clock tick in which it has started
"""


class Disturbance(StrEnum):
    RELEASE = "release"
    ERROR = "error"
    KILL = "kill"


class Style(NamedTuple):
    """How a program treats its earlier files. A job may fail only if it has an `unsafe` file, which it must name."""

    name: str
    code: str
    unsafe: str | None = None
    command: Sequence[str] = PYTHON
    options: Sequence[str] = ()


_STREAMS = """
    with open("out/scores.csv", "w", buffering=1) as file:
        for step in range(steps):
            file.write(row(step))
            reach(step)
"""
_SAVES_EACH_STEP = """
    state = ""
    for step in range(steps):
        save("out/model.pt", state := row(step, state))
        reach(step)
"""
_REPORT = """\
ifeq ($(MAKECMDGOALS),report)
.PRECIOUS: out/%
endif
report: out/model.pt
\tcksum $< > out/score.txt
"""
_EACH_ITEM = """
    for step in range(steps):
        if not os.path.exists(path := f"out/item-{step}.csv"):
"""
STYLES = (
    Style(
        "loads its checkpoint",
        """
        state = read("out/last.pt") if os.path.exists("out/last.pt") else "-1,"
        for step in range(int(state.split(",")[0]) + 1, steps):
            save("out/last.pt", state := row(step, state))
            reach(step)
        """,
    ),
    Style(
        "starts over and appends",
        """
        for step in range(steps):
            write("out/scores.csv", row(step), "a")
            reach(step)
        """,
        unsafe="out/scores.csv",
    ),
    Style("streams into a target of make", _STREAMS, unsafe="out/scores.csv", command=("make", "out/scores.csv")),
    Style(
        "counts its rows",
        """
        done = read("out/scores.csv").count("\\n") if os.path.exists("out/scores.csv") else 0
        for step in range(done, steps):
            write("out/scores.csv", row(step), "a")
            reach(step)
        """,
    ),
    Style("writes its table again", _STREAMS),
    Style(
        "is skipped if its model exists",
        _SAVES_EACH_STEP,
        unsafe="out/model.pt",
        command=("sh", "-ec", f"[ -f out/model.pt ] || {' '.join(PYTHON)}; cksum out/model.pt > out/score.txt"),
    ),
    Style(
        "resumes with an option",
        """
        state = read(sys.argv[2]) if sys.argv[1:] else "-1,"
        for step in range(int(state.split(",")[0]) + 1, steps):
            save(f"out/epoch-{step}.ckpt", state := row(step, state))
            reach(step)
        """,
        options=("--resume-with", "--resume out/epoch-*.ckpt"),
    ),
    Style(
        "starts over and appends to an open file",
        _STREAMS.replace('"w"', '"a"'),
        unsafe="out/scores.csv",
    ),
    Style("trains again from the start", _SAVES_EACH_STEP),
    Style("saves into a target of make", _SAVES_EACH_STEP, unsafe="out/model.pt", command=("make", "out/model.pt")),
    Style(
        "empties its table and appends",
        """
        write("out/scores.csv", "step,score\\n")
        for step in range(steps):
            write("out/scores.csv", row(step), "a")
            reach(step)
        """,
    ),
    Style(
        "skips finished items",
        _EACH_ITEM
        + """\
            write(path + ".tmp", row(step))
            reach(step)
            os.replace(path + ".tmp", path)
        """,
    ),
    Style(
        "skips items that it has started",
        _EACH_ITEM
        + """\
            with open(path, "w", buffering=1) as file:
                file.write(row(step))
                reach(step)
                file.write(row(step, "rest"))
        """,
        unsafe="out/item-",
    ),
    Style(
        "renames a finished target of make",
        _STREAMS.replace("scores.csv", "scores.csv.tmp") + '    os.replace("out/scores.csv.tmp", "out/scores.csv")',
        command=("make", "out/scores.csv"),
    ),
    Style(  # unlike make, a script does not delete its target at a signal
        "is skipped if its table exists",
        _STREAMS,
        unsafe="out/scores.csv",
        command=("sh", "-c", f"[ -f out/scores.csv ] || {' '.join(PYTHON)}"),
    ),
    Style("saves into a precious target of make", _SAVES_EACH_STEP, unsafe="out/model.pt", command=("make", "report")),
)


class Variable(NamedTuple):
    """One of the user's shell. The code reads it with `expression`. Each run draws one of the `values`."""

    name: str
    expression: str
    values: Sequence[str]
    is_asked: bool = False


VARIABLES = (
    Variable("RATE", 'os.environ.get("RATE", "0.1")', ("0.001", "3e-4", "-1")),
    Variable("OPTIMIZER", "os.getenv('OPTIMIZER')", ("adam", "sgd", "")),
    Variable("layers", 'os.environ.get("layers")', ("2", "64,64")),
    Variable("TEMP", 'os.getenv("TEMP", 1)', ("0.7", "2")),
    Variable("CFG_DEPTH", '[v for k, v in os.environ.items() if k.startswith("CFG_")]', ("3", "deep")),
    Variable("PROMPT", 'os.environ.get("PROMPT")', ("a photo of {x}", "it's\n$HOME = é"), is_asked=True),
    Variable("SPLIT", 'os.path.expandvars("${SPLIT}")', ("train[:10%]", "train[:50%]"), is_asked=True),
)
UNREAD = {"UNRELATED": "1", "SERVICE_TOKEN": "hf_" + "a1" * 17}  # no job may get them


class Data(NamedTuple):
    """The code lists its files with `expression`. The `rule` of git ignores those that are `ignored`."""

    expression: str
    rule: str = ""
    ignored: Sequence[str] = ()
    tracked: Sequence[str] = ()


DATA = (
    Data('["rows.csv"]', tracked=["rows.csv"]),
    Data('["rows.csv"]', "*.bak", tracked=["rows.csv"]),
    Data('["local.cfg"]', "local.cfg", ["local.cfg"]),
    Data('glob.glob("data/*.dat")', "data/big-*", ["data/big-1.dat", "data/big-2.dat"], ["data/sample.dat"]),
    Data('os.path.join("data", name) for name in os.listdir("data")', "*.npy", ["data/a b.npy"], ["data/sample"]),
    Data('f"shards/{number:02}.bin" for number in range(3)', "shards/", ["shards/00.bin", "shards/02.bin"]),
    Data('glob.glob("**/*.jsonl", recursive=True)', "/corpus/raw", ["corpus/raw/en/a.jsonl"], ["corpus/b.jsonl"]),
)
UNUSED = "scratch/notes.md"  # it is ignored, and no code names it


class Run(NamedTuple):
    """Before it, the user writes the `edits`. `disturbances` has the step at which each one happens."""

    edits: Mapping[str, str]
    variables: Mapping[str, str]
    disturbances: Mapping[int, Disturbance]
    starts_afresh: bool


class Training:
    def __init__(self, seed: int) -> None:
        self._random = draw = random.Random(seed)
        self.style = STYLES[seed % len(STYLES)]
        self.variables = draw.sample(VARIABLES, draw.randint(0, 3))
        self.data = draw.choice(DATA)
        self.has_git, self._ignores_results = draw.random() < 0.75, draw.random() < 0.5
        self.sends = draw.random() < 0.75  # the answer to the question
        self.runs: list[Run] = []
        steps = 0
        for _ in range(draw.randint(2, 3)):
            done, steps = steps, steps + draw.randint(5, 8)
            self.runs.append(self._run(done, steps))

    @property
    def questions(self) -> list[str]:
        """The variables and files that only the user can decide about."""
        return [*(variable.name for variable in self.variables if variable.is_asked), *self.data.ignored]

    def files(self, control: Path) -> dict[str, str]:
        settings = ", ".join(variable.expression for variable in self.variables)
        prelude = PRELUDE.format(
            control=str(control),
            waiting=WAITING,
            error_code=ERROR_CODE,
            settings=settings,
            data=self.data.expression,
            steps=STEPS,
        )
        return {
            ".gitignore": "\n".join(["scratch/", self.data.rule, "out/" * self._ignores_results, ""]),
            "Makefile": f"out/%: {STEPS}\n\t{' '.join(PYTHON)}\n{_REPORT}",
            "train.py": prelude + dedent(self.style.code),
            **{path: f"the rows of {path}\n" for path in (*self.data.tracked, *self.data.ignored, UNUSED)},
        }

    def _run(self, done: int, steps: int) -> Run:
        """No disturbance follows the last step, because a failure stands if its retry finds nothing to do."""
        draw = self._random
        edits = {STEPS: str(steps)}
        if self.runs and draw.random() < 0.5:
            edits[draw.choice([*self.data.tracked, *self.data.ignored])] = f"new rows for {steps} steps\n"
        points = sorted(draw.sample(range(done, steps - 1), draw.choice([0, 1, 1, 2])))
        return Run(
            edits,
            {variable.name: draw.choice(variable.values) for variable in self.variables},
            {step: draw.choice(list(Disturbance)) for step in points},
            starts_afresh=bool(self.runs) and draw.random() < 0.2,
        )
