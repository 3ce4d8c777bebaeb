"""What ``p2p-batch`` does on every node of a job, and all that it does on those other than the first."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from pathlib import Path

from coordination.jobs.values.slurm import SubmittedScript
from p2p.features.engines.job import EngineMember, member_of
from p2p.features.slurm.in_job import control, job_variables
from p2p.runner.linux.processes import peer_of
from p2p.system.exit_codes import TERMINATED
from p2p.worker.task_hosting import processes, wire
from p2p.worker.task_hosting.host import TaskHost
from p2p.worker.task_hosting.wire import Message

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
FLUSH_SECONDS = 2.0  # for the last messages to the first node


def this_member() -> EngineMember:
    """The user's own RANK and WORLD_SIZE mean nothing in a single-node job."""
    is_gang = "P2P_GANG_NODES" in os.environ
    return member_of({**os.environ} | ({} if is_gang else {"RANK": "0", "WORLD_SIZE": "1", "MASTER_PORT": "0"}))


async def prepare(batch: SubmittedScript, member: EngineMember, port: int | None, handle: Handler) -> dict[str, str]:
    """Opens the job's `control` socket, writes its programs, and returns its environment on this node."""

    async def admit(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if peer_of(writer.get_extra_info("socket")).is_trusted:
                await handle(reader, writer)

    name = control.PREFIX + secrets.token_hex(12)
    await asyncio.start_unix_server(admit, f"\0{name}", backlog=socket.SOMAXCONN)
    env = job_variables.of_script(batch, os.environ, name, port)
    job_variables.write_programs(env, member.rank)
    return env


def describe(env: dict[str, str], first_home: str) -> Message:
    """What ``srun`` needs to know about this node (see `task_variables`). Its home stands for that of the first node,
    unless that one exists here too."""
    folder, home = env["P2P_JOB_DIR"], env.get("HOME", "")
    shared = first_home and os.access(first_home, os.X_OK)
    return {"env": env, "places": [folder, str(Path(folder).resolve()), first_home if shared else home]}


async def follow(batch: SubmittedScript, member: EngineMember, stopping: asyncio.Event) -> int:
    """Runs tasks for the first node until it closes the connection. A failure of the job is the first node's to report:
    if this process failed with it, a job whose first node has died would not be retried."""
    from p2p.features.slurm.in_job import gang

    link: asyncio.StreamWriter | None = None

    def slow(reason: str) -> None:
        sys.stderr.write(f"p2p-batch: waiting for the first node at {member.address}:{member.port}: {reason}\n")

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Connects an ``srun`` on this node to the first node."""
        from_first, to_first = await gang.connect(member)
        await asyncio.gather(_copy(reader, to_first), _copy(from_first, writer))

    def send(message: Message, data: bytes = b"") -> None:
        if link is not None:
            wire.send(link, message, data)

    async def obey() -> None:
        nonlocal link
        reader, link = await gang.connect(member, slow)
        send({"op": "join", "rank": member.rank})
        if (welcome := await wire.read(reader)) is not None:
            env = await prepare(batch, member, welcome[0]["port"], pass_on)
            send(describe(env, welcome[0]["home"]))
            while (received := await wire.read(reader)) is not None:
                host.handle(*received)

    host, obeying = TaskHost(send, stopping), asyncio.create_task(obey())
    await asyncio.wait([obeying, asyncio.create_task(stopping.wait())], return_when=asyncio.FIRST_COMPLETED)
    if obeying.done():
        obeying.result()
        return 0
    send({"op": "stopping"})
    await processes.until_gone(processes.descendants)
    await asyncio.wait([obeying, asyncio.create_task(host.until_idle())], return_when=asyncio.FIRST_COMPLETED)
    if link is not None:
        link.close()
        with suppress(OSError):
            async with asyncio.timeout(FLUSH_SECONDS):
                await link.wait_closed()
    return TERMINATED


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(wire.CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
