"""Runs one command for a person, with pipes or in a pseudo-terminal."""

from __future__ import annotations

import asyncio
import fcntl
import os
import pwd
import shutil
import signal
import struct
import termios
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from p2p.features.interactive.protocol import Terminal
from p2p.runner.linux.processes import initial_environment, signal_group
from p2p.system.exit_codes import of_failed_start
from p2p.worker.task_hosting import pipes, processes

_TERMINFO = ("/etc/terminfo", "/lib/terminfo", "/usr/share/terminfo", "/usr/lib/terminfo")
_NO_LOGIN = ("nologin", "false")
_INPUT, _OUTPUT, _LOCAL, _INPUT_SPEED, _OUTPUT_SPEED, _CHARACTERS = 0, 1, 3, 4, 5, 6  # the fields of `tcgetattr`
_DISABLED = 255  # a control character that is turned off, which is 0 on Linux
IUTF8 = 0o40000  # `termios` has it only from Python 3.13


class CommandNotStarted(Exception):
    """The message is for the user, and `code` is the exit code that a shell would give."""

    def __init__(self, program: str, error: OSError) -> None:
        super().__init__(f"cannot run {program!r} in the job: {error.strerror}")
        self.code = of_failed_start(error)


class InteractiveProcess:
    """A command in a session of its own. The calling process must `processes.supervise`. Raises CommandNotStarted.

    `variables` are added to the job's, and `modes` are the terminal modes of an ssh client. Read each of `streams` to
    its end, because that closes it.
    """

    def __init__(
        self,
        argv: Sequence[str],
        terminal: Terminal | None = None,
        variables: Mapping[str, str] | None = None,
        modes: Mapping[int, int] | None = None,
    ) -> None:
        env = initial_environment() | ({"TERM": _known(terminal.name)} if terminal else {}) | dict(variables or {})
        self.has_terminal = terminal is not None
        with ExitStack() as theirs, ExitStack() as ours:
            try:
                streams = self._open_terminal(terminal, ours, theirs) if terminal else self._open_pipes(ours, theirs)
                if modes:  # before the command can read or change them
                    _apply_modes(modes, streams[0])
                self.pid = processes.start(argv, env, None, streams, terminal=self.has_terminal)
            except OSError as error:
                raise CommandNotStarted(argv[0], error) from None
            ours.pop_all()
        os.set_blocking(self._input, False)
        self.streams = tuple(self._outputs)  # 1, and 2 without a terminal
        self._finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._writing = asyncio.Lock()
        self._exit = asyncio.create_task(self._watch())

    def _open_terminal(self, terminal: Terminal, ours: ExitStack, theirs: ExitStack) -> tuple[int, int, int]:
        main, side = os.openpty()
        ours.callback(os.close, main)
        theirs.callback(os.close, side)
        self._input, self._outputs = os.dup(main), {1: main}
        ours.callback(os.close, self._input)
        self.resize(terminal.rows, terminal.columns)
        modes = termios.tcgetattr(side)
        modes[0] |= IUTF8  # Backspace then erases a whole character
        termios.tcsetattr(side, termios.TCSANOW, modes)
        return side, side, side

    def _open_pipes(self, ours: ExitStack, theirs: ExitStack) -> tuple[int, int, int]:
        ends = []
        for stream in range(3):
            own, other = os.pipe() if stream else reversed(os.pipe())
            ours.callback(os.close, own)
            theirs.callback(os.close, other)
            ends.append((own, other))
            if stream < 2:
                pipes.enlarge(own)
        self._input, self._outputs = ends[0][0], {1: ends[1][0], 2: ends[2][0]}
        return ends[0][1], ends[1][1], ends[2][1]

    def output(self, stream: int) -> AsyncIterator[bytes]:
        """Ends once the command has exited and its output is read, even if it left processes in the background."""
        return pipes.chunks(self._outputs[stream], self._finished)

    async def write(self, data: bytes) -> None:
        """Waits until the command has room for the data. Discards what it can no longer read."""
        async with self._writing:
            if self._input >= 0:
                with suppress(OSError):
                    await pipes.write(self._input, data, self._finished)

    async def close_input(self) -> None:
        """A terminal has no end of input, so it gets Ctrl-D."""
        if self.has_terminal:
            await self.write(b"\x04")
        else:
            await self._close_input()

    def resize(self, rows: int, columns: int) -> None:
        if self.has_terminal and self._input >= 0:
            fcntl.ioctl(self._input, termios.TIOCSWINSZ, struct.pack("4H", rows & 0xFFFF, columns & 0xFFFF, 0, 0))

    def signal(self, number: int) -> None:
        """Signals the command's process group, unless the command has exited."""
        if not self._finished.done():
            signal_group(self.pid, number)

    def hang_up(self) -> None:
        """Tells the command that the person has gone, as a terminal does."""
        self.signal(signal.SIGHUP)
        self.signal(signal.SIGCONT)

    async def wait(self) -> int:
        """The exit code, which is negative for a signal."""
        return await asyncio.shield(self._exit)

    async def _watch(self) -> int:
        code = await processes.exit_code(self.pid)
        self._finished.set_result(None)
        processes.reap(self.pid)
        await self._close_input()
        return code

    async def _close_input(self) -> None:
        async with self._writing:
            if self._input >= 0:
                os.close(self._input)
                self._input = -1


def login_command() -> list[str]:
    """The user's shell. It is not started as a login shell, whose profile would replace the job's ``PATH``."""
    shells = [os.environ.get("SHELL", "")]
    with suppress(KeyError):
        shells.append(pwd.getpwuid(os.getuid()).pw_shell)
    usable = (shutil.which(shell) for shell in (*shells, "bash") if shell and not shell.endswith(_NO_LOGIN))
    return [next(filter(None, usable), "/bin/sh")]


def _known(name: str) -> str:
    """Programs such as tmux refuse to start for a terminal that the host has no description of."""
    if name.isprintable() and "/" not in name and any(Path(top, name[:1], name).is_file() for top in _TERMINFO):
        return name
    return "xterm-256color"


def _opcodes(first: int, names: str) -> dict[int, int]:
    """Consecutive opcodes with their constants, without those that Linux lacks."""
    return {code: getattr(termios, name) for code, name in enumerate(names.split(), first) if hasattr(termios, name)}


_CONTROLS = _opcodes(
    1,
    "VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VDSUSP VREPRINT VWERASE VLNEXT VFLUSH VSWTCH VSTATUS "
    "VDISCARD",
)
_FLAGS = {
    _INPUT: _opcodes(30, "IGNPAR PARMRK INPCK ISTRIP INLCR IGNCR ICRNL IUCLC IXON IXANY IXOFF IMAXBEL") | {42: IUTF8},
    _LOCAL: _opcodes(50, "ISIG ICANON XCASE ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE PENDIN"),
    _OUTPUT: _opcodes(70, "OPOST OLCUC ONLCR OCRNL ONOCR ONLRET"),
}
_SPEEDS = {128: _INPUT_SPEED, 129: _OUTPUT_SPEED}


def _apply_modes(modes: Mapping[int, int], terminal: int) -> None:
    """Applies the terminal modes that an ssh client sends (RFC 4254, section 8) to a pty.

    Character size and parity are left out, because a pty does not have them.
    """
    attributes = termios.tcgetattr(terminal)
    for code, value in modes.items():
        if code in _CONTROLS:
            attributes[_CHARACTERS][_CONTROLS[code]] = value if value < _DISABLED else 0
        elif code in _SPEEDS and value:  # speed 0 would hang up
            attributes[_SPEEDS[code]] = getattr(termios, f"B{value}", termios.B38400)
        for field, bits in _FLAGS.items():
            if code in bits:
                attributes[field] = attributes[field] | bits[code] if value else attributes[field] & ~bits[code]
    termios.tcsetattr(terminal, termios.TCSANOW, attributes)
