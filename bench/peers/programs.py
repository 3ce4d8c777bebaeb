"""Installs another queue in an environment of its own, and runs one of the `with_*` programs there."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import uv

HERE = Path(__file__).parent
MOST_SECONDS = 60.0  # the time limit for starting and measuring one queue
# For a queue that always listens on all interfaces, and connects to the host's name.
ONLY_LOOPBACK = (
    *("unshare", "--map-root-user", "--net", "--uts"),
    *("sh", "-c", 'ip link set lo up && hostname localhost && exec "$@"', "sh"),
)


class Peer(NamedTuple):
    """The packages that a queue needs, and whether it needs Redis."""

    packages: tuple[str, ...]
    redis: bool = False
    wrapper: tuple[str, ...] = ()  # precedes its command line


PEERS = {
    "huey": Peer(("huey",)),
    "Ray": Peer(("ray",)),
    "Dask": Peer(("distributed",)),
    "Celery": Peer(("celery[redis]",), redis=True),
    "saq": Peer(("saq[redis,hiredis]", "typing_extensions"), redis=True),
    "HyperQueue": Peer(("hyperqueue",), wrapper=ONLY_LOOPBACK),
}


def environment_of(name: str, folder: Path) -> Path:
    """The Python of an environment that has only this queue."""
    program, python = os.fspath(uv.find_uv_bin()), folder / name / "bin/python"
    subprocess.run([program, "venv", "--quiet", "--python", sys.executable, folder / name], check=True)
    subprocess.run([program, "pip", "install", "--quiet", "--python", python, *PEERS[name].packages], check=True)
    return python


def figures_of(name: str, python: Path, program: str, folder: Path, variables: dict[str, str]) -> dict[str, Any] | None:
    """The line of JSON that the program prints last. After a failure, prints the reason and returns None."""
    env = os.environ | variables | {"FOLDER": str(folder), "DONE": f"{folder}/done", "PYTHONPATH": str(HERE)}
    command = [*PEERS[name].wrapper, str(python), str(HERE / program)]
    output = folder / "output"
    with output.open("wb") as file:
        running = subprocess.Popen(command, stdout=file, env=env, start_new_session=True)
    try:
        running.wait(MOST_SECONDS)
        return dict(json.loads(output.read_text().splitlines()[-1]))
    except (subprocess.TimeoutExpired, ValueError, IndexError) as error:
        print(f"{name} could not be measured: {type(error).__name__}", file=sys.stderr)
        return None
    finally:
        _end_all(running)


def _end_all(leader: subprocess.Popen[bytes]) -> None:
    """Kills a program and any workers that it left behind."""
    with suppress(ProcessLookupError):
        os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()
