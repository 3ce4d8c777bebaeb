"""Finds the Python in whose environment the user's program runs, because the engine must run in the same one."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from p2p.system.exit_codes import NOT_FOUND, as_shell

_PYTHON = re.compile(r"(p2p-)?python[0-9.]*")
_SCRIPT = re.compile(r"^# /// script\s*$", re.MULTILINE)  # PEP 723: inline script dependencies
_OPTION_WITH_VALUE = re.compile(r"^ +(?:(-\w), )?(--[\w-]+) <", re.MULTILINE)  # as in "  -p, --python <PYTHON>"
_SEARCH = """
import importlib.util, re, sys
if importlib.util.find_spec({module!r}) is None:
    sys.exit(3)
if {oldest}:
    from importlib.metadata import version
    sys.exit(4 if tuple(map(int, re.findall("[0-9]+", version({module!r})))) < {oldest} else 0)
"""


class DriverCommand(NamedTuple):
    """A user's command, split into its interpreter and its program."""

    python: list[str]  # starts the Python of its environment; arguments may follow
    program: list[str]  # the command to run inside that environment

    @property
    def module_path(self) -> str:
        """The PYTHONPATH with which a worker finds the modules beside the program. Python adds it only for the
        program."""
        script = next((word for word in self.program if word.endswith(".py")), "here")
        return os.pathsep.join(filter(None, [str(Path(script).absolute().parent), os.environ.get("PYTHONPATH")]))


def taken_apart(command: Sequence[str]) -> DriverCommand:
    """Splits ``python …``, ``/path/python …`` or ``uv run …``. Any other program is assumed to use the job's
    ``python``."""
    if Path(command[0]).name == "uv" and command[1:2] == ["run"]:
        return _of_uv(command[0], list(command[2:]))
    is_python = _PYTHON.fullmatch(Path(command[0]).name) is not None
    return DriverCommand([command[0]] if is_python else ["python"], list(command))


def _of_uv(uv: str, words: list[str]) -> DriverCommand:
    at, with_value = 0, _options_with_value(uv)
    while at < len(words) and words[at].startswith("-"):
        at += 2 if words[at] in with_value else 1
    options, program = words[:at], words[at:]
    as_module = any(option in ("-m", "--module") for option in options)
    as_script = any(option in ("-s", "--script") for option in options)
    options = [option for option in options if option not in ("-m", "--module", "-s", "--script")]
    if as_module:
        program = ["python", "-m", *program]
    elif as_script or (program and program[0].endswith(".py")):
        options += _needs_of(program[0])
        program = ["python", *program]
    return DriverCommand([uv, "run", *options, "python"], program)


def _options_with_value(uv: str) -> set[str]:
    """Reads them from the help of the job's own uv, because new versions add some. `lacks` reports a missing uv."""
    env = os.environ | {"NO_COLOR": "1"}
    try:
        shown = subprocess.run([uv, "run", "--help"], env=env, capture_output=True, text=True, check=False).stdout
    except OSError:
        return set()
    return {name for names in _OPTION_WITH_VALUE.findall(shown) for name in names}


def _needs_of(script: str) -> list[str]:
    """The options of ``uv run`` that give another program this script's inline dependencies."""
    try:
        says = _SCRIPT.search(Path(script).read_text(encoding="utf-8", errors="replace")) is not None
    except OSError:
        return []
    return ["--no-project", "--with-requirements", script] if says else []


def lacks(python: Sequence[str], module: str, package: str, oldest: tuple[int, ...] = ()) -> tuple[int, str] | None:
    """An exit code and a message if this Python or the module is missing, else None. The form of the message makes the
    queue try other nodes. `oldest` is the module's first release that can authenticate its connections."""
    search = _SEARCH.format(module=module, oldest=oldest)
    named = shlex.join(python)
    try:
        code = subprocess.run([*python, "-c", search], stdin=subprocess.DEVNULL, check=False).returncode
    except OSError as error:
        return NOT_FOUND, f"p2p-engine: {named} cannot be started: {error.strerror}"
    if code == 0:
        return None
    if code == 4:
        version = ".".join(map(str, oldest))
        return 1, (
            f"p2p-engine: the {module} of {named} is older than {version}, so it would let anyone who can reach its "
            f"ports run code: install '{package}>={version}' there"
        )
    if code != 3:
        return as_shell(code), f"p2p-engine: {named} does not work (exit code {code})"
    return 1, (
        f"ModuleNotFoundError: {named} has no {module}: install {package} there, or submit "
        f"`uv run --with '{package}' …`, which brings it along"
    )
