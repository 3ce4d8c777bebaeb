"""The terminal of an interactive job. It outlives connections, and several clients can attach to it. See `protocol`.

The command starts with the first client, so that it gets that client's terminal type and none of its output is missed.
The output is not written to the job's log, which other users can read.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress

from p2p.features.interactive import protocol
from p2p.features.interactive.in_job import entry
from p2p.features.interactive.in_job.process import CommandNotStarted, InteractiveProcess, login_command
from p2p.features.interactive.protocol import Terminal
from p2p.runner.linux.processes import host_folder, peer_of
from p2p.system.exit_codes import TERMINATED, as_shell
from p2p.system.tasks import cancel_all, in_thread, spawn
from p2p.worker.task_hosting import wire
from p2p.worker.task_hosting.wire import Message

SCROLLBACK_BYTES = 1 << 20
STALL_SECONDS = 15.0  # a client that reads nothing for this long is disconnected, so that the command can continue
FAREWELL_SECONDS = 5.0  # for the clients to receive the exit code
REDRAW_SECONDS = 0.1


class Scrollback:
    """The end of a terminal's output. Offsets count from the start of all output."""

    def __init__(self, limit: int = SCROLLBACK_BYTES) -> None:
        self._limit, self._kept, self._end = limit, bytearray(), 0

    def add(self, data: bytes) -> None:
        self._kept += data
        self._end += len(data)
        del self._kept[: -self._limit]

    def since(self, offset: int | None) -> tuple[int, bytes]:
        """The output from `offset` on, or as much of it as is kept, and the offset at which that starts."""
        first = self._end - len(self._kept)
        start = min(max(offset or 0, first), self._end)
        return start, bytes(self._kept[start - first :])


class SharedTerminal:
    def __init__(self, command: Sequence[str]) -> None:
        self._command, self._scrollback = command, Scrollback()
        self._process: InteractiveProcess | None = None
        self._exit: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._clients: set[asyncio.StreamWriter] = set()
        self._serving: set[asyncio.Task[None]] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> int:
        """Returns the exit code of the command."""
        with socket.create_server(protocol.terminal_address(host_folder(os.environ)), family=socket.AF_UNIX) as door:
            door.setblocking(False)
            for work in (self._accept(door), self._keep_alive(), self._exit_if_unused()):
                spawn(self._tasks, work)
            last = await self._exit
            await cancel_all(self._tasks)
        for client in self._clients:
            wire.send(client, last)
        if self._serving:
            await asyncio.wait(self._serving, timeout=FAREWELL_SECONDS)
        return int(last["code"])

    def _finish(self, code: int, message: str = "") -> None:
        if not self._exit.done():
            self._exit.set_result({"op": "exit", "code": code, "message": message})

    async def _exit_if_unused(self) -> None:
        await entry.stopping.wait()
        if self._process is None:
            self._finish(TERMINATED)

    async def _accept(self, door: socket.socket) -> None:
        while True:
            messenger, _ = await asyncio.get_running_loop().sock_accept(door)
            spawn(self._serving, self._serve(messenger))

    async def _serve(self, messenger: socket.socket) -> None:
        if (handed := await in_thread(_receive, messenger)) is None:
            return
        connection, request = handed
        reader, client = await asyncio.open_unix_connection(sock=connection)
        with closing(client):
            self._join(client, request)
            try:
                await self._listen(reader, client)
            finally:
                self._clients.discard(client)

    def _join(self, client: asyncio.StreamWriter, request: Message) -> None:
        terminal, offset = Terminal.of(request.get("terminal") or {}), request.get("offset")
        if offset is None:  # an automatic reconnection is not input
            entry.note_input()
        if self._process is None:
            self._start(terminal)
        elif offset is None:
            spawn(self._tasks, _redraw(self._process, terminal))
        else:
            self._process.resize(terminal.rows, terminal.columns)
        start, missed = self._scrollback.since(offset)
        if self._process is not None:
            wire.send(client, {"op": "started", "offset": start})
        if missed:
            wire.send(client, {"op": "output", "stream": 1}, missed)
        if self._exit.done():
            wire.send(client, self._exit.result())
        else:
            self._clients.add(client)

    def _start(self, terminal: Terminal) -> None:
        try:
            self._process = InteractiveProcess(self._command or login_command(), terminal)
        except CommandNotStarted as error:
            sys.stderr.write(f"p2p-interactive: {error}\n")
            self._finish(error.code, str(error))
        else:
            spawn(self._tasks, self._relay(self._process))

    async def _relay(self, process: InteractiveProcess) -> None:
        async for data in process.output(1):
            self._scrollback.add(data)
            clients = list(self._clients)
            for client in clients:
                wire.send(client, {"op": "output", "stream": 1}, data)
            for client in clients:
                await _drain(client)
        self._finish(as_shell(await process.wait()))

    async def _listen(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        typed = asyncio.Queue[bytes]()  # bounded by `protocol.INPUT_WINDOW`
        feeding = spawn(self._tasks, self._feed(typed, client))
        while (received := await wire.read(reader)) is not None:
            message, data = received
            if message["op"] == "input":
                entry.note_input()
                typed.put_nowait(data)
            elif self._process is not None and message["op"] == "resize":
                self._process.resize(message["rows"], message["columns"])
            elif self._process is not None and message["op"] == "signal":
                with suppress(KeyError):
                    self._process.signal(signal.Signals[message["name"]])
        feeding.cancel()

    async def _feed(self, typed: asyncio.Queue[bytes], client: asyncio.StreamWriter) -> None:
        while self._process is not None:
            if data := await typed.get():
                await self._process.write(data)
                wire.send(client, {"op": "taken", "size": len(data)})
            else:
                await self._process.close_input()

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(protocol.ALIVE_SECONDS)
            for client in self._clients:
                wire.send(client, {"op": "alive"})


def _receive(messenger: socket.socket) -> tuple[socket.socket, Message] | None:
    """Takes a client's socket and its request from `p2p.features.interactive.in_job.command`. Blocks."""
    with messenger, suppress(OSError):
        messenger.setblocking(True)
        if peer_of(messenger).is_trusted and (descriptors := socket.recv_fds(messenger, 1, 1)[1]):
            connection = socket.socket(fileno=descriptors[0])
            with messenger.makefile("rb") as stream:
                if (received := wire.receive(stream)) is not None:
                    return connection, received[0]
            connection.close()
    return None


async def _redraw(process: InteractiveProcess, terminal: Terminal) -> None:
    """A full-screen program draws its screen again only if the size changes."""
    process.resize(terminal.rows + 1, terminal.columns)
    await asyncio.sleep(REDRAW_SECONDS)
    process.resize(terminal.rows, terminal.columns)


async def _drain(client: asyncio.StreamWriter) -> None:
    try:
        async with asyncio.timeout(STALL_SECONDS):
            await client.drain()
    except (TimeoutError, OSError):
        client.transport.abort()
