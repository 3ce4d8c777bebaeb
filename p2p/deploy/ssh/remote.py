"""An SSH connection to one host: commands with deadlines, atomic file writes and host key checks.

As in OpenSSH, a host with an unknown or changed key is rejected, and ``~/.ssh/config`` applies
(`p2p.deploy.ssh.openssh`). asyncssh logs in with a public key. If it cannot, the user's ``ssh`` program is tried
(`p2p.deploy.ssh.program`). Data is sent on standard input, because other users can read command lines. sshd needs no
SFTP, and forwarding only for ``fleet tunnel``.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self, cast

from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.ssh.openssh import USERS_KNOWN, SshTarget, asyncssh
from p2p.deploy.ssh.output import CHUNK, OnLine, OutputMarkers, last_lines, read
from p2p.deploy.ssh.program import REASON_LINES, SshFailed, SshProcess, SshProgram
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable
from p2p.system.tasks import cancel_all

CONNECT_SECONDS = 15.0
COMMAND_SECONDS = 60.0
KEEPALIVE_SECONDS, KEEPALIVES = 15, 4  # detects a vanished host after a minute
BEAT_SECONDS = 10.0  # interval of the empty keepalive lines

Connection = asyncssh.SSHClientConnection | SshProgram
Process = asyncssh.SSHClientProcess[bytes] | SshProcess


class SshBroken(TargetUnreachable):
    """The connection failed after the login."""


@dataclass(frozen=True, slots=True)
class Done:
    """The result of a command. ``out`` is empty if `on_line` received its lines."""

    code: int
    out: str
    err: str
    started: bool = True  # False if the login shell exited without running the command


class Remote:
    """An async context manager for one connection. Methods raise CliError with a message that names the host."""

    def __init__(self, plan: HostPlan, inventory: Inventory, *, accept_new: bool = False) -> None:
        self.plan, self._inventory, self._accept_new = plan, inventory, accept_new
        self._connection: Connection | None = None
        self._jumps: list[asyncssh.SSHClientConnection] = []  # nearest first
        self._target: SshTarget  # the host that is being dialled
        self._at_host = True  # False while that is a jump host
        self._tunnel: dict[str, Any] = {}  # the argument for asyncssh, if there is a jump host
        self._conversations: list[Conversation] = []

    async def __aenter__(self) -> Self:
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                self._connection = await self._connect()
        except asyncssh.HostKeyNotVerifiable:
            raise await self._untrusted() from None
        except (OSError, TimeoutError, asyncssh.Error, asyncssh.KeyImportError, ValueError) as error:
            self._leave_jumps()
            self._connection = await self._connect_with_program(error)
        finally:
            if self._connection is None:
                self._leave_jumps()
        return self

    def _leave_jumps(self) -> None:
        while self._jumps:
            self._jumps.pop().abort()

    async def __aexit__(self, *_: object) -> None:
        for conversation in self._conversations:
            await conversation.end()
        if self._connection is not None:
            self._connection.close()
            try:
                async with asyncio.timeout(CONNECT_SECONDS):
                    await self._connection.wait_closed()
            except TimeoutError:
                self._connection.abort()
        self._leave_jumps()

    @property
    def connection(self) -> Connection:
        assert self._connection is not None, "entered with `async with`"
        return self._connection

    async def run(
        self,
        command: str,
        *,
        stdin: bytes | Path | None = None,
        seconds: float | None = COMMAND_SECONDS,
        on_line: OnLine | None = None,
        on_error_line: OnLine | None = None,
        beats: bool = False,
        finishes: bool = False,
        in_login_shell: bool = False,
    ) -> Done:
        """Runs `command` in sh and waits for it to exit. A `Path` as `stdin` is streamed from disk.

        With `beats`, standard input stays open and gets an empty line every BEAT_SECONDS. Cancellation or a timeout
        terminates the command unless it `finishes`. With `in_login_shell`, it runs as ``ssh HOST COMMAND`` would, and
        the output includes that of the start-up files.
        """
        frame = None if in_login_shell else OutputMarkers()
        try:
            async with asyncio.timeout(seconds):
                process = await self._start(command if frame is None else frame.around(command))
                tasks = [
                    asyncio.create_task(_send(process, stdin, beats=beats)),
                    asyncio.create_task(read(process.stdout, on_line, frame.stdout if frame else None)),
                    asyncio.create_task(read(process.stderr, on_error_line, frame.stderr if frame else None)),
                ]
                try:
                    await asyncio.gather(*tasks[1:])
                    await process.wait_closed()
                finally:
                    await _close(process, tasks, finishes=finishes)
        except TimeoutError:
            raise self.timed_out(seconds) from None
        except (OSError, asyncssh.Error) as error:
            raise self.broken(error) from None
        code, out, err = process.returncode, tasks[1].result() or "", tasks[2].result() or ""
        if code is None:
            raise self.broken(_failure_of(process, err))
        return Done(code, out, err, started=frame is None or frame.stdout.started)

    async def converse(self, command: str, first: bytes) -> Conversation:
        """Starts a long-lived command that reads `first` and then serves requests until the connection closes."""
        frame = OutputMarkers()
        try:
            async with asyncio.timeout(COMMAND_SECONDS):
                process = await self._start(frame.around(command))
                process.stdin.write(first)
        except TimeoutError:
            raise self.timed_out(COMMAND_SECONDS) from None
        except (OSError, asyncssh.Error) as error:
            raise self.broken(error) from None
        self._conversations = [conversation for conversation in self._conversations if not conversation.over]
        self._conversations.append(Conversation(self, process, frame))
        return self._conversations[-1]

    async def _start(self, command: str) -> Process:
        if isinstance(self.connection, SshProgram):
            return await self.connection.create_process(command)
        # RequestTTY is for the user's own sessions: a terminal would alter the data, and never pass on its end.
        started: Any = await self.connection.create_process(
            command, encoding=None, request_pty=False, x11_forwarding=False
        )
        return cast("asyncssh.SSHClientProcess[bytes]", started)  # some versions annotate it as str

    def timed_out(self, seconds: float | None) -> TargetUnreachable:
        sentence = f"{self.plan.name}: no response within {seconds or 0:g} s"
        return TargetUnreachable(sentence, "check whether the host is overloaded, then try again")

    def broken(self, error: Exception | None = None) -> SshBroken:
        why = f": {_text_of(error)}" if error is not None else ""
        if "Session open refused" in why or (
            isinstance(error, asyncssh.ChannelOpenError) and not self.connection.is_closed()
        ):
            return SshBroken(
                f"{self.plan.name}: its ssh server rejects another session{why}",
                "close other sessions of a shared connection, or raise MaxSessions in the host's sshd_config",
            )
        return SshBroken(f"{self.plan.name}: the connection broke{why}", "repeat the command")

    async def put(self, path: str, content: bytes | Path, *, mode: int = 0o600, seconds: float = 600.0) -> None:
        """Writes a file atomically. Other users can never read it unless `mode` allows."""
        folder, new, target = (shlex.quote(name) for name in (str(Path(path).parent), f"{path}.new", path))
        size = len(content) if isinstance(content, bytes) else (await asyncio.to_thread(content.stat)).st_size
        command = f"umask 077; mkdir -p {folder} && rm -f {new} && cat > {new}"
        command += f' && [ "$(wc -c < {new})" -eq {size} ]'  # cat treats a broken connection as EOF
        command += f" && {{ sync {new} 2> /dev/null || sync; }}"  # or a power cut could leave an empty file
        command += f" && chmod {mode:o} {new} && mv -f {new} {target}"
        done = await self.run(command, stdin=content, seconds=seconds)
        if done.code:
            raise CommandFailed(
                f"{self.plan.name}: {path} cannot be written: {last_lines(done.err)}", _disk_hint(done.err)
            )

    # -- Connecting and host keys --------------------------------------------------------------------------------------

    async def _connect(self) -> asyncssh.SSHClientConnection:
        """Connects through any jump hosts. After an error, `_target` is the host that failed."""
        plan, config = self.plan, self._inventory.ssh_config
        host = self._target = await asyncio.to_thread(SshTarget, plan.address, config, port=plan.port, user=plan.user)
        tunnel: asyncssh.SSHClientConnection | None = None
        for jump in await asyncio.to_thread(lambda: list(host.jump_hosts(config))):
            self._target, self._at_host = jump, False
            tunnel = await self._dial(tunnel)
            self._jumps.append(tunnel)
        self._target, self._at_host = host, True
        return await self._dial(tunnel)

    async def _connect_with_program(self, error: Exception) -> SshProgram:
        """Tries ``ssh`` after asyncssh has failed with `error`. Raises CliError."""
        plan, explained = self.plan, self._explained(error)
        program = self._program(plan.address, plan.port, plan.user)
        is_shared = True  # if the check times out, a master exists and hangs
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                is_shared = await program.has_master()
                if is_shared or await self._program_may_log_in(error):
                    await program.log_in()
                    return program
        except OSError as failure:  # includes the timeout, and a machine without ssh
            if is_shared:
                why = str(failure) or f"no response within {CONNECT_SECONDS:g} s"
                explained = TargetUnreachable(
                    f"{plan.name}: your shared ssh connection (ControlMaster) runs no command: {why}",
                    "close some of its sessions, or close it with `ssh -O exit` and log in again",
                )
            elif isinstance(failure, SshFailed) and not isinstance(error, ConnectionRefusedError):
                explained = type(explained)(f"{explained.sentence}; ssh reports: {failure}", explained.hint)
        program.close()
        await program.wait_closed()
        raise explained from None

    async def _program_may_log_in(self, error: Exception) -> bool:
        """Whether a new login by ``ssh`` is worth trying."""
        if not self._at_host:  # ssh would ask a jump host for a password, unless its connection is shared
            return await self._program(self._target.address, self._target.port, self._target.user).has_master()
        if isinstance(error, asyncssh.PermissionDenied | asyncssh.KeyImportError) or self._lacks_key(error):
            return self.plan.key is None  # ssh would offer other keys than the inventory's
        return not isinstance(error, TimeoutError)

    def _program(self, address: str, port: int | None, user: str | None) -> SshProgram:
        """``ssh`` with the inventory's key and trusted host keys."""
        options = [
            f"-oStrictHostKeyChecking={'accept-new' if self._accept_new else 'yes'}",
            "-oUpdateHostKeys=no",
            f"-oServerAliveInterval={KEEPALIVE_SECONDS}",
            f"-oServerAliveCountMax={KEEPALIVES}",
        ]
        if not self._has_usual_known_hosts:
            file = str(self._inventory.known_hosts).replace("%", "%%")
            options += [f'-oUserKnownHostsFile="{file}"', f"-oGlobalKnownHostsFile={os.devnull}"]
        if self.plan.key is not None:
            options += ["-oIdentitiesOnly=yes", "-i", _expanded(self.plan.key)]
        return SshProgram(address, self._inventory.ssh_config, port=port, user=user, options=options)

    def _lacks_key(self, error: Exception) -> bool:
        key = self.plan.key
        return isinstance(error, FileNotFoundError) and key is not None and error.filename == _expanded(key)

    async def _dial(self, tunnel: asyncssh.SSHClientConnection | None) -> asyncssh.SSHClientConnection:
        """Connects to `_target`. With `accept_new`, saves the key of a host that is not known yet."""
        self._tunnel = {"tunnel": tunnel} if tunnel is not None else {}
        try:
            return await self._log_in()
        except asyncssh.HostKeyNotVerifiable:
            if not self._accept_new or await self._file_that_knows_it() is not None:
                raise
        await self._save_host_key()
        return await self._log_in()

    async def _log_in(self) -> asyncssh.SSHClientConnection:
        target = self._target
        options: dict[str, Any] = {
            **target.options,
            **self._tunnel,
            "known_hosts": await asyncio.to_thread(self._trusted_keys),
            "password": None,
            "preferred_auth": "publickey",
            "password_auth": False,
            "kbdint_auth": False,
            "keepalive_interval": KEEPALIVE_SECONDS,
            "keepalive_count_max": KEEPALIVES,
            "agent_path": None,
        }
        if self.plan.key is not None and self._at_host:  # this key and no other
            return await asyncssh.connect(target.address, client_keys=[_expanded(self.plan.key)], **options)
        async with target.keys() as keys:
            return await asyncssh.connect(target.address, client_keys=keys, agent_identities=None, **options)

    @property
    def _has_usual_known_hosts(self) -> bool:
        return self._inventory.known_hosts == Path(USERS_KNOWN[0]).expanduser()

    def _known_hosts_files(self) -> list[Path]:
        """A custom file in the inventory replaces ssh's files, except for jump hosts, which may use both."""
        own, usual = self._inventory.known_hosts, self._has_usual_known_hosts
        files = [own, *(self._target.known_hosts_files() if usual or not self._at_host else ())]
        return [file for file in dict.fromkeys(files) if file.exists()]

    def _trusted_keys(self) -> Any:
        files = self._known_hosts_files()
        return asyncssh.read_known_hosts([str(file) for file in files]) if files else ([], [], [])

    async def _file_that_knows_it(self) -> Path | None:
        """The known_hosts file that has any key for `_target`, or None."""
        name, port = self._target.known_as
        for file in await asyncio.to_thread(self._known_hosts_files):
            known = await asyncio.to_thread(asyncssh.read_known_hosts, str(file))
            if any(known.match(name, "", port)[:2]):
                return file
        return None

    async def _presented_key(self) -> asyncssh.SSHKey:
        """Fetches the host key of `_target` without logging in."""
        target = self._target
        port: int | tuple[()] = () if target.port is None else target.port
        key = await asyncssh.get_server_host_key(target.address, port, config=target.config, **self._tunnel)
        assert key is not None
        return key

    async def _save_host_key(self) -> None:
        """As ssh's StrictHostKeyChecking=accept-new does."""
        key = await self._presented_key()
        line = f"{_known_hosts_name(*self._target.known_as)} {key.export_public_key().decode().strip()}\n"
        await asyncio.to_thread(_append, self._inventory.known_hosts, line)

    async def _untrusted(self) -> CliError:
        """The error for a host whose key is unknown or has changed."""
        name, port = self._target.known_as
        there = f"{name} port {port}" if port != 22 else name
        shows = ""
        with contextlib.suppress(OSError, TimeoutError, asyncssh.Error):
            async with asyncio.timeout(CONNECT_SECONDS):
                shows = f" ({(await self._presented_key()).get_fingerprint()})"
        who = self.plan.name if self._at_host else self._jump_host
        if (path := await self._file_that_knows_it()) is not None:
            return CommandFailed(
                f"{who}: the host key of {there}{shows} is not the one in {path}, so this may be a different "
                "machine; nothing was sent to it",
                f"if it was reinstalled: ssh-keygen -f {path} -R '{_known_hosts_name(name, port)}', "
                "and --accept-new-host-keys",
            )
        return CommandFailed(
            f"{who}: the host key of {there}{shows} is not in {self._inventory.known_hosts}",
            "compare it with the key that your provider shows, or trust it on first use: --accept-new-host-keys",
        )

    @property
    def _jump_host(self) -> str:
        return f"{self.plan.name}: its jump host {self._target.address}"

    def _explained(self, error: Exception) -> CliError:
        plan = self.plan
        who = f"{plan.name} ({plan.address}{f' port {plan.port}' if plan.port else ''})"
        user, own_key = plan.user, plan.key
        if not self._at_host:
            who, user, own_key = self._jump_host, self._target.user, None
        match error:
            case asyncssh.DisconnectError() if "authentication failures" in str(error):
                return CommandFailed(
                    f"{who}: too many keys were offered, and none was accepted",
                    "name the right one: `key` in the inventory, or IdentityFile and IdentitiesOnly for ssh",
                )
            case asyncssh.PermissionDenied():
                key = f"the key {own_key}" if own_key else "the keys of the agent and of ~/.ssh"
                return CommandFailed(
                    f"{who}: rejects the login of {user or 'your user'} with {key}",
                    "check that `ssh` can log in, and check `user` and `key`; fleet never prompts, so use ssh-add "
                    "for a key with a passphrase, ssh-copy-id instead of a password, or an open ControlMaster "
                    "connection for a second factor",
                )
            case asyncssh.KeyImportError() if "assphrase" in str(error):
                return CommandFailed(
                    f"{who}: the key {plan.key} has a passphrase",
                    f"ssh-add {plan.key}, and leave `key` out: then the agent's keys are offered",
                )
            case asyncssh.KeyImportError():
                return CommandFailed(
                    f"{who}: {plan.key or 'a key'} is not a private key: {_text_of(error)}", "correct `key`"
                )
            case asyncssh.ConfigParseError():
                return CommandFailed(f"{who}: {self._inventory.ssh_config}: {_text_of(error)}")
            case FileNotFoundError() if self._lacks_key(error):
                return CommandFailed(f"{who}: there is no key {plan.key}", "correct `key`")
            case TimeoutError():
                return TargetUnreachable(
                    f"{who}: no response within {CONNECT_SECONDS:g} s", "is it on, and its ssh port open?"
                )
        return TargetUnreachable(
            f"{who}: cannot be reached by ssh: {_text_of(error)}", "is it on? correct `address` and `port`"
        )


class Conversation:
    """A process on the host that serves requests sequentially (`Remote.converse`)."""

    def __init__(self, remote: Remote, process: Process, frame: OutputMarkers) -> None:
        self._remote, self._process, self._frame = remote, process, frame
        self._lines: asyncio.Queue[str | None] = asyncio.Queue()  # None marks the end
        self._errors = asyncio.create_task(read(process.stderr, None, frame.stderr))
        self._tasks = [asyncio.create_task(self._read_lines()), asyncio.create_task(_send(process, None, beats=True))]
        self.over = False

    async def _read_lines(self) -> None:
        try:
            await read(self._process.stdout, self._lines.put_nowait, self._frame.stdout)
        except (OSError, asyncssh.Error):
            pass  # `ended` detects the missing exit code
        finally:
            self._lines.put_nowait(None)

    async def ask(self, line: bytes, is_answer: Callable[[str], bool], *, seconds: float | None) -> bool:
        """Sends a request. Returns False if the process exits without responding (see `ended`).

        Cancellation terminates the process, so that a late response cannot be matched to the next request.
        """
        answered = False
        try:
            async with asyncio.timeout(seconds):
                with contextlib.suppress(OSError, asyncssh.Error):  # the process has exited
                    self._process.stdin.write(line)
                while not answered and (output := await self._lines.get()) is not None:
                    answered = is_answer(output)
                if not answered:
                    await self._process.wait_closed()
                    await asyncio.wait([self._errors])
        except TimeoutError:
            raise self._remote.timed_out(seconds) from None
        finally:
            if not answered:
                await self.end()
        return answered

    def ended(self) -> Done:
        """The exit code and the errors of the process. Raises Unreachable if the connection broke instead."""
        complete = not self._errors.cancelled() and self._errors.exception() is None
        err = self._errors.result() if complete else ""
        if self._process.returncode is None:
            raise self._remote.broken(_failure_of(self._process, err))
        return Done(self._process.returncode, "", err)

    async def end(self) -> None:
        self.over = True
        await _close(self._process, [*self._tasks, self._errors])


async def _close(process: Process, tasks: Sequence[asyncio.Task[Any]], *, finishes: bool = False) -> None:
    """Closes the channel without waiting. A running process gets SIGTERM unless it `finishes`."""
    if not process.is_closing():
        if not finishes:
            process.terminate()
        process.close()
    await cancel_all(tasks)


async def _send(process: Process, content: bytes | Path | None, *, beats: bool) -> None:
    """Sends `content`, then EOF or keepalives. Errors are ignored, since the exit code reveals them."""
    try:
        if isinstance(content, Path):
            file = await asyncio.to_thread(content.open, "rb")
            try:
                while chunk := await asyncio.to_thread(file.read, CHUNK):
                    process.stdin.write(chunk)
                    await process.stdin.drain()
            finally:
                file.close()
        elif content:
            process.stdin.write(content)
            await process.stdin.drain()
        while beats:
            await asyncio.sleep(BEAT_SECONDS)
            process.stdin.write(b"\n")
        process.stdin.write_eof()
    except (OSError, asyncssh.Error):
        pass


def _failure_of(process: Process, err: str) -> SshFailed | None:
    """The ``ssh`` program prints its own errors among those of the command."""
    return SshFailed(last_lines(err, REASON_LINES)) if isinstance(process, SshProcess) and err else None


def _expanded(path: str) -> str:
    return str(Path(path).expanduser())


def _known_hosts_name(name: str, port: int) -> str:
    return name if port == 22 else f"[{name}]:{port}"


def _append(path: Path, line: str) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with path.open("ab+") as file:
        if file.tell():
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":  # a manually edited file may lack the final newline
                line = f"\n{line}"
        file.write(line.encode())


def _text_of(error: Exception) -> str:
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return " ".join(str(text).split())


def _disk_hint(text: str) -> str:
    return "its disk is full: free some space, then repeat the command" if "No space left" in text else ""
