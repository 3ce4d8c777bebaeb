"""``p2p-batch``, the main process of a batch job on each of its nodes. The first node runs the script.

When its node stops the job, it sends SIGTERM to all the job's processes on that node, as Slurm does. It then stays
until they have exited, to pass on their output.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
import os
import random
import resource
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

from coordination.jobs.values import slurm
from coordination.jobs.values.slurm import NOWHERE, SubmittedScript
from p2p.features.engines.job import EngineMember
from p2p.features.slurm.in_job import control, file_names, job_variables, lists
from p2p.features.slurm.in_job.allocation import NodeShare, StepAllocator
from p2p.features.slurm.in_job.controller import Controller
from p2p.features.slurm.in_job.log_files import LogFile, write_all
from p2p.features.slurm.in_job.member import describe, follow, prepare, this_member
from p2p.runner import line_buffering
from p2p.runner.leftovers.watch import Leftovers, descendants_of
from p2p.runner.linux.processes import die_of
from p2p.runner.masking import mask_of_job
from p2p.system.exit_codes import TERMINATED
from p2p.system.tasks import in_thread, wait_for_event
from p2p.worker.task_hosting import pipes, processes, wire
from p2p.worker.task_hosting.host import Send, TaskHost
from p2p.worker.task_hosting.wire import Message

PORTS = range(30_000, 32_000)  # for MASTER_PORT: below those that nodes reserve for gangs, and the ephemeral ones
# When another node stops or disconnects, the queue normally stops the whole job and retries it. Until then its tasks
# must not appear to have failed, or the script would continue without them, or fail permanently.
HOLD_SECONDS = 300.0
SLOW_JOIN_SECONDS = 60.0
START_SECONDS = 3.0  # how much earlier than this process the time limit may have started
LAST_WORDS_SECONDS = 2.0  # for processes that outlive the script, such as the tee of ``exec > >(tee log)``


class FirstNode:
    """Waits for the other nodes, runs the script and serves its steps."""

    def __init__(
        self, batch: slurm.SubmittedScript, member: EngineMember, protected: Sequence[str], stopping: asyncio.Event
    ) -> None:
        self._batch, self._member, self._protected, self._stopping = batch, member, protected, stopping
        self._began = time.monotonic()
        self._port = _free_port() if member.size > 1 else None
        self._nodes: dict[int, Message] = {}  # see `describe`
        self._hosts: dict[int, Send] = {}
        self._connected: set[int] = set()
        self._changed = asyncio.Event()
        self._script: ScriptRunner | None = None
        self._controller: Controller | None = None

    async def run(self, arguments: Sequence[str]) -> int:
        env = await prepare(self._batch, self._member, self._port, self._serve)
        self._script = script = ScriptRunner(self._batch, env, self._protected)
        host = TaskHost(lambda message, data: controller.from_host(0, message, data), self._stopping)
        self._nodes[0], self._hosts[0] = describe(env, env.get("HOME", "")), host.handle
        if 0 < self._batch.start_by < time.time():
            script.say("p2p-batch: error: the script was not started, because it could not finish before its deadline")
            await script.finish()
            return 1
        announcing = asyncio.create_task(self._announce_stop(script, env))
        if self._member.size > 1:
            await self._gather(script)
        if self._stopping.is_set():
            return TERMINATED
        self._controller = controller = self._make_controller(env, append=script.append)
        if self._batch.signal and self._batch.time_limit:
            delay = self._began + self._batch.time_limit - self._batch.signal_seconds - time.monotonic()
            target: control.Target = "script" if self._batch.signal_script else "steps"
            asyncio.get_running_loop().call_later(max(delay, 1), self._signal, self._batch.signal, target)
        code = await script.run(arguments)  # no await since the check above, so a SIGTERM cannot miss the script
        if code == 0:
            await self._await_leftovers(env)
        if self._stopping.is_set():
            await processes.until_gone(processes.descendants)
            await host.until_idle()
            while self._connected:
                self._changed.clear()
                await self._changed.wait()
        await script.finish()
        announcing.cancel()
        return code

    async def _await_leftovers(self, env: Mapping[str, str]) -> None:
        """The runner would wait too, but background work needs this process for its output and its steps."""
        leftovers = Leftovers(env["P2P_JOB_DIR"], time.monotonic() - self._began, mask_of_job(env))
        while not self._stopping.is_set() and (left := [stat for stat in descendants_of([os.getpid()]) if stat.alive]):
            if (seconds := await in_thread(leftovers.look, left)) is None:
                return
            await wait_for_event(self._stopping, seconds)

    async def _gather(self, script: ScriptRunner) -> None:
        """Waits until all nodes have joined, or the job is stopped."""
        from p2p.features.slurm.in_job import gang

        def remind() -> None:
            ids = os.environ["P2P_GANG_NODES"].split(",")
            missing = ", ".join(id for rank, id in enumerate(ids) if rank not in self._nodes)
            script.say(f"p2p-batch: waiting for {missing} to connect to {self._member.address}:{self._member.port}")

        await gang.serve(self._member, self._serve)
        reminder = asyncio.get_running_loop().call_later(SLOW_JOIN_SECONDS, remind)
        while len(self._nodes) < self._member.size and not self._stopping.is_set():
            self._changed.clear()
            await self._changed.wait()
        reminder.cancel()

    def _make_controller(self, env: dict[str, str], *, append: bool) -> Controller:
        ranks, cpus = range(self._member.size), lists.counts(env["SLURM_JOB_CPUS_PER_NODE"])
        nodes = [self._nodes[rank] for rank in ranks]
        gpus = [int(node["env"].get("SLURM_GPUS_ON_NODE", 0)) for node in nodes]
        total = [NodeShare(rank, cpus[rank], tuple(range(gpus[rank])), self._member.memory_mb) for rank in ranks]
        job = {
            "nodes": nodes,
            "names": job_variables.host_names(os.environ),
            "append": append,
            "protected": self._protected,
            "into_outputs": self._batch.into_outputs,
        }
        return Controller(job, StepAllocator(total), [self._hosts[rank] for rank in ranks], self._stopping.is_set)

    async def _announce_stop(self, script: ScriptRunner, env: dict[str, str]) -> None:
        await self._stopping.wait()
        self._changed.set()
        limit = self._batch.time_limit
        why = " DUE TO TIME LIMIT" if limit and time.monotonic() - self._began > limit - START_SECONDS else ""
        job = f"JOB {env['SLURM_JOB_ID']} ON {self._member.node}"
        script.say(f"p2p-batch: error: *** {job} CANCELLED AT {time.strftime('%Y-%m-%dT%H:%M:%S')}{why} ***")
        if not why:
            script.say(f"p2p-batch: for the reason, run: p2pctl job {env['SLURM_JOB_ID']}")

    def _signal(self, number: int, target: control.Target) -> None:
        if target != "script" and self._controller is not None:
            self._controller.signal_steps(number)
        if target != "steps" and self._script is not None:
            self._script.signal(number, children=target == "all")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            message, _ = await wire.read(reader) or ({}, b"")
            if message.get("op") == "join":
                await self._serve_node(message["rank"], reader, writer)
            elif message.get("op") == "job" and self._controller is not None:
                await self._controller.serve(reader, writer)
            elif message.get("op") == "signal_job":
                self._signal(message["number"], message["target"])
                writer.write(wire.encode({}))

    async def _serve_node(self, rank: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        wire.send(writer, {"port": self._port, "home": os.environ.get("HOME", "")})
        if (described := await wire.read(reader)) is None or "env" not in described[0]:
            return
        self._nodes[rank], self._hosts[rank] = described[0], partial(wire.send, writer)
        self._connected.add(rank)
        self._changed.set()
        while (received := await wire.read(reader)) is not None:
            if received[0]["op"] == "stopping":
                await wait_for_event(self._stopping, HOLD_SECONDS)
            elif self._controller is not None:
                self._controller.from_host(rank, *received)
        await wait_for_event(self._stopping, HOLD_SECONDS)
        self._connected.discard(rank)
        self._changed.set()
        if self._controller is not None:
            self._controller.lose(rank)


def _free_port() -> int:
    for port in random.sample(PORTS, len(PORTS)):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("", port))
            return port
    raise OSError(0, f"no port from {PORTS[0]} to {PORTS[-1]} is free")


async def _run(protected: Sequence[str], arguments: Sequence[str]) -> NoReturn:
    member, stopping = this_member(), asyncio.Event()
    processes.supervise(stopping)
    try:
        stored = json.loads((member.folder / slurm.FILE).read_bytes())
        known = {field.name for field in dataclasses.fields(slurm.SubmittedScript)}
        batch = slurm.SubmittedScript(**{name: value for name, value in stored.items() if name in known})
        if member.rank:
            code = await follow(batch, member, stopping)
        else:
            code = await FirstNode(batch, member, protected, stopping).run(arguments)
    except OSError as error:
        sys.stderr.write(f"p2p-batch: error: {error if error.filename else error.strerror or error}\n")
        code = 1
    if code < 0:  # the job ends as its script did
        die_of(-code)
    os._exit(code)  # the node stops what the script left running


def main() -> None:
    """The arguments are the node's folders, ``--``, the script's name and the script's arguments."""
    split = sys.argv.index("--")
    folders = [*sys.argv[1:split], str(Path(os.environ["P2P_JOB_DIR"]).parent)]
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 65_536)), hard))  # each task has three pipes
    asyncio.run(_run([os.path.realpath(folder) for folder in folders], sys.argv[split + 2 :]))


class ScriptRunner:
    """Runs the batch script, and copies its output to Slurm's files and to the job's log.

    If stdout and stderr share a file, they also share a pipe. That keeps their order, and puts both into the stdout
    of the job's log.
    """

    def __init__(self, batch: SubmittedScript, env: Mapping[str, str], protected: Sequence[str]) -> None:
        """Opens the output files. Raises OSError, whose `strerror` is the complete message."""
        self._batch, self._env = batch, env
        self.append = batch.open_mode == "append" or (not batch.open_mode and "SLURM_RESTART_COUNT" in env)
        self._files: dict[int, LogFile] = {}  # by stream
        output, error = (self._name(pattern) for pattern in (batch.output, batch.error or batch.output))
        self._merged = os.path.realpath(output) == os.path.realpath(error) != NOWHERE
        for stream, name in ((1, output), (2, NOWHERE if self._merged else error)):
            if name != NOWHERE and os.path.realpath(name) != os.path.realpath(f"/dev/fd/{stream}"):
                self._files[stream] = LogFile(name, append=self.append, protected=protected, env=env)
        self._finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._copying: list[asyncio.Task[None]] = []
        self._pid = 0

    def _name(self, pattern: str) -> str:
        name = file_names.expand(pattern, self._env)
        return str(Path(self._env["P2P_OUTPUT_DIR"], name)) if self._batch.into_outputs else name

    def say(self, text: str) -> None:
        """Adds a line to the script's stderr."""
        self._write(1 if self._merged else 2, os.fsencode(f"{text}\n"))

    def _write(self, stream: int, data: bytes) -> None:
        if stream in self._files:
            self._files[stream].write(data)
        with suppress(OSError):  # the node reports its own full disk
            write_all(stream, data)

    async def run(self, arguments: Sequence[str]) -> int:
        """Returns the exit code, which is negative for a signal."""
        try:
            self._pid = self._start(arguments)
        except OSError as error:
            self.say(f"p2p-batch: error: {error.filename}: {error.strerror} on {self._env['P2P_NODE_ID']}")
            return 127 if isinstance(error, FileNotFoundError) else 1
        return await processes.exit_code(self._pid)

    def _start(self, arguments: Sequence[str]) -> int:
        text, program = self._batch.script, Path(self._env["P2P_JOB_DIR"], job_variables.FOLDER, "slurm_script")
        job_variables.write_program(program, text)
        for interpreter in text.partition("\n")[0].removeprefix("#!").split()[: text.startswith("#!")]:
            Path(interpreter).stat()  # exec would report the script as missing
        env = {**self._env, **job_variables.for_bash(text, self._env)}
        opened = [os.open(file_names.expand(self._batch.input, env), os.O_RDONLY)]
        streams = {1: 1, 2: 2}
        try:
            for stream in self._files:
                read_end, streams[stream] = os.pipe()
                line_buffering.mark_as_log(streams[stream])
                opened.append(streams[stream])
                self._copying.append(asyncio.create_task(self._copy(stream, read_end)))
            stderr = streams[1 if self._merged else 2]
            return processes.start([str(program), *arguments], env, None, (opened[0], streams[1], stderr))
        finally:
            for handle in opened:
                os.close(handle)

    async def _copy(self, stream: int, pipe: int) -> None:
        async for data in pipes.chunks(pipe, self._finished):
            self._write(stream, data)

    def signal(self, number: int, *, children: bool) -> None:
        if self._pid and children:
            processes.signal_all(lambda: processes.family({self._pid}), number)
        elif self._pid:
            os.kill(self._pid, number)

    async def finish(self) -> None:
        """Copies the remaining output."""
        if self._copying:
            await asyncio.wait(self._copying, timeout=LAST_WORDS_SECONDS)
        self._finished.set_result(None)
        await asyncio.gather(*self._copying)
        while self._files:
            self._files.popitem()[1].close()
