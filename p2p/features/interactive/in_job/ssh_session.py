"""One session of an ssh connection: a shell, a command or a file transfer."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from signal import Signals
from typing import BinaryIO, cast

import asyncssh
from asyncssh.stream import SSHServerStreamSession

from p2p.features.interactive.in_job import entry
from p2p.features.interactive.in_job.process import CommandNotStarted, InteractiveProcess, login_command
from p2p.features.interactive.protocol import Terminal
from p2p.system.exit_codes import as_shell
from p2p.system.tasks import cancel_all

INPUT_BYTES = 256 << 10
_SCP = re.compile(r"scp( -[dprv])* -[ft] ")  # as a client starts it; a user's own `scp` is an ordinary command
_RSYNC = re.compile(r"\S*rsync --server ")


class SshSession(SSHServerStreamSession[bytes]):
    """The base class buffers the streams, and serves sftp and scp."""

    def __init__(self, channel: asyncssh.SSHServerChannel[bytes]) -> None:
        super().__init__(self._run, lambda _: JobSftpServer(channel), sftp_version=3)
        self._channel = channel
        self._process: InteractiveProcess | None = None
        self._is_transfer = False
        self._output_unwanted = asyncio.Event()
        # asyncssh finds the handler of a request by this name, and has none for OpenSSH's "end of write".
        channel._process_eow_at_openssh_dot_com_request = self._end_of_write  # type: ignore[attr-defined]

    def exec_requested(self, command: str) -> bool:
        """The job's own scp is preferred, because a shell then expands its arguments."""
        self._is_transfer = bool(_SCP.match(command) or _RSYNC.match(command))
        self._allow_scp = bool(_SCP.match(command)) and shutil.which("scp") is None
        return True

    def subsystem_requested(self, subsystem: str) -> bool:
        return subsystem == "sftp"

    def data_received(self, data: bytes, datatype: int | None) -> None:
        entry.note_input()
        super().data_received(data, datatype)

    def terminal_size_changed(self, width: int, height: int, pixwidth: int, pixheight: int) -> None:
        if self._process is not None:
            self._process.resize(height, width)

    def signal_received(self, signal: str) -> None:
        if self._process is not None and (number := Signals.__members__.get(f"SIG{signal}")):
            self._process.signal(number)

    def break_received(self, msec: int) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """As with sshd, a command without a terminal gets no signal. It only finds its pipes closed."""
        super().connection_lost(exc)
        self._output_unwanted.set()
        if self._process is not None and self._process.has_terminal:
            self._process.hang_up()

    def _end_of_write(self, packet: object) -> bool:
        self._output_unwanted.set()
        return True

    async def _run(
        self, stdin: asyncssh.SSHReader[bytes], stdout: asyncssh.SSHWriter[bytes], stderr: asyncssh.SSHWriter[bytes]
    ) -> None:
        if self._channel.is_closing():
            return
        try:
            process = self._process = self._start()
        except CommandNotStarted as error:
            stderr.write(f"p2p: {error}\r\n".encode())
            self._channel.exit(error.code)
            return
        entry.note_input()
        relays = [asyncio.create_task(self._relay(process, *pair)) for pair in zip(process.streams, (stdout, stderr))]  # noqa: B905
        helpers = [asyncio.create_task(self._feed(process, stdin)), asyncio.create_task(self._cut_off(relays[0]))]
        await asyncio.wait(relays)
        code = await process.wait()
        await cancel_all(helpers)
        if entry.stopping.is_set():
            with suppress(OSError):
                stderr.write(b"p2p: the job has ended, and this session with it\r\n")
        self._exit(code)

    def _start(self) -> InteractiveProcess:
        channel, shell = self._channel, login_command()
        argv = shell if (command := channel.get_command()) is None else [*shell, "-c", command]
        variables = {name: value for name, value in channel.get_environment().items() if "=" not in name}
        if agent := channel.get_agent_path():
            variables["SSH_AUTH_SOCK"] = agent
        if (name := channel.get_terminal_type()) is None:
            return InteractiveProcess(argv, None, variables)
        columns, rows, *_ = channel.get_terminal_size()
        return InteractiveProcess(argv, Terminal(rows, columns, name), variables, channel.get_terminal_modes())

    async def _feed(self, process: InteractiveProcess, stdin: asyncssh.SSHReader[bytes]) -> None:
        with suppress(asyncssh.Error, OSError):
            while data := await stdin.read(INPUT_BYTES):
                await process.write(data)
        if not process.has_terminal:  # sshd sends no Ctrl-D either
            await process.close_input()

    async def _relay(self, process: InteractiveProcess, stream: int, writer: asyncssh.SSHWriter[bytes]) -> None:
        """Closes the command's stream when the client has gone."""
        with suppress(asyncssh.Error, OSError):
            async with aclosing(cast(AsyncGenerator[bytes, None], process.output(stream))) as output:
                async for data in output:
                    if self._is_transfer:  # a long download sends no input
                        entry.note_input()
                    writer.write(data)
                    await writer.drain()

    async def _cut_off(self, relay: asyncio.Task[None]) -> None:
        await self._output_unwanted.wait()
        relay.cancel()

    def _exit(self, code: int) -> None:
        if -code in set(Signals):
            self._channel.exit_with_signal(Signals(-code).name.removeprefix("SIG"))
        else:
            self._channel.exit(as_shell(code))


class JobSftpServer(asyncssh.SFTPServer):
    """The file access of sftp and scp, which needs no program in the job's image. Relative paths start at the job's
    working directory. The calls block, which delays only the other channels of the same ssh connection."""

    def map_path(self, path: bytes) -> bytes:
        """With the scp protocol, a shell would expand the tilde."""
        return path if self.channel.get_subsystem() else os.path.expanduser(path)  # noqa: PTH111 - it is bytes

    def write(self, file_obj: object, offset: int, data: bytes) -> int:
        """The base class reports a partial write, as on a full disk, as a success."""
        file = cast(BinaryIO, file_obj)
        file.seek(offset)
        written = 0
        while written < len(data):
            written += file.write(data[written:])
        return written

    def exit(self) -> None:
        """Without an exit code, scp reports a failure."""
        self.channel.exit(0)
