"""Runs a program for the node, and ends it with all that it has started: when it has ended itself, when nobody waits
for it any more, and when the node is killed.

Between the node and the program stands a small process, `main`. It holds one end of a pipe, which closes when the node
wants the program ended or is gone itself. Descendants whose parents die become its children, so it finds them all.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from p2p.runner import processes
from p2p.startup import import_path
from p2p.syscalls import ProcessHandle, first_ready

NOT_FOUND, NOT_RUNNABLE = 127, 126  # as shells have them


async def run(command: Sequence[str], *, env: Mapping[str, str], cwd: Path, log: Path, seconds: float | None) -> int:
    """The exit code of the command; 128 and the signal if one has ended it. What it writes goes into `log`. Raises
    TimeoutError after `seconds`. On that and on a cancellation the program has ended when this returns."""
    with log.open("ab") as output:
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
            return await process.wait()
    finally:
        process.stdin.close()
        await asyncio.shield(process.wait())


def main() -> int:
    """Runs the command in the arguments until it ends, or until standard input does."""
    processes.adopt_orphans()
    try:
        child = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, start_new_session=True)
    except OSError as error:
        sys.stderr.write(f"cannot run {sys.argv[1]!r}: {error.strerror}\n")
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE
    with ProcessHandle(child.pid) as process:
        exited = first_ready([process, 0]) is process
    processes.signal_group(child.pid, signal.SIGKILL)  # without a subreaper, `_end_all` finds only the child itself
    code = child.wait() if exited else -signal.SIGKILL
    _end_all()
    return code if code >= 0 else 128 - code


def _end_all() -> None:
    """Returns when no descendant is left."""
    while True:
        for pid in processes.children():
            processes.signal_child(pid, signal.SIGKILL)
        try:
            os.wait()  # whatever the dead one has started is our child now
        except ChildProcessError:
            return
