"""Runs a helper program, and kills all its descendants when it exits, when it is cancelled, or when the node dies.

The program runs under a small subreaper, `main`, which watches a pipe that closes when the node cancels or dies.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from p2p.runner import memory
from p2p.runner.leftovers.record import STOPPED
from p2p.runner.linux import process_tree, processes
from p2p.runner.masker import Masker
from p2p.startup import import_path
from p2p.system.exit_codes import as_shell, of_failed_start
from p2p.system.syscalls import ProcessHandle, first_ready

MEMORY_POLL_SECONDS = 0.1
NAMES_LEFTOVERS = "P2P_NAMES_LEFTOVERS"  # with this variable, the output names the processes that the program has left


class OverMemory(Exception):
    """The program was killed because it exceeded its memory limit."""


async def run(
    command: Sequence[str],
    *,
    env: Mapping[str, str],
    cwd: Path,
    log: Path,
    seconds: float | None,
    secrets: Sequence[str] = (),
    memory_mb: int = 0,
) -> int:
    """Returns the command's exit code (128 + signal if it was killed), with its output in `log` and `secrets` masked.
    Raises TimeoutError after `seconds`, and OverMemory. The program is gone by the time this returns or raises."""
    if not secrets:
        return await _run(command, env, cwd, log.open("ab"), seconds, memory_mb)
    masker = Masker(secrets)
    try:
        (pipe,) = masker.start([str(log)])
        return await _run(command, env, cwd, os.fdopen(pipe, "wb"), seconds, memory_mb)
    finally:
        if (copied := masker.finish()) is not None:
            await asyncio.shield(asyncio.wrap_future(copied))


async def run_into(
    output: BinaryIO, command: Sequence[str], *, env: Mapping[str, str], cwd: Path, seconds: float | None
) -> int:
    """Like `run`, with the output in a stream that this closes."""
    return await _run(command, env, cwd, output, seconds, 0)


def output(command: Sequence[str], env: Mapping[str, str], *, seconds: float, most_bytes: int = 1 << 20) -> bytes:
    """The start of what the command prints. Blocks. Raises OSError and SubprocessError, also for an exit code."""
    argv, pipe = [*import_path.isolated_command(__name__), *command], subprocess.PIPE
    with subprocess.Popen(argv, env=env, cwd="/", stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        handle, printed, deadline = process.stdout.fileno(), b"", time.monotonic() + seconds
        while len(printed) < most_bytes and first_ready([handle], max(deadline - time.monotonic(), 0)) is not None:
            if not (more := os.read(handle, most_bytes)):
                break
            printed += more
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return printed


async def _run(
    command: Sequence[str], env: Mapping[str, str], cwd: Path, output: BinaryIO, seconds: float | None, memory_mb: int
) -> int:
    with output:
        process = await asyncio.create_subprocess_exec(
            *import_path.isolated_command(__name__),
            *command,
            env=env,
            cwd=cwd,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
        )
    assert process.stdin is not None
    try:
        async with asyncio.timeout(seconds):
            while memory_mb and process.returncode is None:
                if await asyncio.to_thread(_used_mb, process.pid, memory_mb) > memory_mb:
                    raise OverMemory
                with suppress(TimeoutError):
                    async with asyncio.timeout(MEMORY_POLL_SECONDS):
                        await process.wait()
            return await process.wait()
    finally:
        process.stdin.close()
        await asyncio.shield(process.wait())


def _used_mb(pid: int, limit_mb: int) -> float:
    below = [stat for stat, _ in process_tree.members({pid: True}) if stat.alive and stat.pid != pid]
    return memory.used_mb(below, limit_mb)


def main() -> int:
    """Runs the command in the arguments until it exits or standard input closes."""
    processes.adopt_orphans()
    command, names_leftovers = sys.argv[1:], os.environ.pop(NAMES_LEFTOVERS, None)
    try:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)
    except OSError as error:
        sys.stderr.write(f"cannot run {command[0]!r}: {error.strerror}\n")
        return of_failed_start(error)
    with ProcessHandle(child.pid) as process:
        exited = first_ready([process, 0]) is process
    if exited and names_leftovers:
        _name_leftovers()
    processes.signal_group(child.pid, signal.SIGKILL)  # without a subreaper, `_end_all` finds only the child itself
    code = child.wait() if exited else -signal.SIGKILL
    _end_all()
    return as_shell(code)


def _name_leftovers() -> None:
    """Omits their arguments, because the log's mask would miss a secret that is cut off."""
    found = filter(None, map(processes.read_stat, processes.children()))
    for name in sorted({processes.name_of(stat.pid) for stat in found if stat.alive}):
        with suppress(OSError):
            os.write(2, f"{STOPPED}{name}\n".encode())


def _end_all() -> None:
    while True:
        for pid in processes.children():
            processes.signal_child(pid, signal.SIGKILL)
        try:
            os.wait()  # its children are reparented to this process
        except ChildProcessError:
            return
