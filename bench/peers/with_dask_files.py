"""Dask distributed with a scheduler and three workers, each a process. A task writes the script to a new folder, runs
it, and returns its printed line and its output. The array has finished when two workers have each result in memory."""

from __future__ import annotations

import os
import subprocess
import sys

import dask
import file_tasks
from dask.distributed import Client, wait
from with_dask import SETTINGS

COPIES = 2


def play(number: int, script: str) -> tuple[bytes, bytes]:
    folder = file_tasks.task_folder(number)
    folder.mkdir()
    (folder / "play.sh").write_text(script)
    env = {"PATH": os.environ["PATH"], "P2P_JOB_ID": str(number)}
    printed = subprocess.check_output(["sh", "play.sh"], cwd=folder, env=env, stderr=subprocess.STDOUT)
    return printed, (folder / f"games/{number}.bin").read_bytes()


def start(role: str, address_file: str, *options: str) -> int:
    """Returns the pid. The caller of this program kills its process group."""
    settings = SETTINGS | {"logging.distributed": "error", "temporary-directory": os.environ["FOLDER"]}
    with dask.config.set(settings):
        env = os.environ | {"DASK_INTERNAL_INHERIT_CONFIG": dask.config.serialize(dask.config.config)}
    loopback = ["--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
    command = [sys.executable, "-m", "dask", role, "--scheduler-file", address_file, *loopback, *options]
    return subprocess.Popen(command, env=env).pid


def main() -> None:
    array = file_tasks.Array.from_environment()
    address_file = f"{os.environ['FOLDER']}/scheduler.json"
    pids = [start("scheduler", address_file, "--port", "0")]
    for _ in range(file_tasks.WORKERS):
        pids.append(start("worker", address_file, "--no-nanny", "--nthreads", str(array.slots)))
    futures = {}

    def run(numbers: range) -> None:
        futures[numbers] = client.map(play, numbers, script=array.script, pure=False)
        wait(futures[numbers])
        client.replicate(futures[numbers], n=COPIES)

    def verify(numbers: range) -> None:
        assert {len(holders) for holders in client.who_has(futures[numbers]).values()} == {COPIES}
        for number, result in zip(numbers, client.gather(futures[numbers]), strict=True):
            file_tasks.check(number, *result)

    with Client(scheduler_file=address_file) as client:
        client.wait_for_workers(file_tasks.WORKERS)
        file_tasks.report(array, run, verify, pids)


if __name__ == "__main__":
    main()
