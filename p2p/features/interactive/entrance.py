"""Starts a program of `p2p.features.interactive.in_job` inside a running job, and returns a connection to it.

The runner starts it, or the init of the job's container, because only they still have the job's environment after a
restart of the node. The program then connects to a socket that exists only for this purpose.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from coordination.errors import Refused
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.address import CONNECTED
from p2p.runner.client import RunnerClient
from p2p.runner.containers.channel import address, entrance_address
from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.linux.processes import Peer, peer_of, read_stat
from p2p.runner.protocol import RunnerError
from p2p.startup import import_path
from p2p.system.tasks import in_thread
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.launch import user_processes
from p2p.worker.workspace.mount_rules import MOUNTS

LAUNCHER = Path(__file__).with_name("entry_launcher.py")
START_SECONDS = 60.0
MOST_ENTRIES = 200  # connections to the jobs of one node; each is a process


class Entries:
    """The connections into the jobs of one node. `worker` returns None while the node runs no jobs."""

    def __init__(self, node: str, worker: Callable[[], WorkerPullLoop | None]) -> None:
        self._node, self._worker, self._open = node, worker, 0

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Counts a connection during the block. Raises Refused (409)."""
        if self._open >= MOST_ENTRIES:
            detail = f"the job's node has reached its limit of {MOST_ENTRIES} connections into jobs"
            raise Refused(409, detail, field="id")
        self._open += 1
        try:
            yield
        finally:
            self._open -= 1

    async def enter(self, job: str, attempt: int, module: str) -> socket.socket:
        """Connects to a new process in a local attempt. Raises Refused."""
        loop = self._worker()
        found = loop.allocations.jobs.get((job, attempt)) if loop is not None else None
        if loop is None or found is None or found.ended:  # the queue will know soon, or this node has just restarted
            raise Refused(503, f"job {job} does not run on {self._node} now", field="id")
        return await enter(loop.runner, found, module)


async def enter(runner: RunnerClient, job: LocalJob, module: str) -> socket.socket:
    """Returns a non-blocking socket. Raises Refused: 503 if a retry may help, and otherwise 409."""
    if job.pid is None:
        raise Refused(503, f"job {job.id} is still starting", field="id")
    if runner.is_too_old:
        raise Refused(409, f"cannot enter job {job.id}: its runner is too old for that", field="id")
    if job.spec.image and job.spec.confined:
        return await _enter_confined_container(job, module)
    name = f"p2p-entry-{secrets.token_hex(16)}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address(name))
        listener.listen()
        listener.setblocking(False)
        try:
            async with asyncio.timeout(START_SECONDS):
                if job.spec.image:
                    problem = await in_thread(_start_in_container, job, module, name)
                else:
                    problem = await runner.enter(job.key, await in_thread(_command, job, module, name))
                if not problem:
                    return await _accept(listener, job)
        except TimeoutError:
            problem = f"nothing started in it within {START_SECONDS:g} s; its stderr may have the reason"
        except RunnerError as error:
            raise Refused(503, f"cannot enter job {job.id} now: {error}", field="id") from None
    raise Refused(409, f"cannot enter job {job.id}: {problem}", field="id")


async def _enter_confined_container(job: LocalJob, module: str) -> socket.socket:
    """The job cannot reach a socket of the node, so it gets a connection."""
    ours, theirs = socket.socketpair()
    with theirs, ExitStack() as on_error:
        on_error.enter_context(ours).setblocking(False)
        try:
            problem = await in_thread(_start_in_container, job, module, CONNECTED, theirs)
        except OSError as error:
            problem = str(error)
        if problem:
            raise Refused(409, f"cannot enter job {job.id}: {problem}", field="id")
        on_error.pop_all()
    return ours


def _command(job: LocalJob, module: str, name: str) -> list[str]:
    """Blocks. `job.launch.mounts` is empty after a restart of the node, but their directory remains."""
    command = [*import_path.isolated_command(module), name]
    if job.spec.confined:  # its door has its mounts and its user already
        return command
    if (job.folder / MOUNTS).exists():
        command = [sys.executable, "-I", "-S", str(LAUNCHER), str(job.pid), *command]
    return command if job.user is None else user_processes.command_line(job.user, (), "/", command)


def _start_in_container(job: LocalJob, module: str, name: str, stdin: socket.socket | None = None) -> str:
    """Returns the problem, if there is one. Blocks."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(START_SECONDS)
        try:
            connection.connect(entrance_address(job.directory))
        except OSError:
            return "its container is stopping"
        init = JsonLinesChannel(connection)
        if not _is_init(init.peer, job):
            return "another user's process has taken the address of its container"
        if stdin is not None:
            socket.send_fds(connection, [b"\0"], [stdin.fileno()])
        init.send({"module": module, "argument": name})
        response = init.receive()
        return "its container did not respond" if response is None else str(response)


async def _accept(listener: socket.socket, job: LocalJob) -> socket.socket:
    while True:
        connection, _ = await asyncio.get_running_loop().sock_accept(listener)
        peer = peer_of(connection)  # for a confined job, it is the runner
        if peer.uid == (os.getuid() if job.spec.confined else _uid(job)) and not peer.is_confined:
            return connection
        connection.close()  # any user of this machine can connect


def _is_init(peer: Peer, job: LocalJob) -> bool:
    """Another member's job has the same Unix user. Blocks."""
    if peer.uid != _uid(job):
        return False
    return not peer.is_confined or ((main := read_stat(job.pid or 0)) is not None and main.parent == peer.pid)


def _uid(job: LocalJob) -> int:
    return os.getuid() if job.user is None else job.user.uid
