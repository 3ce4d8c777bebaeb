"""Reaches a host through the user's ``ssh`` program, where asyncssh cannot log in.

Only that program can use an open ``ControlMaster`` connection, Kerberos, or every form of ``ProxyCommand``. Each
command is one ``ssh`` process, which never prompts and never becomes a master. The classes have the methods of
asyncssh's connection and process that `p2p.deploy` calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import getpass
import os
import signal
from asyncio.subprocess import PIPE, SubprocessStreamProtocol
from collections.abc import Sequence
from pathlib import Path

from p2p.deploy.ssh.output import CHUNK, last_lines, read
from p2p.system.ssh_options import PLAIN_COMMAND

SSH_FAILED = 255  # ssh's exit code for its own errors
REASON_LINES = 3  # the cause often precedes a general last line
FORWARD_SECONDS = 30.0
KILL = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows has only the latter


class SshFailed(OSError):
    """``ssh`` reported an error of its own, which is the message."""


class SshProcess(SubprocessStreamProtocol):
    """One ``ssh`` process. Closing it ends only its own session of a shared connection."""

    stdin: asyncio.StreamWriter
    stdout: asyncio.StreamReader
    stderr: asyncio.StreamReader

    def __init__(self) -> None:
        super().__init__(CHUNK, asyncio.get_running_loop())
        self._exited, self._closing = asyncio.Event(), False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert isinstance(transport, asyncio.SubprocessTransport)
        self._child = transport

    def process_exited(self) -> None:
        super().process_exited()
        self._exited.set()
        if self._closing:
            self._child.close()

    @property
    def returncode(self) -> int | None:
        """The remote command's exit code. None if it is still running, or if ``ssh`` failed or was killed."""
        code = self._child.get_returncode()
        return code if code is not None and 0 <= code < SSH_FAILED else None

    @property
    def has_exited(self) -> bool:
        return self._exited.is_set()

    async def wait_closed(self) -> None:
        """Does not wait for the pipes, because a master holds copies of them."""
        await self._exited.wait()

    def is_closing(self) -> bool:
        return self._closing

    def terminate(self) -> None:
        """``ssh`` cannot send signals. After `close`, the command gets EOF or SIGPIPE."""

    def close(self) -> None:
        """The transport is closed only after the exit. Otherwise it may reap the child, and asyncio logs a warning."""
        self._closing = True
        if self.has_exited:
            self._child.close()
            return
        with contextlib.suppress(OSError):
            os.kill(self._child.get_pid(), KILL)

    # A forwarded connection is written through these, so that closing it also ends the process.

    def write(self, data: bytes) -> None:
        self.stdin.write(data)

    async def drain(self) -> None:
        await self.stdin.drain()

    def write_eof(self) -> None:
        self.stdin.write_eof()


class SshProgram:
    """The ``ssh`` processes for one host. Methods raise OSError."""

    def __init__(
        self, address: str, config: Path | None, *, port: int | None, user: str | None, options: Sequence[str] = ()
    ) -> None:
        self._address = address
        self._options = [*PLAIN_COMMAND, "-oBatchMode=yes", "-oControlMaster=no", "-oForwardAgent=no", *options]
        if config is not None and not _is_default(config):  # -F also turns off the system's configuration
            self._options += ["-F", str(config)]
        if port is not None:
            self._options += ["-p", str(port)]
        if user is not None:
            self._options += ["-l", user]
        self._processes: list[SshProcess] = []
        self._closed = self._can_forward = False

    async def has_master(self) -> bool:
        """Whether the user has a shared connection open. Does not connect to the host."""
        try:
            await self._check(["-O", "check"])
        except OSError:
            return False
        return True

    async def log_in(self) -> None:
        await self._check([], "exit")

    async def create_process(self, command: str) -> SshProcess:
        return await self._start([], command)

    async def open_connection(self, host: str, port: int) -> tuple[asyncio.StreamReader, SshProcess]:
        """``ssh -W`` reports a rejection only by exiting, so an empty connection is tried first."""
        forward = ["-W", f"[{host}]:{port}"]
        if not self._can_forward:
            async with asyncio.timeout(FORWARD_SECONDS):
                await self._check(forward)
            self._can_forward = True
        process = await self._start(forward)
        return process.stdout, process

    async def _check(self, options: Sequence[str], *command: str) -> None:
        """Runs ``ssh`` without input. Raises SshFailed."""
        process = await self._start(options, *command)
        try:
            process.write_eof()
            _, errors = await asyncio.gather(read(process.stdout, None, None), read(process.stderr, None, None))
            await process.wait_closed()
        finally:
            process.close()
        if process.returncode is None:
            raise SshFailed(last_lines(errors, REASON_LINES))

    async def _start(self, options: Sequence[str], *command: str) -> SshProcess:
        """A jump host's ``ssh`` does not inherit BatchMode, so it gets neither a terminal nor a password dialog."""
        if self._closed:
            raise SshFailed("the connection is closed")
        _, process = await asyncio.get_running_loop().subprocess_exec(
            SshProcess,
            *("ssh", *self._options, *options, "--", self._address, *command),
            stdin=PIPE,
            stdout=PIPE,
            stderr=PIPE,
            env={**os.environ, "SSH_ASKPASS_REQUIRE": "never"},
            start_new_session=True,
        )
        self._processes = [*(other for other in self._processes if not other.has_exited), process]
        return process

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        self._closed = True
        for process in self._processes:
            process.close()

    abort = close

    async def wait_closed(self) -> None:
        for process in self._processes:
            await process.wait_closed()


def _is_default(config: Path) -> bool:
    """ssh takes the home directory from the user's account, and not from HOME."""
    return config == Path(os.path.expanduser(f"~{getpass.getuser()}/.ssh/config"))  # noqa: PTH111 - never raises
