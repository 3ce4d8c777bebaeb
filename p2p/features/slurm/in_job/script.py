"""Runs the batch script, and copies its output to Slurm's files and to the job's log."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from coordination.jobs.values.slurm import NOWHERE, Batch
from p2p.features.slurm.in_job import file_names, job_variables
from p2p.features.slurm.in_job.log_files import LogFile, write_all
from p2p.worker.steps import pipes, processes

LAST_WORDS_SECONDS = 2.0  # for processes that outlive the script, such as the tee of ``exec > >(tee log)``


class Script:
    """If stdout and stderr share a file, they also share a pipe. That keeps their order, and puts both into the stdout
    of the job's log."""

    def __init__(self, batch: Batch, env: Mapping[str, str], protected: Sequence[str]) -> None:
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
