"""The script that installs one environment of a pixi workspace."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Mapping, Sequence

from coordination.jobs.values.project_tools import PYPROJECT, ProjectFileReader, run_option
from p2p.features.environments import activation
from p2p.features.environments.conda import warn_if_empty
from p2p.features.environments.result import warn

FILES = (PYPROJECT, "pixi.toml", "pixi.lock", "config.toml")
_VARIABLE = "PIXI_ENVIRONMENT_NAME"
_START = 'command -v pixi > /dev/null || { echo "this node has no pixi in its PATH" >&2; exit 127; }'


def script(files: ProjectFileReader, folder: str, command: Sequence[str], env: Mapping[str, str]) -> str:
    """The environment is the one that the job's ``pixi run`` or its variables select."""
    run = command if list(command[:2]) == ["pixi", "run"] else ()
    manifest, lock = (posixpath.join(folder, name) for name in ("pixi.toml", "pixi.lock"))
    manifest = manifest if files.has(manifest) else posixpath.join(folder, PYPROJECT)
    name = run_option(run, "-e", "--environment") or env.get(_VARIABLE) or "default"
    switches = [flag for flag in ("--frozen", "--locked") if run_option(run, flag) is not None]
    options = shlex.join(["--manifest-path", f"./{manifest}", f"--environment={name}", *switches])
    lines = [_START, f"pixi install {options}"]
    if files.has(lock):
        file, before = shlex.quote(f"./{lock}"), '"$P2P_BUILD_DIR/pixi.lock"'
        stale = warn(f"{lock} does not match {manifest}, so it was updated for this job. Run `pixi lock`")
        lines[1:] = [f"cp {file} {before}", *lines[1:], f"cmp -s {file} {before} || {stale}"]
    lines += [f"hook=$(pixi shell-hook --shell bash {options})", activation.recording('eval "$hook"\n')]
    if not run:  # pixi runs a task in the environment that has it
        empty = f"pixi's environment {name} has no packages. To choose another, add --env {_VARIABLE}=NAME"
        lines.append(warn_if_empty("$CONDA_PREFIX", empty))
    return "\n".join(lines)
