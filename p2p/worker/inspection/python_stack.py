"""Reads the stack traces of a job's Python processes with py-spy, and saves them in the attempt's folder.

py-spy does not pause the process. It needs ptrace permission, and the returned text explains how to grant that.
"""

from __future__ import annotations

import asyncio
import json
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
from typing import Any, NamedTuple

from config.atomic_files import write_atomically
from p2p.job_folder.small_files import read_end
from p2p.system.tasks import in_thread

FILE = ".stack.txt"
MOST_BYTES = 256 << 10  # of all stacks of an attempt
MOST_PROCESSES = 8
SECONDS = 3.0  # in total, as the processes are read concurrently
SCOPE = Path("/proc/sys/kernel/yama/ptrace_scope")
_DENIED = ("Permission Denied", "Operation not permitted", "EPERM")
NO_PYTHON = "none of its processes is Python"
_NOT_INSTALLED = "py-spy is not installed beside this node: pip install py-spy"
MOST_JSON_BYTES, JSON_SECONDS, JSON_TRIES = 4 << 20, 20.0, 3  # a process that runs may change under the reader
_UNRECOGNIZED = "Failed to find python version"  # for another program, but also for a Python newer than py-spy
_INTERPRETER = re.compile(rb"/(lib)?python\d[^/\n]*$", re.MULTILINE)  # among the files that a process maps


class UnreadableStacks(Exception):
    """The stacks of a process cannot be read. The message says why."""


class StackFrame(NamedTuple):
    file: str
    function: str
    line: int
    variables: int = 0  # a hash of its local variables, whose values may be secret


class PythonStack(NamedTuple):
    frames: tuple[StackFrame, ...]  # the innermost first
    has_gil: bool = False


async def stacks(pids: Sequence[int]) -> str:
    """Returns the stacks of the Python processes among `pids`, or why there are none. Takes at most `SECONDS`."""
    program = await in_thread(_program)
    if program is None:
        return _NOT_INSTALLED
    stacks = await asyncio.gather(*(_stack(program, pid) for pid in pids[:MOST_PROCESSES]))
    if any(word in text for text in stacks for word in _DENIED):
        return may_not_look()
    return "\n".join(text for text in stacks if text)[:MOST_BYTES] or NO_PYTHON


async def of_threads(pid: int, *, with_locals: bool = False) -> tuple[PythonStack, ...]:
    """The stacks of a process, that of its main thread first, or none if it does not run Python. Raises Unreadable."""
    if not await in_thread(_runs_python, pid):
        return ()
    if (program := await in_thread(_program)) is None:
        raise UnreadableStacks(_NOT_INSTALLED)
    options = ["--json", "--full-filenames", *["--locals"] * with_locals]
    for _ in range(JSON_TRIES):
        text = await _dump(program, pid, options, most_bytes=MOST_JSON_BYTES, seconds=JSON_SECONDS)
        with suppress(ValueError):
            oldest_first = json.loads(text)[::-1]  # threads have names only if `threading` is imported
            threads = sorted(oldest_first, key=lambda thread: thread["thread_name"] != "MainThread")
            return tuple(PythonStack(tuple(map(_frame, thread["frames"])), thread["owns_gil"]) for thread in threads)
        if any(word in text for word in _DENIED):
            raise UnreadableStacks(may_not_look())
    raise UnreadableStacks(f"py-spy cannot read process {pid}")


def _frame(frame: dict[str, Any]) -> StackFrame:
    variables = tuple((variable["name"], variable["repr"]) for variable in frame["locals"] or ())
    return StackFrame(frame["filename"], frame["name"].rpartition(".")[2], frame["line"], hash(variables))


def _program() -> str | None:
    """``fleet up`` may reuse the packages of another environment, whose programs are not beside this Python. Blocks."""
    from importlib import metadata  # its import takes long

    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("py-spy") or ():
            if file.name == "py-spy" and os.access(file.locate(), os.X_OK):
                return str(file.locate())
    return shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")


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


async def _dump(
    program: str, pid: int, options: Sequence[str] = (), *, most_bytes: int = MOST_BYTES, seconds: float | None = None
) -> str:
    seconds = seconds or SECONDS
    process = await asyncio.create_subprocess_exec(
        program, "dump", "--nonblocking", "--pid", str(pid), *options, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
    )
    assert process.stdout is not None
    text = bytearray()
    try:
        async with asyncio.timeout(seconds):
            while len(text) < most_bytes and (chunk := await process.stdout.read(MOST_BYTES)):
                text += chunk
    except TimeoutError:
        text += f"Process {pid}: it could not be read within {seconds:g} s\n".encode()
    finally:
        if not process.stdout.at_eof():  # it has timed out or printed too much
            with suppress(ProcessLookupError):
                process.kill()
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
    with suppress(OSError):
        write_atomically(folder / FILE, whole.encode(errors="replace"), mode=0o600)
    return whole


def kept(folder: Path) -> str:
    """The saved stacks, or "". Blocks."""
    return read_end(folder / FILE, MOST_BYTES + 1_000)
