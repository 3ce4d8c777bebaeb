"""HyperQueue with a server and three workers. A task runs the script from a shared file system in a new folder, where
its logs and its output stay.

The package on PyPI runs the server and the workers as threads of one process, and cannot turn on the journal.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
from pathlib import Path

import file_tasks
import measured
from hyperqueue import Client, Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

SAY_DONE = ["/bin/sh", "-c", 'printf . > "$DONE"']  # querying the server takes a second


def serve(slots: int, ready: multiprocessing.SimpleQueue) -> None:
    """Runs apart from the client, whose CPU time does not count."""
    cluster = LocalCluster(os.environ["FOLDER"])
    for _ in range(file_tasks.WORKERS):
        cluster.start_worker(WorkerConfig(cores=slots))
    ready.put(cluster.cluster.server_dir)
    signal.pause()


def verify(numbers: range) -> None:
    for number in numbers:
        folder = file_tasks.task_folder(number)
        file_tasks.check(number, (folder / "stdout").read_bytes(), (folder / f"games/{number}.bin").read_bytes())


def main() -> None:
    array = file_tasks.Array.from_environment()
    script = Path(os.environ["FOLDER"], "play.sh")
    script.write_text(array.script)
    ready = multiprocessing.SimpleQueue()
    server = multiprocessing.Process(target=serve, args=(array.slots, ready), daemon=True)
    server.start()
    client = Client(ready.get())
    pipe = measured.Pipe()

    def run(numbers: range) -> None:
        job = Job()
        tasks = []
        for number in numbers:
            folder = file_tasks.task_folder(number)
            logs = {name: str(folder / name) for name in ("stdout", "stderr")}
            tasks.append(job.program(["sh", str(script)], cwd=folder, env={"P2P_JOB_ID": str(number)}, **logs))
        job.program(SAY_DONE, stdout=None, stderr=None, deps=tasks)
        client.submit(job)
        pipe.wait(1)

    file_tasks.report(array, run, verify, [server.pid])


if __name__ == "__main__":
    main()
