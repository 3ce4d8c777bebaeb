"""Runs JupyterLab on the loopback interface, and reports work in it as input to the job.

The token is created here and kept in a private file. It is in no command line, record or log. Kernels listen on
Unix sockets in the same private folder, because any local account could read their output from a TCP port.

If the job's Python lacks JupyterLab, it is installed into a directory of its own. The server imports from there first
and a kernel last, so the project's environment stays unchanged and its versions win in a notebook.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from config.atomic_files import write_atomically
from p2p.features.interactive.in_job import entry, terminals
from p2p.job_folder.folder_layout import JUPYTER
from p2p.runner.linux.processes import initial_environment
from p2p.system.exit_codes import as_shell
from p2p.system.tasks import cancel_all, in_thread
from p2p.worker.task_hosting import pipes, processes

HOST = "127.0.0.1"
ADDRESS = "address.json"  # exists once the server responds
START_POLL_SECONDS, POLL_SECONDS, REQUEST_SECONDS = 0.1, 2.0, 10.0
_CONFIG = """\
import os
c.IdentityProvider.token = c.ServerApp.token = {token!r}
c.ServerApp.ip, c.ServerApp.port, c.ServerApp.base_url = {host!r}, {port}, "/"
c.ServerApp.allow_root, c.ServerApp.open_browser, c.LabApp.open_browser = True, False, False
c.ServerApp.log_level = "WARN"
c.KernelManager.transport = "ipc"
c.FileContentsManager.post_save_hook = lambda os=os, **_: os.utime({input_file!r})
"""
_HAS_JUPYTER = "import importlib.util as u, sys; sys.exit(not (u.find_spec('jupyterlab') and u.find_spec('ipykernel')))"
_SERVER = "import sys; sys.path[:1] = {sites!r}; from jupyterlab.labapp import main; main()"
_KERNEL = (
    "import sys; sys.path[:] = [*filter(None, sys.path), {site!r}]; "
    "from ipykernel.kernelapp import launch_new_instance; launch_new_instance()"
)


class NoJupyter(Exception):
    """The message is for the user."""


def _folder() -> Path:
    return Path(os.environ["P2P_JOB_DIR"], JUPYTER)


async def run() -> int:
    """Returns the server's exit code."""
    folder, token = _folder(), secrets.token_hex(24)
    folder.mkdir(mode=0o700, exist_ok=True)
    (folder / "runtime").mkdir(mode=0o700, exist_ok=True)
    # The paths of sockets must be short, and those of jobs are not.
    link = Path(os.environ.get("P2P_TMP_DIR", "/tmp"), f"p2p-nb-{secrets.token_hex(4)}")  # noqa: S108
    env = initial_environment() | {"JUPYTER_RUNTIME_DIR": str(link)}
    try:
        await in_thread(link.symlink_to, folder / "runtime")
        command = await in_thread(_server_command, folder, env)
        if entry.stopping.is_set():
            return 1
        config = _CONFIG.format(token=token, host=HOST, port=_free_port(), input_file=str(entry.input_file()))
        (folder / "config.py").write_text(config)
        return await _serve([*command, f"--config={folder / 'config.py'}"], env, token)
    except NoJupyter as error:
        sys.stderr.write(f"p2p-interactive: {error}\n")
        return 1
    finally:
        await in_thread(link.unlink, True)
        await in_thread(shutil.rmtree, folder, True)


def _free_port() -> int:
    """The server tries others if this one is taken meanwhile."""
    with socket.create_server((HOST, 0)) as probe:
        return int(probe.getsockname()[1])


async def _serve(command: list[str], env: dict[str, str], token: str) -> int:
    log, written = os.pipe()
    pid = processes.start(command, env, None, (0, written, written))
    os.close(written)
    finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    copying, watching = asyncio.create_task(_copy_log(log, finished, token)), asyncio.create_task(_watch(token))
    code = await processes.exit_code(pid)
    finished.set_result(None)
    processes.reap(pid)
    await cancel_all([watching])
    await copying
    return as_shell(code)


async def _copy_log(log: int, finished: asyncio.Future[None], token: str) -> None:
    """Jupyter logs the URLs of some requests that fail, which may include the token."""
    secret, held = token.encode(), b""
    async for data in pipes.chunks(log, finished):
        text = (held + data).replace(secret, b"***")
        cut = max(text.rfind(b"\n") + 1, len(text) - len(secret), 0)
        sys.stderr.buffer.write(text[:cut])
        sys.stderr.buffer.flush()
        held = text[cut:]
    sys.stderr.buffer.write(held)


async def _watch(token: str) -> None:
    while (port := await in_thread(_announce, token)) is None:  # noqa: ASYNC110 - the server sends no signal
        await asyncio.sleep(START_POLL_SECONDS)
    before = None
    while True:
        with suppress(OSError, ValueError, http.client.HTTPException):  # a server that hangs is idle
            kernels = await in_thread(_kernels, port, token)
            signs = {kernel["id"]: kernel["last_activity"] for kernel in kernels}, await in_thread(_last_key)
            if signs != before or any(kernel["execution_state"] == "busy" for kernel in kernels):
                entry.note_input()
            before = signs
        await asyncio.sleep(POLL_SECONDS)


def _announce(token: str) -> int | None:
    """Writes `ADDRESS` and returns the port, if the server responds. Blocks."""
    for file in (_folder() / "runtime").glob("jpserver-*.json"):
        with suppress(OSError, ValueError, http.client.HTTPException):
            port = int(json.loads(file.read_bytes())["port"])
            _kernels(port, token)
            write_atomically(_folder() / ADDRESS, json.dumps({"port": port, "token": token}).encode())
            return port
    return None


def _kernels(port: int, token: str) -> list[dict[str, Any]]:
    """The server's own ``last_activity`` is of no use, because the requests of an open tab update it. Blocks."""
    with closing(http.client.HTTPConnection(HOST, port, timeout=REQUEST_SECONDS)) as connection:
        connection.request("GET", "/api/kernels", headers={"Authorization": f"token {token}"})
        kernels = json.load(connection.getresponse())
    if not isinstance(kernels, list):
        raise ValueError(kernels)
    return kernels


def _last_key() -> float:
    """When a program last read input in one of JupyterLab's terminals, as ``w`` finds it. Blocks."""
    with suppress(OSError):
        return max((device.stat().st_atime for device in terminals.of_job()), default=0.0)
    return 0.0


def print_address() -> int:
    """Waits until the server responds. The job's end stops this process too."""
    while not (_folder() / ADDRESS).exists():
        time.sleep(START_POLL_SECONDS)
    sys.stdout.write((_folder() / ADDRESS).read_text())
    return 0


def _server_command(folder: Path, env: dict[str, str]) -> list[str]:
    """The command that starts JupyterLab in the job's Python. May install into `folder`, and then adds
    variables to `env`. Blocks. Raises NoJupyter."""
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
