"""huey on SQLite, without fsync and without results."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import measured
from huey import SqliteHuey

queue = SqliteHuey(filename=f"{os.environ['FOLDER']}/huey.db", fsync=False, results=False)
TASKS = {name: queue.task()(getattr(measured, name)) for name in ("nothing", "process", "now")}


def submit(name: str, count: int) -> None:
    for _ in range(count):
        TASKS[name]()


if __name__ == "__main__":
    consumer = Path(sys.executable).with_name("huey_consumer")
    workers = str(2 * (os.cpu_count() or 1))
    # The polling interval starts at `-d` seconds and backs off to `-m`.
    options = ["-k", "process", "-w", workers, "-d", "0.001", "-m", "0.01", "-n", "-q"]
    with subprocess.Popen([consumer, "with_huey.queue", *options], stdout=subprocess.DEVNULL) as running:
        measured.report_by_pipe(submit)
        running.terminate()
