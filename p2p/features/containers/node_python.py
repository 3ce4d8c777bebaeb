"""Makes the node's Python run inside any image, whatever C library that has.

The interpreter, its libraries and the node's packages are mounted read-only below `HOST`, and the interpreter is
started through the host's own dynamic loader. The container's init and the commands in `COMMANDS` use it.
"""

from __future__ import annotations

import importlib.util
import os
import re
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

from p2p.runner import line_buffering
from p2p.worker.machine import job_environment
from p2p.worker.machine.job_environment import CALLS, ENGINE, INTERACTIVE, MASK, OWN_PYTHON, ROOT

HOST, COMMANDS = "/.p2p/host", "/.p2p/bin"
_PACKAGES = ("p2p", "coordination", "config")  # not all of a checkout, which may hold the node's data
_LOADER = re.compile(r"ld-(linux|musl|[0-9]).*\.so|ld64\.so")


class NodePython(NamedTuple):
    folders: tuple[str, ...]  # on the host; each is mounted at `HOST` + its path
    interpreter: tuple[str, ...]  # the command, in the container
    path: str  # the module search path, in the container

    def command(self, module: str) -> list[str]:
        """Runs ``main`` of a module of this project."""
        start = f"import sys; sys.path += sys.argv.pop(1).split(':'); from {module} import main; sys.exit(main())"
        return [*self.interpreter, "-I", "-S", "-c", start, self.path]


def describe() -> NodePython:
    """Blocks."""
    program, prefix = os.path.realpath(sys.executable), os.path.realpath(sys.base_prefix)
    sites = [os.path.realpath(path) for path in sys.path if path.endswith("-packages") and Path(path).is_dir()]
    libraries = [path for path in _loaded_libraries() if not any(map(path.is_relative_to, sites))]
    # A Python's own libraries, as in conda, come before the system's.
    searched = sorted({str(path.parent) for path in libraries}, key=lambda path: (not path.startswith(prefix), path))
    loader = next((path for path in libraries if _LOADER.match(path.name)), None)
    start = () if loader is None else (f"{HOST}{loader}", "--library-path", ":".join(HOST + path for path in searched))
    folders = {prefix, str(Path(program).parent), *sites, *searched, *(str(ROOT / name) for name in _PACKAGES)}
    outermost = [folder for folder in folders if not any(folder.startswith(f"{other}/") for other in folders)]
    path = ":".join(HOST + folder for folder in dict.fromkeys([str(ROOT), *sites]))
    return NodePython(tuple(sorted(outermost)), (*start, HOST + program), path)


def _loaded_libraries() -> list[Path]:
    lines = (line.split(maxsplit=5) for line in Path("/proc/self/maps").read_text().splitlines())
    files = {Path(line[5].removesuffix(" (deleted)")) for line in lines if len(line) == 6 and line[5].startswith("/")}
    return sorted(file for file in files if ".so" in file.name and file.name.startswith(("lib", "ld")))


def write_commands(python: NodePython, folder: Path) -> None:
    """Writes the scripts that are mounted at `COMMANDS`. Raises OSError. Blocks."""
    interpreter, cloudpickle = shlex.join(python.interpreter), importlib.util.find_spec("cloudpickle")
    pickler = HOST + os.path.realpath(cloudpickle.origin) if cloudpickle and cloudpickle.origin else ""
    path = f"{HOST}{os.path.realpath(line_buffering.FOLDER)}:{python.path}"
    scripts = {
        "p2pctl": f'exec {shlex.join(python.command("p2p.p2pctl"))} "$@"',
        ENGINE: f'exec {shlex.join(python.command("p2p.features.engines.main"))} "$@"',
        INTERACTIVE: f'exec {shlex.join(python.command("p2p.features.interactive.in_job.main"))} "$@"',
        OWN_PYTHON: f'unset PYTHONHOME; PYTHONPATH={shlex.quote(path)} exec {interpreter} "$@"',
        MASK: f"exec {interpreter} -I -S {shlex.quote(f'{HOST}{ROOT}/p2p/runner/masking.py')}",
        # A client names its own Python by default, which an image rarely has at the same path.
        CALLS: 'case $1 in /*) [ -x "$1" ] || { shift; set -- python3 "$@"; } ;; esac\n'
        f'P2P_CLOUDPICKLE={shlex.quote(pickler)} exec "$@" {shlex.quote(f"{HOST}{ROOT}/p2p/client/run_calls.py")}',
    }
    for name, body in scripts.items():
        job_environment.write_script(folder / name, body)
    folder.chmod(0o755)
