"""Celery on Redis without persistence or results, and with a large prefetch."""

from __future__ import annotations

import os
import subprocess
import sys

import measured
from celery import Celery

app = Celery("with_celery", broker=os.environ.get("REDIS"))
app.conf.update(task_ignore_result=True, worker_prefetch_multiplier=128, worker_send_task_events=False)
TASKS = {name: app.task(getattr(measured, name), name=name) for name in ("nothing", "process", "now")}


def submit(name: str, count: int) -> None:
    with app.producer_or_acquire() as producer:
        for _ in range(count):
            TASKS[name].apply_async(producer=producer)


if __name__ == "__main__":
    options = ["--without-gossip", "--without-mingle", "--without-heartbeat", "-l", "error", "-c", str(os.cpu_count())]
    with subprocess.Popen(
        [sys.executable, "-m", "celery", "-A", "with_celery", "worker", *options], stdout=subprocess.DEVNULL
    ) as running:
        measured.report_by_pipe(submit)
        running.terminate()
