"""Connects this process's standard streams to a command or a terminal in a job. See
`p2p.features.interactive.protocol`."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, aclosing, contextmanager, suppress
from typing import NamedTuple

from coordination.wording import plain
from p2p.cli.client import PAUSE_SECONDS, CliClient, add_other_nodes
from p2p.cli.output.open_line import STDERR_LINE
from p2p.cli.output.terminal import log_writer, write_bytes
from p2p.features.interactive import protocol
from p2p.features.interactive.client import keyboard
from p2p.features.interactive.client.connection import InteractiveConnection, connect, is_temporary
from p2p.system.errors import CliError
from p2p.system.tasks import cancel_all, spawn
from p2p.worker.task_hosting import wire
from p2p.worker.task_hosting.wire import Message

REATTACH_SILENCE = 5 * protocol.ALIVE_SECONDS
COMMAND_SILENCE = 120.0  # giving up hangs the command up, so this outlasts a short network outage
CTRL_C = b"\x03"


class ConsoleExit(NamedTuple):
    code: int
    detached: bool = False  # the person left, and the terminal is still there


class Lost(CliError):
    """The connection broke before the command exited."""

    code = protocol.CONNECTION_FAILED


def run(client: CliClient, job: str, argv: Sequence[str], *, terminal: bool, rank: int | None = None) -> int:
    """Runs `argv`, or a shell if it is empty, in the job with this whole id. Returns the exit code. Raises CliError."""
    return asyncio.run(_Console(client, job, rank, terminal=terminal).run(argv)).code


def attach(client: CliClient, job: str) -> ConsoleExit:
    """Joins the terminal of an interactive job, and reconnects for as long as the job runs. Raises CliError, which is
    Failed with the status 409 if the job has finished meanwhile."""
    add_other_nodes(client)
    return asyncio.run(_Console(client, job, None, terminal=True).run(None))


class _Console:
    def __init__(self, client: CliClient, job: str, rank: int | None, *, terminal: bool) -> None:
        self._client, self._job, self._rank, self._has_terminal = client, job, rank, terminal
        self._connection: InteractiveConnection | None = None  # while it accepts input
        self._offset: int | None = None  # in the terminal's output
        self._untaken = 0
        self._changed = asyncio.Event()  # of the connection, or of `_untaken`
        self._leaving = asyncio.Event()
        self._interrupted = self._has_started = self._is_raw = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._stack = ExitStack()

    async def run(self, argv: Sequence[str] | None) -> ConsoleExit:
        working = asyncio.create_task(self._attach() if argv is None else self._command(argv))
        leaving = asyncio.create_task(self._leaving.wait())
        with self._stack:
            try:
                await asyncio.wait([working, leaving], return_when=asyncio.FIRST_COMPLETED)
                if working.done():
                    return ConsoleExit(working.result())
                self._say("disconnected")
                return ConsoleExit(0, detached=True) if argv is None else ConsoleExit(protocol.CONNECTION_FAILED)
            finally:
                await cancel_all([working, leaving, *self._tasks])

    async def _command(self, argv: Sequence[str]) -> int:
        async with connect(self._client, self._job, protocol.COMMAND, rank=self._rank) as connection:
            code = await self._converse(connection, {"op": "start", "argv": list(argv)}, COMMAND_SILENCE)
        if code is None:
            hint = "to keep a command running without a connection, start it with nohup or tmux"
            raise Lost(f"the connection to job {self._job} was lost, so the command is stopped", hint)
        return code

    async def _attach(self) -> int:
        has_warned = False
        while True:
            try:
                async with connect(self._client, self._job, protocol.COMMAND) as connection:
                    if has_warned:
                        self._say("reconnected")
                    request = {"op": "attach", "offset": self._offset}
                    if (code := await self._converse(connection, request, REATTACH_SILENCE)) is not None:
                        return code
                    lost = " Your last input may not have arrived." if self._untaken else ""
                    self._say(f"the connection was lost; reconnecting (Ctrl-C gives up, and the job continues).{lost}")
                    has_warned = True
            except CliError as error:
                if not (self._has_started and is_temporary(error)):
                    raise
            await asyncio.sleep(PAUSE_SECONDS)

    async def _converse(self, connection: InteractiveConnection, request: Message, silence: float) -> int | None:
        """Returns the exit code, or None if the connection breaks first."""
        terminal = keyboard.describe()._asdict() if self._has_terminal else None
        await connection.write(wire.encode({**request, "terminal": terminal}))
        try:
            async with aclosing(_messages(connection, silence)) as messages:
                async for message, data in messages:
                    if message["op"] in ("exit", "notice") and message.get("message"):
                        self._say(message["message"])
                    if message["op"] == "exit":
                        return int(message["code"])
                    self._handle(connection, message, data)
        finally:
            self._connection = None
        return None

    def _handle(self, connection: InteractiveConnection, message: Message, data: bytes) -> None:
        match message["op"]:
            case "output":
                log_writer(message["stream"])(data)
                if self._offset is not None:
                    self._offset += len(data)
            case "taken":
                self._untaken -= message["size"]
                self._changed.set()
            case "started":
                offset = message.get("offset")
                if self._offset is not None and offset is not None and offset > self._offset:
                    self._say(f"{offset - self._offset:,} bytes of output are no longer in the scrollback")
                self._connection, self._offset, self._untaken = connection, offset, 0
                self._changed.set()
                if not self._has_started:
                    self._take_over()

    def _take_over(self) -> None:
        """Until now, Ctrl-C has its usual effect and no input is consumed."""
        self._has_started, self._is_raw = True, self._has_terminal and os.isatty(0)
        if self._is_raw:
            self._stack.enter_context(keyboard.raw_mode())
        self._stack.enter_context(_handling("SIGINT", self._interrupt))
        self._stack.enter_context(_handling("SIGTERM", self._leaving.set))  # so that the terminal is restored
        self._stack.enter_context(_handling("SIGWINCH", self._resize))
        self._resize()
        spawn(self._tasks, self._type() if self._is_raw else self._feed(keyboard.KeyboardInput().read))

    async def _type(self) -> None:
        """Keys are read even while they cannot be sent, so that the person can always leave."""
        keys, escape, waiting = keyboard.KeyboardInput(), keyboard.Escape(), asyncio.Queue[bytes]()
        spawn(self._tasks, self._feed(waiting.get))
        while typed := await keys.read():
            data = escape.filter(typed)
            if escape.found or (self._connection is None and CTRL_C in data):
                break
            if data:
                waiting.put_nowait(data)
        self._leaving.set()

    async def _feed(self, read: Callable[[], Awaitable[bytes]]) -> None:
        while True:
            data = await read()
            while self._connection is None or (self._untaken and self._untaken + len(data) > protocol.INPUT_WINDOW):
                self._changed.clear()
                await self._changed.wait()
            self._untaken += len(data)
            await self._connection.write(wire.encode({"op": "input"}, data))
            if not data:
                return

    def _interrupt(self) -> None:
        """The first Ctrl-C goes to the command, and the second disconnects."""
        if self._interrupted or self._connection is None:
            self._leaving.set()
        self._interrupted = True
        self._send({"op": "signal", "name": "SIGINT"})

    def _resize(self) -> None:
        if self._has_terminal:
            rows, columns, _ = keyboard.describe()
            self._send({"op": "resize", "rows": rows, "columns": columns})

    def _send(self, message: Message) -> None:
        if self._connection is not None:
            spawn(self._tasks, self._connection.write(wire.encode(message)))

    def _say(self, text: str) -> None:
        line = f"p2pctl: {plain(text)}"
        with STDERR_LINE.interrupted() as start:
            write_bytes(2, (f"\r\n{line}\r\n" if self._is_raw else f"{start}{line}\n").encode())


async def _messages(connection: InteractiveConnection, silence: float) -> AsyncGenerator[tuple[Message, bytes], None]:
    """Ends when the connection closes or is silent."""
    decoder = wire.MessageDecoder()
    while data := await _read(connection, silence):
        for message in decoder.feed(data):
            yield message


async def _read(connection: InteractiveConnection, silence: float) -> bytes:
    for _ in range(2):  # one timer would expire before the waiting data is read, if this process was suspended
        with suppress(TimeoutError):
            async with asyncio.timeout(silence / 2):
                return await connection.read()
    return b""


@contextmanager
def _handling(name: str, handler: Callable[[], None]) -> Iterator[None]:
    """Runs `handler` on the event loop for a signal, if this operating system has it."""
    if name not in signal.Signals.__members__:
        yield
        return
    loop, number = asyncio.get_running_loop(), signal.Signals[name]
    before = signal.signal(number, lambda *_: loop.call_soon_threadsafe(handler))
    try:
        yield
    finally:
        signal.signal(number, before)
