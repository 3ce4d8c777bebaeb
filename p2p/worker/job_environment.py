"""The environment of a job's process: what a user's shell has on this machine, without what belongs to the node.

A node usually runs in a Python environment that was made for it. Jobs must not use its packages or install into it, so
its folder is removed from ``PATH``. The last folder in ``PATH`` holds `COMMANDS`, which a job can rely on wherever it
runs.

Among them is uv, which builds the Python environment of a project. Its cache is one for the whole node and lies beside
the folders of the jobs, so that it can link packages into them. Who starts the node with ``UV_CACHE_DIR`` decides
otherwise.
"""

from __future__ import annotations

import importlib.util
import logging
import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from p2p.startup import import_path

log = logging.getLogger(__name__)

ROOT = Path(__file__).resolve().parents[2]
# A job is its user's program, so it must not see the cluster secret or the node's own settings. The variables of uv
# that name a project would have all jobs build one environment, and perhaps that of the node.
_HIDDEN = re.compile(
    r"^(RINGRIFT_CLUSTER_AUTH_TOKEN|P2P_|"
    r"(UV|UV_PROJECT|UV_PROJECT_ENVIRONMENT|UV_WORKING_DIR|UV_WORKING_DIRECTORY|UV_RUN_RECURSION_DEPTH)$)"
)
_ENVIRONMENT_VARIABLES = ("VIRTUAL_ENV", "VIRTUAL_ENV_PROMPT")
OWN_PYTHON = "p2p-python"
CALLS = "p2p-call"  # runs function calls in the Python that follows it (`p2p.client`)
ENGINE = "p2p-engine"  # starts Dask, Ray or torchrun for the command that follows it (`p2p.engines`)
COMMANDS = ("p2pctl", OWN_PYTHON, CALLS, ENGINE, "python", "uv", "uvx")
UV_CACHE = "uv-cache"  # in the node's data folder
UV_LOCK_SECONDS = "3600"  # while one job downloads PyTorch the others wait; by default uv gives up after 300
OWN_PROGRAM = "examples.selfplay"
STDIN_FILE = "stdin"


def environment(node: Mapping[str, str], commands: Path | None = None) -> dict[str, str]:
    """The environment of a job, made from that of the `node`. Python's output is unbuffered, so that it counts as a
    sign of life at once. `commands` is the folder of `COMMANDS`."""
    env = {name: value for name, value in node.items() if not _HIDDEN.match(name)}
    folders = env.get("PATH", os.defpath).split(os.pathsep)
    own = _own_environment(node)
    if own is not None:
        folders = [folder for folder in folders if not folder or _real(folder) != _real(own / "bin")]
        if _real(env.get("VIRTUAL_ENV", "/")) == _real(own):
            env = {name: value for name, value in env.items() if name not in _ENVIRONMENT_VARIABLES}
    if commands is not None:
        folders.append(str(commands))
        env.setdefault("UV_CACHE_DIR", str(commands.parent / UV_CACHE))
        env.setdefault("UV_LOCK_TIMEOUT", UV_LOCK_SECONDS)
    env["PATH"] = os.pathsep.join(folders)
    env.pop("OLDPWD", None)
    env.setdefault("PYTHONUNBUFFERED", "1")
    return env


def _own_environment(node: Mapping[str, str]) -> Path | None:
    """The Python environment that belongs to this node alone. None if the node runs in no environment, or in one that
    its user has activated, for jobs are then meant to use it too."""
    prefix = Path(sys.prefix)
    if sys.prefix == sys.base_prefix:
        return None
    ours = _real(prefix) == _real(ROOT / ".venv")
    return prefix if ours or _real(node.get("VIRTUAL_ENV", "/")) != _real(prefix) else None


def _real(path: str | Path) -> str:
    return os.path.realpath(path)


def make_commands(folder: Path, node: Mapping[str, str]) -> Path | None:
    """Writes `COMMANDS` into `folder` and returns it. Logs a warning and returns None if that fails."""
    path = environment(node)["PATH"]
    system_python = shutil.which("python3", path=path) or str(getattr(sys, "_base_executable", sys.executable))
    own, root = shlex.quote(sys.executable), shlex.quote(str(ROOT))
    scripts = {
        "p2pctl": f'exec {shlex.join(import_path.isolated_command("p2p.p2pctl"))} "$@"',
        OWN_PYTHON: f'PYTHONPATH={root}${{PYTHONPATH:+:$PYTHONPATH}} exec {own} "$@"',
        CALLS: f'P2P_CLOUDPICKLE={_cloudpickle()} exec "$@" {shlex.quote(str(ROOT / "p2p/client/run_calls.py"))}',
        ENGINE: f'exec {shlex.join(import_path.isolated_command("p2p.engines.main"))} "$@"',
        "python": f'exec {shlex.quote(system_python)} "$@"',  # for machines that have python3 alone
        **_uv_scripts(),
    }
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name in COMMANDS:
            script, draft = folder / name, folder / f"{name}.new"
            if name not in scripts:
                script.unlink(missing_ok=True)
                continue
            text = f"#!/bin/sh\n{scripts[name]}\n"
            if script.exists() and script.read_text(encoding="utf-8", errors="replace") == text:
                continue
            draft.write_text(text, encoding="utf-8")
            draft.chmod(0o755)
            draft.rename(script)
    except OSError as error:
        log.warning("jobs do without %s: %s", ", ".join(COMMANDS), error)
        return None
    return folder


def _cloudpickle() -> str:
    """Where this node's is, for a Python that has none."""
    spec = importlib.util.find_spec("cloudpickle")
    return shlex.quote(str(spec.origin)) if spec is not None else ""


def _uv_scripts() -> dict[str, str]:
    """uv is installed with this package. Where its program has gone, jobs need one of their own."""
    try:
        import uv

        program = shlex.quote(os.fspath(uv.find_uv_bin()))
    except (ImportError, FileNotFoundError) as error:
        log.warning("jobs do without uv: %s", str(error).partition("\n")[0])
        return {}
    return {"uv": f'exec {program} "$@"', "uvx": f'exec {program} tool uvx "$@"'}


def command_line(command: Sequence[str], *, stdin: bool = False) -> list[str]:
    """The command that the runner starts. With `stdin` a shell first opens `STDIN_FILE` of the job's folder as standard
    input, and is then replaced by the command.

    The kinds of ``config/jobs.yaml`` run a program of this project, ``python -m examples.selfplay``, so the node's
    Python runs it.
    """
    arguments = list(command)
    if arguments[:3] == ["python", "-m", OWN_PROGRAM]:
        arguments[0] = OWN_PYTHON
    if stdin:
        arguments = ["/bin/sh", "-c", f'exec "$@" < "$P2P_JOB_DIR/{STDIN_FILE}"', "sh", *arguments]
    return arguments


def can_run(jobs_file: Path | None) -> bool:
    """Whether the kinds of this file can run here. Those that come with the project need OpenSpiel, which a node needs
    for nothing else."""
    shipped = jobs_file is not None and _real(jobs_file) == _real(ROOT / "config/jobs.yaml")
    return not shipped or importlib.util.find_spec("pyspiel") is not None


def folder(cwd: str | None) -> str | None:
    """The working directory of a job. ``~`` is the home of the node's user, as in a shell."""
    return os.path.expanduser(cwd) if cwd is not None else None  # noqa: PTH111 - a path is a text to the runner


def home() -> str:
    """Where a job without a folder begins: the home of the node's user, or ``/`` if there is none, as with ssh."""
    found = folder("~") or ""
    return found if Path(found).is_absolute() and Path(found).is_dir() else "/"
