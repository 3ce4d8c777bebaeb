"""Tells the parts of an image's ENTRYPOINT apart. Runs in the container.

A *launcher*, such as tini or a script that ends with ``exec "$@"``, prepares the process and runs its arguments. What
follows it is the *program*. Running an entry point to find that out could start a training, so it is only read.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from p2p.runner.linux import process_tree, processes

SHELLS = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})
_WITH_USER = frozenset({"gosu", "su-exec"})
_WITH_RUN = frozenset({"conda", "mamba", "micromamba", "pdm", "pipenv", "pixi", "poetry", "uv"})
_INITS = frozenset({"catatonit", "docker-init", "dumb-init", "tini", "tini-static"})
_LAUNCHERS = _WITH_USER | _WITH_RUN | _INITS | {"env", "setpriv", "sudo", "xvfb-run"}
_WITH_VALUE = frozenset({"-n", "--name", "-p", "--prefix", "-e", "--environment", "-u", "--user", "--reuid", "--regid"})
_ARGUMENTS = re.compile(r"""["']?\$\{?(?:[@*]|\w+\[@\])""")
_KEYWORDS = frozenset({"exec", "eval", "then", "else", "do", "--", "{"})
SCRIPT_BYTES, MOST_NESTED = 64 << 10, 4


def split(words: Sequence[str], path: str, cwd: str, depth: int = 0) -> tuple[list[str], list[str]]:
    """The launcher and the program. Scripts are looked for in `cwd` and in the search `path`."""
    at = 0
    while at < len(words) and depth < MOST_NESTED and (length := _launcher_length(words[at:], path, cwd, depth)):
        at += length
    return list(words[:at]), list(words[at:])


def _launcher_length(words: Sequence[str], path: str, cwd: str, depth: int) -> int:
    name, at = Path(words[0]).name, 1
    if name in _LAUNCHERS:
        if name in _WITH_RUN and "run" not in words[1:2]:
            return 0
        at += name in _WITH_USER | _WITH_RUN
        while at < len(words) and (words[at].startswith("-") or "=" in words[at]):
            at += 1 + (words[at] in _WITH_VALUE)
        return at
    if name not in SHELLS:
        text = _read(words[0] if "/" in words[0] else shutil.which(words[0], path=path) or "", cwd)
        is_script = not SHELLS.isdisjoint(re.split(r"[/\s]", text.partition("\n")[0])) and text.startswith("#!")
        return int(is_script and _runs_arguments(text, path, cwd, depth))
    while at < len(words) and words[at].startswith("-"):
        at += 1 + bool(re.fullmatch(r"-\w*o", words[at]))
    if at >= len(words):
        return 0
    if not any(re.fullmatch(r"-\w*c\w*", word) for word in words[1:at]):
        return (at + 1) * _runs_arguments(_read(words[at], cwd), path, cwd, depth)
    # The word after an inline script is its $0.
    return (at + 2) * _runs_arguments(words[at].replace("$0", "$@"), path, cwd, depth)


def _runs_arguments(script: str, path: str, cwd: str, depth: int) -> bool:
    """Whether the script has its arguments in the place of a command."""
    lines = re.sub(r"(?m)^\s*#.*|\\\n", "", script)
    for words in map(str.split, re.split(r"[;&|\n]", lines)):
        at = next((at for at, word in enumerate(words) if _ARGUMENTS.match(word)), None)
        before = [word.strip("\"'") for word in words[:at] if word not in _KEYWORDS]
        if at is not None and not split(before, path, cwd, depth + 1)[1]:
            return True
    return False


def _read(file: str, cwd: str) -> str:
    with suppress(OSError), Path(cwd, file).open("rb") as opened:
        return opened.read(SCRIPT_BYTES).decode(errors="replace")
    return ""


def environment_behind(main: int, given: Mapping[str, str]) -> dict[str, str]:
    """The variables of the first process from `main` down that is no launcher or shell, and so has what the entry point
    has activated. They are the `given` ones if that process hides them."""
    newest = {stat.parent: stat.pid for stat, _ in sorted(process_tree.members({main: True}), key=lambda m: m[0].start)}
    pid, found = main, dict(given)
    while True:
        with suppress(OSError):
            entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
            env = {name: value for name, _, value in (os.fsdecode(entry).partition("=") for entry in entries) if name}
            found = env if "P2P_JOB_ID" in env else found
        names = {processes.name_of(pid), Path(processes.command_of(pid).partition(" ")[0]).name}
        if pid not in newest or names.isdisjoint(SHELLS | _LAUNCHERS):
            return found | {"PWD": given.get("PWD", "/")}
        pid = newest[pid]
