"""What is done once a node before the jobs of a folder run in copies of it: their `setup`, a shell line.

The line runs in a copy of the folder, in the environment of the job that comes first, and the jobs get copies of what
it leaves. Jobs that begin meanwhile wait for the same run. It ends with all its processes when the last job that waits
for it is cancelled, when the time limit of the job that began it has passed, and when the node stops. A failure is
remembered, so that the next jobs fail at once and with the same sentence.

A line that starts with ``uv pip install`` first gets a virtual environment (`job_environment.venv_variables`).
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from p2p.files import outside_links
from p2p.files.content import digest_of
from p2p.files.durable import delete
from p2p.filestore.flush import sync_file_system
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.shared_work import SharedWork
from p2p.filestore.unpack import unpack
from p2p.worker import side_process, uv_guard
from p2p.worker.allocations import LocalJob, read_end
from p2p.worker.job_environment import VENV

REMEMBERED_SECONDS = 600.0  # a failure; then the line is tried again
KEPT, KEPT_SECONDS = 10, 7 * 86_400.0  # folders that were set up: so many, and so long after their last use
YOUNG_SECONDS = 3_600.0  # jobs may still be copying a folder that was used so lately
TAIL_BYTES = 2_000  # of the output, in the error of a job
MOST_SHOWN = 200  # characters of the line there
WORK, DONE, LOG = "work", "done", "log"  # in the folder of a line; without DONE it is running, or was interrupted
# Other variables that begin with P2P_ belong to an attempt, and what is set up is not for one attempt.
_OF_NODE = ("P2P_NODE_ID", "P2P_URL", "P2P_TLS_CA", uv_guard.VARIABLE)
_MAKE_VENV = f"unset VIRTUAL_ENV; uv venv --quiet --allow-existing {VENV} && . {VENV}/bin/activate || exit\n"


class SetupFailed(Exception):
    """The `setup` of a job has failed; the sentence is for the job's author."""


class _Failure(NamedTuple):
    sentence: str
    at: float  # monotonic


class JobSetup:
    """The folders of this node that were set up, below `folder`. Belongs to the event loop."""

    def __init__(self, files: NodeFiles, folder: Path, environment: Callable[[LocalJob], Mapping[str, str]]) -> None:
        """`environment`: that of a job's process."""
        self._files, self._folder, self._environment = files, folder, environment
        self._runs = SharedWork[None]()
        self._failures: dict[str, _Failure] = {}
        self._lock = threading.Lock()  # held by whoever deletes folders, or relies on one

    async def folder_for(self, job: LocalJob) -> Path | None:
        """The folder that this job gets a copy of; None if it has no `setup`. Its tree must be here. Raises
        SetupFailed; the job's stderr then has what the line wrote."""
        root, line = job.description.get("working_dir"), job.description.get("setup")
        if root is None or line is None:
            return None
        has_venv = self._environment(job).get("VIRTUAL_ENV") == str(job.work / VENV)
        script = _MAKE_VENV + line if has_venv else line
        links = [word for link in sorted((job.description.get("links") or {}).items()) for word in link]
        key = _key(root, script, str(self._folder), *links)  # what a line makes may contain its own path
        folder = self._folder / key
        if not self._has_failed(key) and not await self._files.run(self._is_done, folder):
            await self._runs.result(key, partial(self._set_up, key, root, script, job))
        if self._has_failed(key):
            await self._files.run(_show, folder / LOG, job.folder)
            raise SetupFailed(self._failures[key].sentence)
        return folder / WORK

    def _has_failed(self, key: str) -> bool:
        failure = self._failures.get(key)
        return failure is not None and time.monotonic() - failure.at < REMEMBERED_SECONDS

    async def _set_up(self, key: str, root: str, script: str, job: LocalJob) -> None:
        folder, line = self._folder / key, job.description["setup"]
        links = job.description.get("links") or {}
        await self._files.run(self._lay_out, folder, root)
        await self._files.run(outside_links.create, folder / WORK, links)
        problem = await self._run(["/bin/sh", "-c", script], folder, job)
        await self._files.run(outside_links.remove, folder / WORK, links)  # each job gets them after its other files
        if not problem:
            await self._files.run(sync_file_system, folder)  # or a power cut could leave DONE beside empty files
            await self._files.run((folder / DONE).touch)
            return
        output = await self._files.run(read_end, folder / LOG, TAIL_BYTES)
        where = f"all that it wrote is the stderr of this attempt, and on its node {folder / LOG}"
        sentence = f"its setup {problem}: {line[:MOST_SHOWN]} ({where})\n{output}".strip()
        self._failures = {key: failure for key, failure in self._failures.items() if self._has_failed(key)}
        self._failures[key] = _Failure(sentence, time.monotonic())

    async def _run(self, command: Sequence[str], folder: Path, job: LocalJob) -> str:
        """Returns what went wrong, or ""."""
        work, seconds = folder / WORK, job.description.get("timeout_seconds")
        given = self._environment(job).items()
        env = {name: value for name, value in given if not name.startswith("P2P_") or name in _OF_NODE}
        try:
            code = await side_process.run(
                command, env={**env, "PWD": str(work)}, cwd=work, log=folder / LOG, seconds=seconds
            )
        except TimeoutError:
            return f"was ended after {seconds:g} s, the time limit of the job"
        return f"ended with exit code {code}" if code else ""

    def _lay_out(self, folder: Path, root: str) -> None:
        """Makes the folder in which a line runs. Blocks."""
        with self._lock:
            delete(folder)  # of a run that was interrupted, or failed
        folder.mkdir(mode=0o700, parents=True)
        with self._files.store.using(root) as tree:
            unpack(tree, folder / WORK, self._files.store.copy_object)

    def _is_done(self, folder: Path) -> bool:
        """Whether a line has run to its end there. Asking counts as a use. Blocks."""
        with self._lock, suppress(OSError):
            os.utime(folder / DONE)
            return True
        return False

    def tidy(self) -> None:
        """Deletes what was interrupted, and what no job has used for long. Blocks."""
        with self._lock, suppress(FileNotFoundError):
            used: list[tuple[float, Path]] = []
            for folder in self._folder.iterdir():
                if folder.name in self._runs:
                    continue
                mark = folder / DONE
                if not mark.exists():
                    mark = folder
                    delete(folder / WORK)
                used.append((mark.stat().st_mtime, folder))
            for place, (at, folder) in enumerate(sorted(used, reverse=True)):
                if time.time() - at > (KEPT_SECONDS if place < KEPT else YOUNG_SECONDS):
                    delete(folder)


def _key(*words: str) -> str:
    return digest_of("\0".join(words).encode()).hex()[:32]


def _show(log: Path, folder: Path) -> None:
    """Makes a log that of an attempt. Blocks."""
    with suppress(OSError):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        (folder / "stderr").hardlink_to(log)
