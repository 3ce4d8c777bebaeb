"""Finds the terminals that are open in this job, and shows the node's idle warning on them, as ``wall`` does."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from pathlib import Path

from p2p.job_folder.folder_layout import IDLE_WARNING
from p2p.runner.linux import processes

POLL_SECONDS = 0.5


def of_job() -> set[Path]:
    """Includes those of ``p2pctl jobs exec``, ssh, tmux and JupyterLab. Blocks."""
    found, folder = set(), processes.host_folder(os.environ)
    for process in processes.scan():
        with suppress(OSError):
            device = Path(f"/proc/{process.pid}/fd/0").readlink() if process.pid == process.session else Path()
            mark = processes.mark_of(process.pid) if device.is_relative_to("/dev/pts") else None
            if mark is not None and mark.directory == folder:
                found.add(device)
    return found


async def show_idle_warnings() -> None:
    file, shown = Path(os.environ["P2P_JOB_DIR"], IDLE_WARNING), 0
    while True:
        shown = await asyncio.to_thread(_show_if_new, file, shown)
        await asyncio.sleep(POLL_SECONDS)


def _show_if_new(file: Path, shown: int) -> int:
    """`shown` and the result are the modification time of the latest warning that was shown."""
    with suppress(OSError):
        if (written := file.stat().st_mtime_ns) != shown and (line := file.read_bytes().strip()):
            for device in of_job():
                _write(device, b"\r\n\a" + line + b"\r\n")
            return written
    return shown


def _write(device: Path, data: bytes) -> None:
    with suppress(OSError), os.fdopen(os.open(device, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK), "wb", 0) as terminal:
        terminal.write(data)
