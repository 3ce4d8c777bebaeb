"""Serves one connection of ``p2pctl jobs exec`` or ``p2pctl jobs shell`` inside a job. See `protocol`."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from contextlib import closing, suppress

from p2p.features.interactive import protocol
from p2p.features.interactive.in_job import entry
from p2p.features.interactive.in_job.process import CommandNotStarted, InteractiveProcess, login_command
from p2p.features.interactive.protocol import Terminal
from p2p.runner.linux.processes import host_folder, peer_of
from p2p.system.exit_codes import as_shell
from p2p.system.tasks import cancel_all, in_thread
from p2p.worker.task_hosting import wire
from p2p.worker.task_hosting.wire import Message

ATTACH_SECONDS = 30.0  # for the main process of a job that has just started to listen
RETRY_SECONDS = 0.05
ENDED = "the job has ended, and this command with it"


def main() -> int:
    return entry.run(serve)


async def serve(connection: socket.socket) -> None:
    with connection.makefile("rb") as stream:  # the client sends nothing more before the response
        first = await in_thread(wire.receive, stream)
    if first is None:
        connection.close()
        return
    request = first[0]
    if request["op"] == "attach" and await _hand_over(connection, request):
        connection.close()
        return
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    client = CommandConnection(reader, writer)
    with closing(writer):
        if request["op"] == "start":
            await client.run(request)
        else:
            await client.finish(protocol.CONNECTION_FAILED, "this job has no terminal to attach to")


async def _hand_over(connection: socket.socket, request: Message) -> bool:
    """Passes the connection to the main process of an interactive job."""
    for _ in range(int(ATTACH_SECONDS / RETRY_SECONDS)):
        with socket.socket(socket.AF_UNIX) as terminal, suppress(ConnectionError):
            terminal.connect(protocol.terminal_address(host_folder(os.environ)))
            if not peer_of(terminal).is_trusted:
                return False
            socket.send_fds(terminal, [b"\0"], [connection.fileno()])
            terminal.sendall(wire.encode(request))
            await in_thread(terminal.recv, 1)  # it can check this process only while that exists
            return True
        await asyncio.sleep(RETRY_SECONDS)
    return False


class CommandConnection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._input = asyncio.Queue[bytes]()

    async def run(self, request: Message) -> None:
        """Runs the command until it exits. Hangs up if the client disconnects first."""
        terminal = request.get("terminal")
        try:
            process = InteractiveProcess(
                request.get("argv") or login_command(), Terminal.of(terminal) if terminal else None
            )
        except CommandNotStarted as error:
            await self.finish(error.code, str(error))
            return
        entry.note_input()
        await self._send("started")
        listening = asyncio.create_task(self._listen(process))
        helpers = [asyncio.create_task(self._feed(process)), asyncio.create_task(self._keep_alive())]
        await asyncio.gather(*(self._relay(process, stream) for stream in process.streams))
        code = as_shell(await process.wait())
        await cancel_all([listening, *helpers])
        await self.finish(code, ENDED if entry.stopping.is_set() else "")

    async def finish(self, code: int, message: str) -> None:
        """Closing first, with unread input, could discard output that is still on its way."""
        await self._send("exit", code=code, message=message)
        with suppress(OSError):
            while await self._reader.read(wire.CHUNK_BYTES):
                pass

    async def _listen(self, process: InteractiveProcess) -> None:
        while (received := await wire.read(self._reader)) is not None:
            message, data = received
            if message["op"] == "input":
                entry.note_input()
                self._input.put_nowait(data)
            elif message["op"] == "resize":
                process.resize(message["rows"], message["columns"])
            elif message["op"] == "signal" and message["name"] in signal.Signals.__members__:
                process.signal(signal.Signals[message["name"]])
        self._writer.close()
        process.hang_up()
        self._input.put_nowait(b"")

    async def _feed(self, process: InteractiveProcess) -> None:
        while data := await self._input.get():
            await process.write(data)
            await self._send("taken", size=len(data))
        await process.close_input()

    async def _relay(self, process: InteractiveProcess, stream: int) -> None:
        async for data in process.output(stream):
            await self._send("output", data, stream=stream)

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(protocol.ALIVE_SECONDS)
            await self._send("alive")

    async def _send(self, op: str, data: bytes = b"", **fields: object) -> None:
        """Discards the message if the client has gone."""
        if not self._writer.is_closing():
            self._writer.write(wire.encode({"op": op, **fields}, data))
            with suppress(OSError):
                await self._writer.drain()
