"""The standard streams of a step's tasks. ``srun`` reads and writes all their files on its own node, so they need no
shared disk."""

from __future__ import annotations

import itertools
import os
import select
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from p2p.features.slurm.in_job import file_names
from p2p.features.slurm.in_job.getopt import InvalidOption
from p2p.features.slurm.in_job.log_files import LogFile, write_all
from p2p.features.slurm.in_job.srun_options import StepOptions
from p2p.worker.task_hosting.wire import CHUNK_BYTES, Message

Write = Callable[[bytes], None]
Tasks = Mapping[int, Mapping[str, str]]  # the environment of each task


class TaskOutputs:
    """Writes whole lines, so that those of different tasks do not mix."""

    def __init__(self, options: StepOptions, job: Message, env: Mapping[str, str], tasks: Tasks) -> None:
        """`env` is the job's on this node. Raises InvalidOption and OSError."""
        mode = options.text("open-mode") or ("append" if job["append"] else "truncate")
        if mode[0] not in "at":
            raise InvalidOption("--open-mode: must be append or truncate")
        self._open = partial(LogFile, append=mode[0] == "a", protected=job["protected"], env=env)
        self._env, self._copies_wanted = env, job["into_outputs"]
        self._files: dict[str, list[LogFile]] = {}  # each name's file, and its copy if it has one
        self._label_width = len(str(len(tasks) - 1)) if options.is_set("label") else 0
        self._by_line = bool(self._label_width) or (len(tasks) > 1 and not options.is_set("unbuffered"))
        self._partial: dict[tuple[int, int], bytes] = {}
        output = options.text("output") or "all"
        patterns = {1: output, 2: options.text("error") or output}
        self._sinks = {
            (task, stream): self._sink(pattern, stream, task, tasks[task])
            for task in tasks
            for stream, pattern in patterns.items()
        }
        same = os.path.sameopenfile(1, 2) if output == "all" else not output.isdecimal()
        self.merged = patterns[1] == patterns[2] and same  # one pipe keeps the order of the two streams

    def _sink(self, pattern: str, stream: int, task: int, env: Mapping[str, str]) -> Write:
        if pattern in ("all", "-", str(task)):
            return partial(write_all, stream)
        if pattern == "none" or pattern.isdecimal():
            return lambda data: None
        name = file_names.expand(pattern, env)
        if name not in self._files:
            self._files[name] = [self._open(path) for path in (name, *self._kept_copy(name))]

        def write(data: bytes) -> None:
            for file in self._files[name]:
                file.write(data)

        return write

    def _kept_copy(self, name: str) -> list[str]:
        """An uploaded working directory is deleted with the job, so a file in it is also written to the outputs."""
        path, work = Path(name).resolve(), Path(self._env["PWD"]).resolve()
        if not self._copies_wanted or not path.is_relative_to(work):
            return []
        return [str(self._env["P2P_OUTPUT_DIR"] / path.relative_to(work))]

    def write(self, task: int, stream: int, data: bytes) -> None:
        """Raises OSError."""
        if self._by_line:
            data = self._partial.pop((task, stream), b"") + data
            end = max(data.rfind(b"\n"), -1 if self._label_width else data.rfind(b"\r")) + 1
            if end < len(data) < end + CHUNK_BYTES:
                data, self._partial[task, stream] = data[:end], data[end:]
        self._emit(task, stream, data)

    def _emit(self, task: int, stream: int, data: bytes) -> None:
        if self._label_width and data:
            label = f"{task:>{self._label_width}}: ".encode()
            data = b"".join(label + line + b"\n" for line in data.removesuffix(b"\n").split(b"\n"))
        self._sinks[task, stream](data)

    def flush(self, task: int) -> None:
        for stream in (1, 2):
            self._emit(task, stream, self._partial.pop((task, stream), b""))

    def close(self) -> None:
        for task, _ in list(self._partial):
            self.flush(task)
        for file in itertools.chain.from_iterable(self._files.values()):
            file.close()


class Inputs:
    """Sends each task its standard input, at the pace of the slowest task that reads the same source."""

    def __init__(self, pattern: str | None, tasks: Tasks, send: Callable[[int, bytes], None]) -> None:
        """`pattern` is the value of ``--input``. Raises OSError."""
        self._send, self._unfed = send, set(tasks)
        self._taken = {task: threading.Semaphore(0) for task in tasks}
        self._closed: set[int] = set()
        by_name: dict[str, list[int]] = {}
        for task, env in tasks.items():
            if pattern in (None, "all", "-", str(task)):
                by_name.setdefault("", []).append(task)
            elif pattern and pattern != "none" and not pattern.isdecimal():
                by_name.setdefault(file_names.expand(pattern, env), []).append(task)
        self._readers = {os.open(name, os.O_RDONLY) if name else 0: its for name, its in by_name.items()}

    def start(self) -> None:
        for source, tasks in self._readers.items():
            self._unfed -= set(tasks)
            threading.Thread(target=self._feed, args=(source, tasks), daemon=True).start()
        for task in self._unfed:
            self._send(task, b"")

    def taken(self, task: int, *, closed: bool) -> None:
        if closed:
            self._closed.add(task)
        self._taken[task].release()

    def _feed(self, source: int, tasks: Sequence[int]) -> None:
        while tasks := [task for task in tasks if task not in self._closed]:
            try:
                select.select([source], [], [])
                data = os.read(source, CHUNK_BYTES)
            except BlockingIOError:
                continue
            except OSError:  # it is closed, or a directory
                data = b""
            for task in tasks:
                self._send(task, data)
            for task in tasks:
                self._taken[task].acquire()
