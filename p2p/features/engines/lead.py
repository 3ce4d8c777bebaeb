"""Rank 0: its guardian starts the engine and admits the other members. Then the main process becomes the driver."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Sequence
from typing import Any, NoReturn

from p2p.features.engines import driver_paths
from p2p.features.engines.cluster import ClusterEngine
from p2p.features.engines.job import EngineMember
from p2p.features.engines.meeting import Door
from p2p.features.engines.processes import Processes
from p2p.system.exit_codes import NOT_FOUND, as_shell
from p2p.system.syscalls import ProcessHandle

LOOK_SECONDS = 0.05


class EngineStartFailed(Exception):
    """The engine did not start. `code` is the exit code of the process that failed."""

    def __init__(self, title: str, code: int) -> None:
        super().__init__(f"{title} did not start: it ended with code {code}")
        self.code = code or 1


class DriverEnded(Exception):
    """The main process has exited because the job was stopped."""


def lead(member: EngineMember, cluster: ClusterEngine, command: Sequence[str]) -> int:
    """Executes the driver once all members have joined. Returns an exit code only if that fails."""
    reading, writing = os.pipe()
    driver = ProcessHandle(os.getpid())
    # Fork twice, so that the driver has no child process that it does not know about.
    if (child := os.fork()) == 0:
        os.close(reading)
        if os.fork() == 0:
            _guard(member, cluster, driver, writing)
        os._exit(0)
    os.waitpid(child, 0)
    os.close(writing)
    with os.fdopen(reading, encoding="utf-8") as pipe:
        said = json.loads(pipe.read() or '{"exit": 1}')
    if "exit" in said:
        return int(said["exit"])
    try:
        os.execvpe(command[0], list(command), {**os.environ, **said["environment"]})  # noqa: S606
    except OSError as error:
        print(f"p2p-engine: {command[0]} cannot be started: {error.strerror}", file=sys.stderr)
        return NOT_FOUND


def _guard(member: EngineMember, cluster: ClusterEngine, driver: ProcessHandle, writing: int) -> NoReturn:
    """The guardian's main function. It stops the engine on all nodes when the driver exits."""
    signal.signal(signal.SIGTERM, lambda *_: None)  # the driver may need the engine to save its work
    try:
        with Door(member) as door, Processes() as processes:
            try:
                welcome, worker = _start(member, cluster, door, processes, driver)
                print(f"p2p-engine: {cluster.described(welcome)}", file=sys.stderr, flush=True)
                _say(writing, {"environment": cluster.driver(welcome)})
                _watch(cluster, processes, driver)
                if worker is not None:  # Dask's workers log errors if the scheduler stops before them
                    processes.stop_workers(worker, door.dismiss())
            except DriverEnded:
                pass
    except (EngineStartFailed, OSError) as error:
        print(f"p2p-engine: {error}", file=sys.stderr, flush=True)
        _say(writing, {"exit": error.code if isinstance(error, EngineStartFailed) else 1})
    except Exception:
        traceback.print_exc()  # a bug; the main process gets no reply and exits with 1
    finally:
        cluster.clean_up()
        os._exit(0)


def _start(
    member: EngineMember, cluster: ClusterEngine, door: Door, processes: Processes, driver: ProcessHandle
) -> tuple[dict[str, Any], subprocess.Popen[bytes] | None]:
    """Starts the engine. Once all members have joined, returns the welcome, and the worker unless the head is one."""

    def wait(*others: int, seconds: float | None = None, expected: subprocess.Popen[bytes] | None = None) -> None:
        ended = processes.wait(driver, *others, seconds=seconds)
        if ended == driver:
            raise DriverEnded
        if isinstance(ended, subprocess.Popen) and (ended is not expected or ended.returncode != 0):
            raise EngineStartFailed(cluster.title, as_shell(ended.returncode))

    processes.start(cluster.head(door.host), cluster.environment({}))
    while (welcome := cluster.welcome()) is None:
        wait(seconds=LOOK_SECONDS)
    inside, paths = 1, driver_paths.describe(member)
    while inside < member.size and door.listener is not None:
        wait(door.listener.fileno())
        inside += door.admit({**welcome, "paths": paths})
    command = cluster.worker(welcome, door.host)
    worker = processes.start(command, cluster.environment(welcome)) if command else None
    wait(expected=processes.start(cluster.all_there(welcome), cluster.environment(welcome)))
    return welcome, worker


def _watch(cluster: ClusterEngine, processes: Processes, driver: ProcessHandle) -> None:
    """Returns when the driver has exited. Terminates the driver if a part of the engine fails."""
    failed = processes.watch(driver)
    if failed is not None:
        code = as_shell(failed.returncode)
        print(f"p2p-engine: {cluster.title} exited on this node with code {code}; stopping the driver", file=sys.stderr)
        driver.send_signal(signal.SIGTERM)
        while processes.wait(driver) != driver:
            pass


def _say(writing: int, said: dict[str, Any]) -> None:
    with os.fdopen(writing, "w", encoding="utf-8") as pipe:
        json.dump(said, pipe)
