"""The syntax of `resume_with`: which of its words name a path, and which commands can take the words. Pure.

The leader checks a job with these rules, and `p2p.worker.snapshots.restoring` looks for the paths in a snapshot.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from coordination.jobs.values.output_paths import WHOLE_DIRECTORY, is_on_host
from coordination.jobs.values.shell_commands import SHELLS, script_positions

MAX_WORDS = 100
MAX_PATH_CHARS = 4_096  # Linux's limit; the search for a path is quadratic
ANY_DEPTH = "**"
CHECKPOINTS, OUTPUTS, START = "P2P_CHECKPOINT_DIR", "P2P_OUTPUT_DIR", "PWD"
VARIABLE = re.compile(rf"\$(\{{)?(?P<name>{CHECKPOINTS}|{OUTPUTS}|{START})(?(1)\}}|\b)")
_KEY = re.compile(r"[-+]*[\w.-]+=")  # as in --resume=PATH, and in Hydra's +ckpt_path=PATH
_PATH_LIKE = re.compile(r"[/*]|^\.$|\.(?:pt|pth|ckpt|tar|pkl|safetensors|h5|keras|zip|bin|npz|msgpack|db|json|txt)$")
_NO_CHECKPOINT = re.compile(r"://|\.(?:ya?ml|toml|ini|cfg|gin|py)$")
_UNFILLED = re.compile(r"\$[A-Za-z_{(][\w}]*|\{[A-Za-z_][\w.-]*\}")
_READS_ARGUMENTS = re.compile(r"\$\{?[@*1-9#]|\bgetopts\b")


class PathWord(NamedTuple):
    """A word that names a path. The word is `before`, `top`, the path below that, and `after`.

    `top` is the directory of the `variable` as it was written, such as ``./`` or ``$P2P_OUTPUT_DIR/``. `steps` are the
    components below it, which may be patterns. They are None if no snapshot can contain the path."""

    before: str
    top: str
    variable: str
    steps: tuple[str, ...] | None
    after: str


def split(value: Any) -> Any:
    """Splits a text into words as a shell does, without expanding anything."""
    if not isinstance(value, str):
        return value
    try:
        return shlex.split(value)
    except ValueError as error:
        raise ValueError(f"cannot be split into arguments: {str(error).lower()}") from None


def path_in(word: str, outputs: Collection[str], cwd: str | None) -> PathWord | None:
    """The path in a word: the whole word, or what follows a key and ``=``. None if the word names no checkpoint."""
    if len(word) > MAX_PATH_CHARS:
        return None
    starts = [0]
    while key := _KEY.match(word, starts[-1]):
        starts.append(key.end())
    readings = [_reading(word, start, cwd, outputs) for start in starts]
    named = [output.lstrip("/") for output in outputs if output != WHOLE_DIRECTORY]
    for reading in readings:
        if (reading.variable != START and reading.steps is not None) or any(
            _overlap(reading.steps, path) for path in named
        ):
            return reading
    reading = readings[min(len(readings) - 1, 1)]
    value = word[len(reading.before) :].rstrip("\"'")
    if not (reading.top or _PATH_LIKE.search(value)) or _NO_CHECKPOINT.search(value):
        return None
    return reading if WHOLE_DIRECTORY in outputs else reading._replace(steps=None)


def _reading(word: str, start: int, cwd: str | None, outputs: Collection[str]) -> PathWord:
    value = word[start:]
    quote = value[0] if len(value) > 2 and value[0] == value[-1] in "\"'" else ""
    value = value[len(quote) : len(value) - len(quote)]
    top, variable = "./" if value.startswith("./") else "", START
    if found := VARIABLE.match(value):
        top, variable = f"{found[0]}/", found["name"]
    elif value.startswith("/") and any(_overlap(value.split("/"), path) for path in outputs if path.startswith("/")):
        top = "/"  # in a container
    elif cwd is not None and cwd.startswith("/"):
        top = inside if f"{value}/".startswith(inside := f"{posixpath.normpath(cwd).rstrip('/')}/") else top
    steps = tuple(step for step in value[len(top) :].split("/") if step not in ("", "."))
    is_inside = f"{value}/".startswith(top) if top else bool(value) and not is_on_host(value)
    after = "/" * value.endswith("/") + quote
    return PathWord(word[:start] + quote, top, variable, steps if is_inside and ".." not in steps else None, after)


def _overlap(steps: Sequence[str] | None, output: str) -> bool:
    """Whether a path may be this output, or lie below or above it."""
    for step, name in zip(steps or (), output.split("/"), strict=False):
        if step == ANY_DEPTH:
            return True
        if not matches(step, name):
            return False
    return steps is not None


def matches(step: str, name: str) -> bool:
    """As in a shell, a wildcard does not match a leading dot."""
    return step == name or (fnmatchcase(name, step) and (step.startswith(".") or not name.startswith(".")))


def covers(steps: Sequence[str], names: Iterable[str]) -> bool:
    """Whether the path with these `names` matches the `steps`, or is below a match."""
    reached = {0}  # the numbers of steps that can have matched so far
    for name in names:
        for at in range(min(reached, default=0), len(steps)):
            if at in reached and steps[at] == ANY_DEPTH:
                reached.add(at + 1)
        if len(steps) in reached:
            return True
        reached = {at if steps[at] == ANY_DEPTH else at + 1 for at in reached if matches(steps[at], name)}
    return len(steps) in reached


def check_paths(words: Sequence[str], outputs: Collection[str], cwd: str | None) -> list[str]:
    """Raises ValueError if the words could never be added. Returns warnings. Placeholders must be filled in."""
    paths = {word: path for word in words if (path := path_in(word, outputs, cwd)) is not None}
    for path in paths.values():
        if unfilled := _UNFILLED.search("/".join(path.steps or ())):
            raise ValueError(
                f"nothing fills in {unfilled[0][:80]}; a path can have params, patterns, "
                f"${CHECKPOINTS}, ${OUTPUTS} and ${START}"
            )
    outside = [word[len(path.before) :].rstrip("\"'") for word, path in paths.items() if path.steps is None]
    if not outside:
        return []
    if outside[0].startswith("-") and " " in outside[0]:
        raise ValueError(f"{outside[0][:200]!r} is one argument; give each argument as an item, or all as one string")
    problem = f"{outside[0][:200]!r} is in no declared output, so no checkpoint is looked for there"
    if len(outside) < len(paths):
        return [f"resume_with: {problem}; it is passed as written"]
    if is_on_host(outside[0]) or outside[0].startswith(("$", "..")):
        raise ValueError(f"{problem}; give a path below the directory where the job runs, or in ${CHECKPOINTS}")
    declared = f"give a path in {', '.join(outputs)[:200]}, or " if outputs else ""
    raise ValueError(f"{problem}; {declared}declare its directory as an output (--output)")


def check_command(command: Sequence[str], batch_script: str | None) -> None:
    """Raises ValueError if the command would ignore further arguments."""
    if command and command[0] == "p2p-call":
        raise ValueError("a function takes no command-line arguments; let it load its checkpoint if that exists")
    script = command[at] if (at := _script_position(command)) is not None else None
    if batch_script is not None and re.match(rf"#!.*\b(?:{'|'.join(SHELLS)})\b", batch_script):
        script = batch_script
    if script is not None and not _READS_ARGUMENTS.search(script):
        raise ValueError(
            'the shell script would ignore the arguments; put "$@" where they belong, as in: python train.py "$@"'
        )


def appended(command: Sequence[str], words: Sequence[str], env: Mapping[str, str]) -> list[str]:
    """The command with these further arguments, whose variables get their values from the job's environment."""
    name = ["sh"] if _script_position(command) == len(command) - 1 else []  # or the first argument would be $0
    return [*command, *name, *(VARIABLE.sub(lambda found: env[found["name"]], word) for word in words)]


def _script_position(command: Sequence[str]) -> int | None:
    """The position of SCRIPT in ``sh -c SCRIPT``, which may follow a launcher such as ``env`` or ``uv run``."""
    return next((script for _, script in script_positions(command)), None)
