"""Names what a program may read in the user's shell, and does not get in a job: ignored files and variables."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping, Sequence

from config import secret_names
from p2p.cli.ledger import memory_of
from p2p.cli.run import code_variables
from p2p.cli.run.opening import Opening
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.system.errors import Usage
from p2p.transfer.sending.choose import OWN
from p2p.transfer.sending.omitted import as_line

MOST_NAMED = 10  # unless the opening is verbose
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=", re.ASCII)
# These describe the machine or the session, or the job gets values of its own.
_NOT_SETTINGS = re.compile(
    r"_|PATH|HOME|(OLD)?PWD|USER(NAME|PROFILE)?|LOGNAME|SHELL|SHLVL|HOST(NAME)?|LANG(UAGE)?|TZ|TE?MP(DIR)?|(COLOR)?TERM"
    r"|COLUMNS|LINES|DISPLAY|EDITOR|VISUAL|PAGER|BROWSER|MAIL|PS\d|(LOCAL)?APPDATA|OS|SYSTEMROOT|COMSPEC|PATHEXT"
    r"|(NO|FORCE)_COLOR|VIRTUAL_ENV|(DY)?LD_LIBRARY_PATH|CUDA_(VISIBLE_DEVICES|HOME|PATH)|PYTHONUNBUFFERED|JAVA_HOME"
    r"|(LC|XDG|SSH|TERM|CONDA|PYENV|P2P|SLURM|BASH)_\w+|(HTTPS?|NO|ALL)_PROXY",
    re.IGNORECASE,
)


def split_assignments(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """The ``NAME=VALUE`` words at the start of a command, and the command. Raises Usage if only they are given."""
    start = next((at for at, word in enumerate(words) if not _ASSIGNMENT.match(word)), len(words))
    if words and start == len(words):
        name = words[-1].partition("=")[0]
        hint = f"write it without quotes: -- {name}=VALUE python train.py; for a line of shell: -- sh -c '…'"
        raise Usage(f"there is no command to run after the variable {name}", hint)
    return list(words[:start]), list(words[start:])


def about_entry_point(command: Sequence[str]) -> str | None:
    """For a command that still starts with a variable, because an image's entry point may take such an argument."""
    if not (command and _ASSIGNMENT.match(command[0]) and (name := command[0].partition("=")[0]).isupper()):
        return None
    return f"the image gets {name}=… as an argument; to set a variable, write --env {name}=VALUE before --"


def name_ignored_files(opening: Opening, working: WorkingFolder, named: Collection[str]) -> None:
    """Leaves out the paths that another line has `named`."""
    ignored = working.not_sent.others(with_leftovers=opening.verbose)
    if found := [pattern for pattern in ignored if pattern.rstrip("/") not in named]:
        patterns = opening.new_first("ignored", found)
        fix = f"to send one, add {as_line(patterns[0])} to {OWN}"
        opening.problem(f"ignored, so not uploaded: {_listed(opening, patterns)} ({fix})", f"ignored {found}")


def name_variables(
    opening: Opening,
    working: WorkingFolder,
    command: Sequence[str],
    passed: Collection[str],
    shell: Mapping[str, str] = os.environ,
) -> None:
    """Names the variables of the `shell` that the code or the command mentions, unless they are `passed`."""
    line = " ".join(command)
    mentioned = code_variables.of_project(working.top, working.chosen, memory_of(working.top) / "variables")
    mentioned |= code_variables.in_text(os.fsencode(line), is_shell=True)
    mentioned -= {*passed, *re.findall(r"(?<![\w-])(\w+)=", line)}
    if found := sorted(name for name in shell if name in mentioned and not _NOT_SETTINGS.fullmatch(name)):
        names = opening.new_first("variable", found)
        fix = f"--env {names[0]}"
        if secret_names.is_credential(names[0], shell[names[0]]):
            fix = f"`p2pctl jobs secrets set {names[0]}` and --secret {names[0]}"
        text = f"your shell's variables are not passed on, and the code mentions {_listed(opening, names)}"
        opening.problem(f"{text} (to pass one: {fix})", f"variables {found}")


def _listed(opening: Opening, names: Sequence[str]) -> str:
    if opening.verbose or len(names) <= MOST_NAMED:
        return ", ".join(names)
    return f"{', '.join(names[:MOST_NAMED])}, and {len(names) - MOST_NAMED:,} more that -v lists"
