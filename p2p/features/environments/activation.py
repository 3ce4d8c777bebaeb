"""Records the variables that activate an environment, so that jobs need neither conda nor pixi to use it. Pure."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping

# A build writes the output of ``env -0`` before and after activation to these files.
BEFORE, AFTER = "variables.before", "variables.after"
# Placeholders for the job's directory and for the variable's previous value. No real value has a NUL.
WORK, PREVIOUS = "\0work\0", "\0previous\0"
_OF_BUILD = re.compile(r"(_|SHLVL|PWD|OLDPWD|PS1|UV|UV_RUN_RECURSION_DEPTH|(CONDA|MAMBA|PIXI)_EXE|MAMBA_ROOT_PREFIX)$")


def recording(activate: str) -> str:
    """The lines of a build's script that write both files. `activate` comes before a command that runs activated."""
    return f'env -0 > "$P2P_BUILD_DIR/{BEFORE}"\n{activate} sh -c \'env -0 > "$P2P_BUILD_DIR/{AFTER}"\''


def recorded(before: bytes, after: bytes, work: str) -> dict[str, str]:
    """The variables that activation has changed, for a build in `work`."""
    old, found = _parse(before), {}
    for name, value in _parse(after).items():
        if value != old.get(name) and not _OF_BUILD.match(name):
            found[name] = _with_placeholders(name, value.replace(work, WORK), old.get(name, ""))
    return found


def _with_placeholders(name: str, value: str, previous: str) -> str:
    if name == "PATH":  # activation may also remove or add folders of the building host
        return os.pathsep.join([*(part for part in value.split(os.pathsep) if WORK in part), PREVIOUS])
    return value.replace(previous, PREVIOUS) if previous and WORK in value else value


def _parse(output: bytes) -> dict[str, str]:
    pairs = (entry.partition("=") for entry in os.fsdecode(output).split("\0") if entry)
    return {name: value for name, _, value in pairs}


def for_job(variables: Mapping[str, str], work: str, env: Mapping[str, str], given: Collection[str]) -> dict[str, str]:
    """The values for a job whose environment is `env`. Those that the job has `given` are extended, not replaced."""
    return {
        name: value.replace(WORK, work).replace(PREVIOUS, env.get(name, ""))
        for name, value in variables.items()
        if name not in given or PREVIOUS in value
    }
