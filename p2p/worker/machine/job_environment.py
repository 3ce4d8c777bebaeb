"""Builds a job's environment: that of a user's shell on this machine, without the node's own variables.

Jobs must not use or modify a Python environment that was made for the node, so it is removed from ``PATH``. If the node
is installed in the user's active environment, jobs can use its packages, but `p2p.worker.uv_guard` and `p2p.installed`
stop uv and pip from changing them. The last folder in ``PATH`` holds `COMMANDS`, which exist on every node. The node's
uv cache is beside the job folders, so that uv can hard-link packages, unless the node has ``UV_CACHE_DIR``.
"""

from __future__ import annotations

import importlib.util
import logging
import os
import re
import shlex
import shutil
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from pathlib import Path

from config.atomic_files import write_atomically
from coordination.jobs.features import programs
from coordination.jobs.values.slurm import PROGRAM as BATCH
from p2p.job_folder.folder_layout import STDIN_FILE
from p2p.startup import import_path
from p2p.worker import uv_guard

log = logging.getLogger(__name__)

ROOT = Path(__file__).resolve().parents[3]
# A job must not see the cluster secret or the node's settings. uv's project variables would make all jobs build the
# same environment, perhaps the node's. Services often have PYTHONUNBUFFERED, which would cut a job's pipes.
_HIDDEN = re.compile(
    r"^(RINGRIFT_CLUSTER_AUTH_TOKEN|P2P_|"
    r"(UV|UV_PROJECT|UV_PROJECT_ENVIRONMENT|UV_WORKING_DIR|UV_WORKING_DIRECTORY|UV_RUN_RECURSION_DEPTH)$|"
    r"PYTHONUNBUFFERED$)"
)
_ENVIRONMENT_VARIABLES = ("VIRTUAL_ENV", "VIRTUAL_ENV_PROMPT")
OWN_PYTHON = "p2p-python"
CALLS = "p2p-call"  # runs function calls in the Python that follows it (`p2p.client`)
ENGINE = "p2p-engine"  # starts Dask, Ray or torchrun for the command that follows it (`p2p.features.engines`)
MASK = "p2p-mask"  # copies stdin to stdout with the job's secrets masked (`p2p.runner.masking`)
INTERACTIVE = "p2p-interactive"  # the main process of a shell or a notebook (`p2p.features.interactive.in_job.main`)
COMMANDS = ("p2pctl", OWN_PYTHON, CALLS, ENGINE, INTERACTIVE, BATCH, MASK, "python", "uv", "uvx")
UV_CACHE = "uv-cache"  # in the node's data folder
UV_LOCK_SECONDS = "3600"  # while one job downloads PyTorch the others wait; by default uv gives up after 300
EXAMPLE_PACKAGES = ("numpy", "threadpoolctl")  # the extra `examples`
SETUP_RECORD = ".made-for"  # in a virtual environment; ``scripts/setup`` lists the extras there
GUARDS = "guards"  # beside the folder of `COMMANDS`; the first folder in ``PATH``
VENV = ".venv"
_SEARCH_PATHS = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")
_UV_INSTALL = re.compile(r"\s*uv\s+pip\s+(install|sync)\s")
_UV_DESTINATION = re.compile(r"\s(--system|--python|-p|--target|-t|--prefix)(\s|=|$)")
# A client names its own Python. Homes differ between machines, so the same place in this home is tried too.
_FIND_CALLERS_PYTHON = """\
if ! command -v "$1" > /dev/null; then
  case $1 in /home/*/* | /Users/*/*) here=~/${1#/*/*/} ;; /root/*) here=~/${1#/*/} ;; *) here=$1 ;; esac
  if [ ! -x "$here" ]; then
    printf 'p2p-call: %s: not found; install it on the nodes, or choose another with Client(python=...)\\n' "$here" >&2
    exit 127
  fi
  shift
  set -- "$here" "$@"
fi
"""


def environment(node: Mapping[str, str], commands: Path | None = None) -> dict[str, str]:
    """Derives a job's environment from the `node`'s. `commands` is the folder of `COMMANDS`."""
    env = {name: value for name, value in node.items() if not _HIDDEN.match(name)}
    folders = env.get("PATH", os.defpath).split(os.pathsep)
    own = _own_environment(node)
    if own is not None:
        folders = [folder for folder in folders if not folder or _real(folder) != _real(own / "bin")]
    if _real(env.get("VIRTUAL_ENV", "/")) == _real(sys.prefix):  # uv, Poetry and others install into what this names
        env = {name: value for name, value in env.items() if name not in _ENVIRONMENT_VARIABLES}
    if commands is not None:
        folders = [str(commands.parent / GUARDS), *folders, str(commands)]
        env |= _protection(env, commands.parent)
        env.setdefault("UV_CACHE_DIR", str(commands.parent / UV_CACHE))
        env.setdefault("UV_LOCK_TIMEOUT", UV_LOCK_SECONDS)
    env["PATH"] = os.pathsep.join(folders)
    env.pop("OLDPWD", None)
    return env


def _protection(env: Mapping[str, str], data_dir: Path) -> dict[str, str]:
    """The variables that keep git, pip and uv away from the node. git also ignores a repository in the home folder."""
    ceilings = [os.path.dirname(_real(data_dir / "jobs")), env.get("GIT_CEILING_DIRECTORIES", "")]  # noqa: PTH120
    added = {uv_guard.VARIABLE: sys.prefix, "GIT_CEILING_DIRECTORIES": os.pathsep.join(filter(None, ceilings))}
    if _borrows_from_base():
        added["PIP_REQUIRE_VIRTUALENV"] = env.get("PIP_REQUIRE_VIRTUALENV", "1")
    return added


def _sites() -> list[str]:
    """The ``site-packages`` folders that the node needs: its own, and the one with its dependencies."""
    spec = importlib.util.find_spec("pydantic")
    assert spec is not None and spec.origin is not None
    return [sysconfig.get_path("purelib"), str(Path(spec.origin).parents[1])]


def _borrows_from_base() -> bool:
    """Whether the node's virtual environment takes its dependencies from a Python that is not a virtual environment, as
    with ``reuse_packages``. The check of `p2p.installed` does not run in that Python."""
    dependencies = Path(_sites()[1])
    return sys.prefix != sys.base_prefix and not any((up / "pyvenv.cfg").exists() for up in dependencies.parents)


def _own_environment(node: Mapping[str, str]) -> Path | None:
    """The node's dedicated virtual environment. None if there is none, or if the user activated it for jobs too."""
    prefix = Path(sys.prefix)
    if sys.prefix == sys.base_prefix:
        return None
    ours = _real(prefix) == _real(ROOT / ".venv")
    return prefix if ours or _real(node.get("VIRTUAL_ENV", "/")) != _real(prefix) else None


def _real(path: str | Path) -> str:
    return os.path.realpath(path)


def make_commands(folder: Path, node: Mapping[str, str], data_dir: Path | None = None) -> Path | None:
    """Writes `COMMANDS` into `folder` and returns it. Logs a warning and returns None if that fails. `data_dir` is the
    node's data folder, unless that is the parent of `folder`."""
    protected = [_real(parent) for parent in (folder.parent, data_dir) if parent is not None]
    path = environment(node)["PATH"]
    system_python = shutil.which("python3", path=path) or str(getattr(sys, "_base_executable", sys.executable))
    own, root = shlex.quote(sys.executable), shlex.quote(str(ROOT))
    run_calls = shlex.quote(str(ROOT / "p2p/client/run_calls.py"))
    batch = import_path.isolated_command("p2p.features.slurm.in_job.batch")
    scripts = {
        "p2pctl": f'exec {shlex.join(import_path.isolated_command("p2p.p2pctl"))} "$@"',
        OWN_PYTHON: f'PYTHONPATH={root}${{PYTHONPATH:+:$PYTHONPATH}} exec {own} "$@"',
        CALLS: f'{_FIND_CALLERS_PYTHON}P2P_CLOUDPICKLE={_cloudpickle()} exec "$@" {run_calls}',
        ENGINE: f'exec {shlex.join(import_path.isolated_command("p2p.features.engines.main"))} "$@"',
        INTERACTIVE: f'exec {shlex.join(import_path.isolated_command("p2p.features.interactive.in_job.main"))} "$@"',
        BATCH: f'exec {shlex.join([*batch, *protected])} -- "$@"',
        MASK: f"exec {own} -I -S {shlex.quote(str(ROOT / 'p2p/runner/masking.py'))}",
        "python": f'exec {shlex.quote(system_python)} "$@"',  # for machines that have python3 alone
        **_uv_scripts(),
    }
    try:
        for name in COMMANDS:
            if name in scripts:
                write_script(folder / name, scripts[name])
            else:
                (folder / name).unlink(missing_ok=True)
        write_script(folder.parent / GUARDS / "uv", uv_guard.script(_sites()))
    except OSError as error:
        log.warning("jobs will not have %s: %s", ", ".join(COMMANDS), error)
        return None
    return folder


def write_script(script: Path, body: str) -> None:
    text = f"#!/bin/sh\n{body}\n"
    if script.exists() and script.read_text(encoding="utf-8", errors="replace") == text:
        return
    script.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(script, text.encode(), mode=0o755)


def _cloudpickle() -> str:
    """The path of this node's cloudpickle, for a Python that lacks it."""
    spec = importlib.util.find_spec("cloudpickle")
    return shlex.quote(str(spec.origin)) if spec is not None else ""


def _uv_scripts() -> dict[str, str]:
    """Wrappers for the uv that is installed with this package. If it is missing, jobs need their own."""
    try:
        import uv

        program = shlex.quote(os.fspath(uv.find_uv_bin()))
    except (ImportError, FileNotFoundError) as error:
        log.warning("jobs will not have uv: %s", str(error).partition("\n")[0])
        return {}
    return {"uv": f'exec {program} "$@"', "uvx": f'exec {program} tool uvx "$@"'}


def command_line(command: Sequence[str], *, stdin: bool = False, home: str | None = None) -> list[str]:
    """The command that the runner starts. With `stdin` a shell first opens `STDIN_FILE` of the job's folder as standard
    input, and is then replaced by the command.

    A ``~`` at the start of the program is `home`, by default that of the node's user. Arguments stay as they are.
    """
    arguments = list(command)
    for at in programs(arguments):
        arguments[at] = _with_home(arguments[at], home)
    if stdin:
        arguments = ["/bin/sh", "-c", f'exec "$@" < "$P2P_JOB_DIR/{STDIN_FILE}"', "sh", *arguments]
    return arguments


def given_variables(given: Mapping[str, str], home: str | None = None) -> dict[str, str]:
    """A job's ``env``, with ``~`` expanded in the entries of search paths such as ``PATH``."""
    variables = dict(given)
    for name in _SEARCH_PATHS:
        if name in variables:
            variables[name] = os.pathsep.join(_with_home(entry, home) for entry in variables[name].split(os.pathsep))
    return variables


def venv_variables(setup: str, work: Path, env: Mapping[str, str]) -> dict[str, str]:
    """The variables that activate `VENV` in `work`, if the `setup` line needs that environment: it starts with ``uv pip
    install``, and neither the line nor the job's `env` says where to install. `p2p.features.environments.worker`
    creates it."""
    conda = env.get("CONDA_DEFAULT_ENV", "base") != "base" and _real(env.get("CONDA_PREFIX", "/")) != _real(sys.prefix)
    chosen = conda or any(env.get(name) for name in ("VIRTUAL_ENV", "UV_SYSTEM_PYTHON"))
    if chosen or not _UV_INSTALL.match(setup) or _UV_DESTINATION.search(setup):
        return {}
    return {"VIRTUAL_ENV": str(work / VENV), "PATH": f"{work / VENV}/bin{os.pathsep}{env['PATH']}"}


def can_run_example(jobs_file: Path | None) -> bool:
    """Whether to populate the kinds that run the examples. Installing their extra is how an operator asks for that. A
    node that was given another `jobs_file` may do so for workers that have the extra."""
    shipped = jobs_file is not None and _real(jobs_file) == _real(ROOT / "config/jobs.yaml")
    return not shipped or _has_example_extra()


def _has_example_extra() -> bool:
    """scikit-learn brings the same packages, and must not make a node fill its cores with games."""
    if not all(map(importlib.util.find_spec, EXAMPLE_PACKAGES)):
        return False
    record = Path(sys.prefix, SETUP_RECORD)
    is_recorded = record.is_file() and b"extra examples" in record.read_bytes().splitlines()
    return is_recorded or importlib.util.find_spec("sklearn") is None


def folder(cwd: str | None, home: str | None = None) -> str | None:
    """The working directory of a job. ``~`` is `home`, by default that of the node's user."""
    return _with_home(cwd, home) if cwd is not None else None


def _with_home(path: str, home: str | None) -> str:
    if not path.startswith("~"):
        return path
    if home is not None and path.partition("/")[0] == "~":
        return home + path[1:]
    return os.path.expanduser(path)  # noqa: PTH111 - a path is a text to the runner


def home() -> str:
    """Where a job without a folder starts: the home of the node's user, or ``/`` if there is none, as with ssh."""
    found = folder("~") or ""
    return found if Path(found).is_absolute() and Path(found).is_dir() else "/"
