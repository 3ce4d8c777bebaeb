"""Builds the directory that a job starts in: a private copy of its ``working_dir``, with its ``inputs`` in place."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from p2p.files.copy_folder import copy_folder
from p2p.files.durable import delete
from p2p.files.node_files import NodeFiles
from p2p.files.remote_inputs import RemoteInputs
from p2p.files.store import Missing
from p2p.files.unpack import unpack
from p2p.loops.job_setup import JobSetup
from p2p.worker.allocations import LocalJob


class NotPrepared(Exception):
    """The job's directory cannot be built. The message is for the job's author."""


class WorkFolders:
    """Belongs to the event loop."""

    def __init__(self, files: NodeFiles, setup: JobSetup) -> None:
        self._files, self._setup = files, setup
        self._remote = RemoteInputs(files)

    async def make(self, job: LocalJob) -> None:
        """Builds `job.work` if the job has a working directory or inputs."""
        root = job.description.get("working_dir")
        inputs = await self._remote.brought(job.description.get("inputs") or {})
        if root is not None or inputs:
            await self._bring(job, root, inputs)

    async def _bring(self, job: LocalJob, root: str | None, inputs: Mapping[str, Mapping[str, Any]]) -> None:
        """Makes the folder that the job starts in."""
        for more_tries in (True, True, False):
            for needed in filter(None, [root, *(one.get("root") for one in inputs.values())]):
                await self._files.ensure(needed)
            try:
                was_set_up = await self._setup.folder_for(job)
                await self._files.run(self._lay_out, job.work, root, inputs, was_set_up)
                return
            except Missing:  # some of it was damaged on this disk, and only that is fetched anew
                if not more_tries:
                    raise

    def _lay_out(
        self, work: Path, root: str | None, inputs: Mapping[str, Mapping[str, Any]], was_set_up: Path | None
    ) -> None:
        """Blocks."""
        store = self._files.store
        delete(work)  # of a start that was interrupted
        work.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if was_set_up is not None:
            copy_folder(was_set_up, work)
        elif root is not None:
            with store.using(root) as tree:
                unpack(tree, work, store.copy_object)
        else:
            work.mkdir()
        for path, wanted in inputs.items():
            target = work / path
            if target.exists() or target.is_symlink():
                raise NotPrepared(f"{path!r} is an input, and a file of its working dir too")
            target.parent.mkdir(parents=True, exist_ok=True)
            with store.using(wanted["root"]) as tree:
                folder = store.shared_folder(tree)
            target.symlink_to(folder / "file" if tree.is_single_file else folder)
