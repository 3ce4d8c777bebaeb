"""saq on Redis without persistence, with one worker process per core."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import measured
from saq import Queue

AT_ONCE = 100  # submits, and tasks of a worker
queue = Queue.from_url(os.environ.get("REDIS", ""))


async def nothing(_: Any) -> None:
    measured.nothing()


async def process(_: Any) -> None:
    child = await asyncio.create_subprocess_exec("/bin/true")
    await child.wait()
    measured.nothing()


async def now(_: Any) -> None:
    measured.now()


settings = {"queue": queue, "functions": [nothing, process, now], "concurrency": AT_ONCE}


async def submit(name: str, count: int) -> None:
    async def some(share: int) -> None:
        for _ in range(share):
            await queue.enqueue(name, timeout=0)

    lanes = min(AT_ONCE, count)
    await asyncio.gather(*(some(count * (n + 1) // lanes - count * n // lanes) for n in range(lanes)))


if __name__ == "__main__":
    saq = Path(sys.executable).with_name("saq")
    worker = [saq, "with_saq.settings", "--workers", str(os.cpu_count()), "--quiet"]
    with asyncio.Runner() as runner, subprocess.Popen(worker, stdout=subprocess.DEVNULL) as running:
        measured.report_by_pipe(lambda name, count: runner.run(submit(name, count)))
        running.kill()  # a graceful stop would wait for duplicated tasks; our parent kills the workers
