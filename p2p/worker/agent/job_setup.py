"""Runs a job's `setup` shell command, once per node, uploaded folder and set of secrets.

The command runs in a copy of the folder with the first job's environment, and each job gets a copy of the result.
Concurrent jobs wait for the same run. It is killed when the last waiting job is cancelled, the first job's timeout
passes, or the node stops. A failure is cached, so that the next jobs fail immediately with the same message. A command
that starts with ``uv pip install`` first gets a virtual environment (`job_environment.venv_variables`).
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
from p2p.filestore.unpack import fill, unpack
from p2p.job_user import JobUser, acting
from p2p.worker import side_process, user_processes, uv_guard
from p2p.worker.allocations import LocalJob, read_end
from p2p.worker.job_environment import VENV

REMEMBERED_SECONDS = 600.0  # how long a failure is cached
KEPT, KEPT_SECONDS = 10, 7 * 86_400.0  # how many prepared folders are kept, and how long after their last use
YOUNG_SECONDS = 3_600.0  # jobs may still be copying a folder that was used this recently
TAIL_BYTES = 2_000  # of the output, in the error of a job
MOST_SHOWN = 200  # characters of the command in that error
WORK, DONE, LOG = "work", "done", "log"  # without DONE, the setup is running or was interrupted
# The other P2P_ variables are specific to an attempt, and a setup is shared. Without the credential of the first job,
# p2pctl would fall back on the login of the node's user.
_OF_NODE = ("P2P_NODE_ID", "P2P_URL", "P2P_TLS_CA", "P2P_TOKEN", "P2P_SECRETS", uv_guard.VARIABLE)
_MAKE_VENV = f"unset VIRTUAL_ENV; uv venv --quiet --allow-existing {VENV} && . {VENV}/bin/activate || exit\n"


class SetupFailed(Exception):
    """The `setup` of a job has failed. The message is shown to the user."""


class _Failure(NamedTuple):
    sentence: str
    at: float  # monotonic


class JobSetup:
    """Manages the prepared folders below `folder`. Not thread-safe."""

    def __init__(self, files: NodeFiles, folder: Path, environment: Callable[[LocalJob], Mapping[str, str]]) -> None:
        self._files, self._folder, self._environment = files, folder, environment
        self._runs = SharedWork[None]()
        self._failures: dict[str, _Failure] = {}
        self._lock = threading.Lock()  # protects folders from deletion while they are being checked

    async def folder_for(self, job: LocalJob) -> Path | None:
        """Returns the folder to copy for this job, or None without `setup`. Its tree must be in the store. Raises
        SetupFailed, with the command's output in the job's stderr."""
        root, line = job.description.get("working_dir"), job.description.get("setup")
        if root is None or line is None:
            return None
        has_venv = self._environment(job).get("VIRTUAL_ENV") == str(job.work / VENV)
        script = _MAKE_VENV + line if has_venv else line
        links = [word for link in sorted((job.description.get("links") or {}).items()) for word in link]
        owner = [] if job.user is None else [str(job.user.uid)]
        owner += [] if job.secrets is None else [job.secrets.version]  # the result may contain the secrets
        key = _key(root, script, str(self._folder), *links, *owner)  # the result may contain its own path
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

        def with_links(change: Callable[[Path, Mapping[str, str]], None]) -> None:
            with acting(job.user):
                change(folder / WORK, links)

        await self._files.run(self._lay_out, folder, root, job.user)
        await self._files.run(with_links, outside_links.create)
        problem = await self._run(["/bin/sh", "-c", script], folder, job)
        await self._files.run(with_links, outside_links.remove)  # each job gets them after its other files
        if not problem:
            await self._files.run(sync_file_system, folder)  # or a power cut could leave DONE beside empty files
            await self._files.run((folder / DONE).touch)
            return
        output = await self._files.run(read_end, folder / LOG, TAIL_BYTES)
        where = f"its full output is in the stderr of this attempt, and on its node in {folder / LOG}"
        sentence = f"its setup {problem}: {line[:MOST_SHOWN]} ({where})\n{output}".strip()
        self._failures = {key: failure for key, failure in self._failures.items() if self._has_failed(key)}
        self._failures[key] = _Failure(sentence, time.monotonic())

    async def _run(self, command: Sequence[str], folder: Path, job: LocalJob) -> str:
        """Returns an error message, or ""."""
        work, seconds = folder / WORK, job.description.get("timeout_seconds")
        given = self._environment(job).items()
        env = {name: value for name, value in given if not name.startswith("P2P_") or name in _OF_NODE}
        env["PWD"], cwd = str(work), work
        if job.user is not None:
            command = user_processes.command_line(job.user, (), str(work), command)
            env, cwd = user_processes.disguised(env), folder
        secrets = [] if job.secrets is None else list(job.secrets.values.values())
        try:
            code = await side_process.run(command, env=env, cwd=cwd, log=folder / LOG, seconds=seconds, secrets=secrets)
        except TimeoutError:
            return f"was killed after {seconds:g} s, the time limit of the job"
        return f"failed with exit code {code}" if code else ""

    def _lay_out(self, folder: Path, root: str, user: JobUser | None) -> None:
        with self._lock:
            delete(folder)  # of a run that was interrupted, or failed
        folder.mkdir(mode=0o700, parents=True)
        with self._files.store.using(root) as tree:
            if user is None:
                unpack(tree, folder / WORK, self._files.store.copy_object)
                return
            folder.chmod(0o711)
            user.make_folder(folder / WORK)
            with acting(user):
                fill(tree, folder / WORK, self._files.store.copy_object)

    def _is_done(self, folder: Path) -> bool:
        """Whether the setup has succeeded. Also marks the folder as used. Blocks."""
        with self._lock, suppress(OSError):
            os.utime(folder / DONE)
            return True
        return False

    def tidy(self) -> None:
        """Deletes interrupted and long-unused setups. Blocks."""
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
    """Links the setup's log as the attempt's stderr. Blocks."""
    with suppress(OSError):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        (folder / "stderr").hardlink_to(log)
