"""Reads the stack traces of a job's Python processes with py-spy, and saves them in the attempt's folder.

py-spy does not pause the process. It needs ptrace permission, and the returned text explains how to grant that.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sys
import sysconfig
import time
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from p2p.worker.reports.small_files import read_end

FILE = ".stack.txt"
MOST_BYTES = 256 << 10  # of all stacks of an attempt
MOST_PROCESSES = 8
SECONDS = 3.0  # in total, as the processes are read concurrently
SCOPE = Path("/proc/sys/kernel/yama/ptrace_scope")
_DENIED = ("Permission Denied", "Operation not permitted", "EPERM")
NO_PYTHON = "none of its processes is Python"
_UNRECOGNIZED = "Failed to find python version"  # for another program, but also for a Python newer than py-spy
_INTERPRETER = re.compile(rb"/(lib)?python\d[^/\n]*$", re.MULTILINE)  # among the files that a process maps


async def stacks(pids: Sequence[int]) -> str:
    """Returns the stacks of the Python processes among `pids`, or why there are none. Takes at most `SECONDS`."""
    program = _program()
    if program is None:
        return "py-spy is not installed beside this node: pip install py-spy"
    stacks = await asyncio.gather(*(_stack(program, pid) for pid in pids[:MOST_PROCESSES]))
    if any(word in text for text in stacks for word in _DENIED):
        return may_not_look()
    return "\n".join(text for text in stacks if text)[:MOST_BYTES] or NO_PYTHON


def _program() -> str | None:
    beside = Path(sysconfig.get_path("scripts"), "py-spy")
    return str(beside) if beside.exists() else shutil.which("py-spy")


async def _stack(program: str, pid: int) -> str:
    """Returns an empty string for a process that does not run Python."""
    text = await _dump(program, pid)
    if _UNRECOGNIZED not in text:
        return text
    if not await asyncio.to_thread(_runs_python, pid):
        return ""
    return (
        f"Process {pid} runs Python, but py-spy does not recognize its version. "
        f"Try a newer py-spy on this node: uv pip install --python {sys.executable} --upgrade py-spy\n"
    )


def _runs_python(pid: int) -> bool:
    try:
        return _INTERPRETER.search(Path(f"/proc/{pid}/maps").read_bytes()) is not None
    except OSError:
        return False


async def _dump(program: str, pid: int) -> str:
    process = await asyncio.create_subprocess_exec(
        program, "dump", "--nonblocking", "--pid", str(pid), stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
    )
    assert process.stdout is not None
    text = bytearray()
    try:
        async with asyncio.timeout(SECONDS):
            while len(text) < MOST_BYTES and (chunk := await process.stdout.read(MOST_BYTES)):
                text += chunk
    except TimeoutError:
        text += f"Process {pid}: it could not be read within {SECONDS:g} s\n".encode()
    finally:
        with suppress(ProcessLookupError):
            process.kill()  # it has exited, timed out or printed too much
        await process.communicate()  # `wait` alone would hang if there is unread output
    return text.decode(errors="replace")


def may_not_look() -> str:
    try:
        scope = SCOPE.read_text().strip()
    except OSError:
        scope = "0"
    container = "in a container, start the container with --cap-add SYS_PTRACE"
    if scope == "0":
        return f"this node may not read the memory of its jobs: {container}; else run it as the same user, or as root"
    return (
        f"this node may not read the memory of its jobs ({SCOPE} is {scope}): as root of the machine, "
        f"sysctl kernel.yama.ptrace_scope=0; or {container}"
    )


def keep(folder: Path, why: str, text: str) -> str:
    """Saves the stacks with a header, replacing earlier ones, and returns that text. Ignores disk errors. Blocks."""
    whole = f"{time.strftime('%Y-%m-%d %H:%M:%S UTC', time.gmtime())}, {why}\n\n{text.strip()}\n"
    draft = folder / f"{FILE}.new"
    with suppress(OSError):
        draft.unlink(missing_ok=True)  # a job may have put anything there
        handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with open(handle, "w", encoding="utf-8", errors="replace") as file:  # noqa: PTH123 - a handle
            file.write(whole)
        draft.replace(folder / FILE)
    return whole


def kept(folder: Path) -> str:
    """The saved stacks, or "". Blocks."""
    return read_end(folder / FILE, MOST_BYTES + 1_000)
