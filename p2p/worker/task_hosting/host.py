"""Runs tasks on this node for a client, and relays their input, output, signals and exit codes (see `wire`)."""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
from collections.abc import Callable, Coroutine
from typing import Any

import psutil

from p2p.runner import line_buffering
from p2p.system.tasks import cancel_all
from p2p.worker.task_hosting import pipes, processes
from p2p.worker.task_hosting.wire import Message

Send = Callable[[Message, bytes], None]

WINDOW_BYTES = 256 << 10  # of a group's output that the client has not consumed yet
LAST_WORDS_SECONDS = 0.5  # how long the report of an exit waits for the task's remaining output
FALLBACK_DIRECTORY = "/tmp"  # noqa: S108 - where Slurm starts a task whose directory is missing


class TaskHost:
    """The groups of tasks on this node. `send` delivers a message to the client, and must not block. Once
    `stopping` is set, the processes that outlive a task are left to finish, because they may be saving their work."""

    def __init__(self, send: Send, stopping: asyncio.Event) -> None:
        self._send, self._stopping = send, stopping
        self._groups: dict[Any, _Group] = {}

    def handle(self, message: Message, data: bytes) -> None:
        """Acts on a message of the client. One for a group that is done has no effect."""
        name = message["group"]
        if message["op"] == "start":
            self._groups[name] = started = _Group(message, self._send, self._stopping)
            started.running.add_done_callback(lambda _: self._groups.pop(name))
        elif (group := self._groups.get(name)) is not None:
            group.handle(message, data)

    async def until_idle(self) -> None:
        while running := [group.running for group in self._groups.values() if not group.running.done()]:
            await asyncio.wait(running)


class _Group:
    def __init__(self, start: Message, send: Send, stopping: asyncio.Event) -> None:
        self._name, self._send, self._stopping = start["group"], send, stopping
        self._mark = secrets.token_hex(8)
        self._pids: set[int] = set()
        self._inputs: dict[int, int] = {}  # the open standard inputs, by task
        self._writing: dict[int, asyncio.Task[None]] = {}
        self._reading: list[asyncio.Task[None]] = []
        self._unconsumed, self._abandoned = 0, False
        self._room = asyncio.Event()
        self._finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.running = asyncio.create_task(self._run([self._start(start, task) for task in start["tasks"]]))

    def handle(self, message: Message, data: bytes) -> None:
        match message["op"]:
            case "input":
                self._writing[message["task"]] = asyncio.create_task(self._feed(message["task"], data))
            case "written":
                self._unconsumed -= message["size"]
                self._room.set()
            case "signal":
                if not (message["number"] == signal.SIGTERM and self._stopping.is_set()):  # they have had theirs
                    processes.signal_all(self._family, message["number"])
            case "abandon":
                self._abandoned = True
                self._room.set()
                if not self._stopping.is_set():
                    processes.signal_all(self._family, signal.SIGKILL)

    def _family(self) -> list[psutil.Process]:
        return processes.family(self._pids, self._mark)

    def _report(self, op: str, data: bytes = b"", **fields: object) -> None:
        self._send({"op": op, "group": self._name, **fields}, data)

    def _complain(self, task: int, text: str) -> None:
        self._output(task, 2, os.fsencode(f"srun: error: {text}\n"))

    def _start(self, start: Message, task: Message) -> Coroutine[None, None, None]:
        """Starts a task, and returns what reports its exit."""
        number, cwd = task["task"], start["cwd"]
        if not os.access(cwd, os.X_OK):
            self._complain(number, f"cannot enter {cwd!r} on this node; starting in {FALLBACK_DIRECTORY} instead")
            cwd = FALLBACK_DIRECTORY
        env = start["env"] | task["env"] | {"PWD": cwd, processes.MARK: self._mark}
        ours: list[int] = []
        theirs: list[int] = []
        try:
            for stream in range(2 if start["merge"] else 3):
                read_end, write_end = os.pipe()
                line_buffering.mark_as_log(write_end)
                ours.append(read_end if stream else write_end)
                theirs.append(write_end if stream else read_end)
            pid = processes.start(task["argv"], env, cwd, (theirs[0], theirs[1], theirs[-1]))
        except OSError as error:
            theirs += ours
            self._complain(number, f"execve(): {task['argv'][0]}: {error.strerror}")
            return self._failed(number, error.errno or 1)
        finally:
            for pipe in theirs:
                os.close(pipe)
        self._pids.add(pid)
        self._inputs[number] = ours[0]
        os.set_blocking(ours[0], False)
        reading = [asyncio.create_task(self._relay(number, stream, ours[stream])) for stream in range(1, len(ours))]
        self._reading += reading
        return self._watch(number, pid, reading)

    async def _failed(self, task: int, code: int) -> None:
        self._report("exit", task=task, code=code)

    async def _watch(self, task: int, pid: int, reading: list[asyncio.Task[None]]) -> None:
        code = await processes.exit_code(pid)
        await asyncio.wait(reading, timeout=LAST_WORDS_SECONDS)
        self._report("exit", task=task, code=code)

    async def _run(self, tasks: list[Coroutine[None, None, None]]) -> None:
        await asyncio.gather(*tasks)
        if self._stopping.is_set():
            await processes.until_gone(self._family)
        processes.signal_all(self._family, signal.SIGKILL)  # the client may give their GPUs to other tasks now
        self._finished.set_result(None)
        await asyncio.gather(*self._reading)
        await cancel_all(self._writing.values())
        while self._inputs:
            os.close(self._inputs.popitem()[1])
        while self._pids:
            processes.reap(self._pids.pop())
        self._report("done")

    async def _relay(self, task: int, stream: int, pipe: int) -> None:
        async for data in pipes.chunks(pipe, self._finished):
            self._output(task, stream, data)
            while self._unconsumed > WINDOW_BYTES and not self._abandoned:
                self._room.clear()
                await self._room.wait()

    def _output(self, task: int, stream: int, data: bytes) -> None:
        if not self._abandoned:
            self._unconsumed += len(data)
            self._report("output", data, task=task, stream=stream)

    async def _feed(self, task: int, data: bytes) -> None:
        if task in self._inputs:
            try:
                await pipes.write(self._inputs[task], data)
            except BrokenPipeError:
                data = b""
            if not data:
                os.close(self._inputs.pop(task))
        self._report("taken", task=task, closed=task not in self._inputs)
