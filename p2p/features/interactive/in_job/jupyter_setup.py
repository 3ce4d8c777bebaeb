"""Builds the command that starts JupyterLab in the job's Python, and installs JupyterLab if that Python lacks it.

Such an installation goes into a directory of its own. The server imports from there first and a kernel last, so the
project's environment stays unchanged and its versions win in a notebook.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

_HAS_JUPYTER = "import importlib.util as u, sys; sys.exit(not (u.find_spec('jupyterlab') and u.find_spec('ipykernel')))"
_SERVER = "import sys; sys.path[:1] = {sites!r}; from jupyterlab.labapp import main; main()"
_KERNEL = (
    "import sys; sys.path[:] = [*filter(None, sys.path), {site!r}]; "
    "from ipykernel.kernelapp import launch_new_instance; launch_new_instance()"
)


class NoJupyter(Exception):
    """The message is for the user."""


def server_command(folder: Path, env: dict[str, str]) -> list[str]:
    """May install into `folder`, and then adds variables to `env`. Blocks. Raises NoJupyter."""
    python = shutil.which("python") or shutil.which("python3")
    if python is None:
        raise NoJupyter("the job has no Python; use --environment, or an --image that has one")
    if _succeeds([python, "-c", _HAS_JUPYTER], env):
        return [python, "-c", _SERVER.format(sites=[])]
    site = folder / "site"
    _install(python, site, env)
    _write_kernel(folder / "kernels/python3", [python, "-c", _KERNEL.format(site=str(site))])
    env["JUPYTERLAB_DIR"] = str(site / "share/jupyter/lab")
    for name, paths in (
        ("JUPYTER_PATH", [folder, site / "share/jupyter"]),
        ("JUPYTER_CONFIG_PATH", [site / "etc/jupyter"]),
    ):
        env[name] = os.pathsep.join(filter(None, [*map(str, paths), env.get(name)]))
    return [python, "-c", _SERVER.format(sites=[str(site)])]


def _install(python: str, site: Path, env: dict[str, str]) -> None:
    """pip is the second choice, for an image without uv and for an index that only pip is configured with."""
    sys.stderr.write(f"p2p-interactive: installing JupyterLab, which {python} does not have\n")
    sys.stderr.flush()
    what = ["--quiet", "--target", str(site), "jupyterlab"]
    installers = [["uv", "pip", "install", "--python", python, *what], [python, "-m", "pip", "install", *what]]
    if not any(_succeeds(command, env | {"PIP_REQUIRE_VIRTUALENV": "0"}) for command in installers):
        raise NoJupyter("JupyterLab cannot be installed on this node; add jupyterlab to the project or the image")


def _succeeds(command: list[str], env: dict[str, str]) -> bool:
    try:
        return subprocess.run(command, env=env, stdin=subprocess.DEVNULL, check=False).returncode == 0
    except OSError:
        return False


def _write_kernel(folder: Path, command: list[str]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    spec = {"argv": [*command, "-f", "{connection_file}"], "display_name": "Python 3", "language": "python"}
    (folder / "kernel.json").write_text(json.dumps(spec))
