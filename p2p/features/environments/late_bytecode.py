"""Compiles the modules of a stored result while its first jobs already run.

The bytecode is a cached tree of its own, whose key is the result's root. One node makes it, the others copy it, and
`placer` lays it over the result. A job waits for a copy, but never for the compiler. If the tree is lost or its making
is interrupted, the next job of that result starts it again. Until it is ready, jobs get `earlier_bytecode`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import time
from collections import deque
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

from p2p.features.environments import modules
from p2p.features.environments.build import BuildSite
from p2p.features.environments.project import digest
from p2p.features.environments.result import BuildResult, Prepared
from p2p.features.environments.scratch import LOG, Scratch, shared_variables
from p2p.filestore.storing.store import Missing
from p2p.filestore.storing.unpack import fill
from p2p.filestore.tree_cache import Cached, TreeCache, WantedTree
from p2p.runner import logs
from p2p.system.tasks import cancel_all, wait_for_event
from p2p.transfer.durable import delete
from p2p.transfer.sending.scan import all_files, scan
from p2p.transfer.tree import BadTree, Tree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.environments import bytecode

log = logging.getLogger(__name__)

DELAY_SECONDS = 1.0  # lets the node start the job first
ASK_SECONDS = 2.0  # that a job waits to learn whether another node has the bytecode
SHOW_SECONDS = 0.2
MOST_SECONDS = 3600.0
RETRY_SECONDS = 600.0
DECODED_TREES = 8
REMEMBERED_JOBS = 256  # that have started without the tree


class _Started(NamedTuple):
    job: LocalJob
    built_in: bytes  # identifies its result even before that has a root


@dataclass
class _Getting:
    task: asyncio.Task[None] = field(init=False)
    copying: str = ""  # such as "copying its bytecode of setup from node n2"
    may_start: asyncio.Event = field(default_factory=asyncio.Event)  # whether jobs have nothing to wait for
    root: str = ""

    def on_wait(self, what: str) -> None:
        self.copying = what if what.startswith("copying") else ""
        if self.copying:
            self.may_start.clear()
        else:
            self.may_start.set()


class LateBytecode:
    """Compiles below `folder`, in the directories whose names it has in `busy`. Use on the event loop."""

    def __init__(self, site: BuildSite, cache: TreeCache, folder: Path, busy: set[str]) -> None:
        self._site, self._files, self._cache, self._folder, self._busy = site, site.files, cache, folder, busy
        self._getting: dict[str, _Getting] = {}  # by key
        self._failed_at: dict[str, float] = {}  # by key; monotonic
        self._started_without = deque[_Started](maxlen=REMEMBERED_JOBS)
        self.tree = lru_cache(DECODED_TREES)(site.files.store.tree)

    async def root_for(self, job: LocalJob, prepared: Prepared, wanted: WantedTree) -> str:
        """The root of the result's bytecode, or "" if it needs none or must do without. `wanted` is the result's."""
        began = time.monotonic()
        if (getting := self.begin(job, prepared, wanted)) is None:
            return ""
        while not await wait_for_event(getting.may_start, SHOW_SECONDS):
            if getting.copying:
                job.doing = getting.copying
            elif time.monotonic() - began >= ASK_SECONDS:
                break
        return getting.root

    def begin(self, job: LocalJob, prepared: Prepared, wanted: WantedTree) -> _Getting | None:
        """Starts to get the result's bytecode, unless that has begun, is not needed or has failed recently."""
        now = time.monotonic()
        self._failed_at = {key: at for key, at in self._failed_at.items() if now - at < RETRY_SECONDS}
        key = _key(job, prepared.result)
        if not prepared.result.uncompiled or key in self._failed_at:
            return None
        if (getting := self._getting.get(key)) is None:
            getting = self._getting[key] = _Getting()
            own = WantedTree(key, f"bytecode of {wanted.label}", wanted.shared, tag=wanted.tag, on_wait=getting.on_wait)
            getting.task = asyncio.create_task(self._get(own, getting, job, prepared), name=f"bytecode-{key[:12]}")
        return getting

    def start_without(self, job: LocalJob, result: BuildResult) -> LocalJob | None:
        """Notes that a job starts before the tree is ready. Returns the latest such job that has finished."""
        if not result.uncompiled:
            return None
        self._started_without.append(_Started(job, result.manifest.built_in))
        for earlier, built_in in reversed(self._started_without):
            if earlier.ended and built_in == result.manifest.built_in and earlier.confined_user == job.confined_user:
                return earlier
        return None

    def _forget_jobs(self, result: BuildResult) -> None:
        others = [started for started in self._started_without if started.built_in != result.manifest.built_in]
        self._started_without = deque(others, maxlen=REMEMBERED_JOBS)

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        return [getting.task for getting in self._getting.values()]

    async def stop(self) -> None:
        await cancel_all(self.tasks)
        self._getting.clear()

    async def _get(self, wanted: WantedTree, getting: _Getting, job: LocalJob, prepared: Prepared) -> None:
        try:
            getting.root = (await self._cache.get(wanted, partial(self._make, getting, job, prepared))).root
        except (OSError, Missing, BadTree) as error:
            log.warning(
                "the %s is missing, so jobs start more slowly: %s", wanted.label, str(error) or "it took too long"
            )
            self._failed_at[wanted.key] = time.monotonic()
        finally:
            del self._getting[wanted.key]
            self._forget_jobs(prepared.result)
            getting.may_start.set()

    async def _make(self, getting: _Getting, job: LocalJob, prepared: Prepared) -> Cached:
        getting.on_wait("compiling")
        await asyncio.sleep(DELAY_SECONDS)
        folder = self._folder / f"pyc-{secrets.token_hex(4)}"  # tells it apart from the folders of builds
        self._busy.add(folder.name)
        try:
            scratch = Scratch(job, folder)
            with ExitStack() as held:
                cache = None
                if not job.is_restricted and job.launch.container is None:
                    held.enter_context(await self._files.run(self._site.caches.hold))
                    cache = self._site.caches.bytecode
                env = await self._files.run(self._lay_out, scratch, prepared.result)
                for top, (python, _) in prepared.result.uncompiled.items():
                    python = prepared.python.path if prepared.python is not None else python  # noqa: PLW2901
                    at = scratch.job.work / os.fsdecode(top)
                    command = await self._files.run(modules.command, python, at, cache, bytecode.LATE)
                    if await scratch.execute(command, env, seconds=MOST_SECONDS):
                        raise OSError(await self._files.run(logs.tail, str(folder), LOG) or "the compiler was killed")
                return Cached((await self._files.run(self._store, scratch.job)).root)
        finally:
            await self._files.run(delete, folder)
            self._busy.discard(folder.name)

    def _lay_out(self, scratch: Scratch, result: BuildResult) -> dict[str, str]:
        """The sources come from the store, since a job may have patched its own. Returns the compiler's variables."""
        store, job = self._files.store, scratch.job
        scratch.make_folder()
        sources = Tree(tuple(entry for _, entries in result.uncompiled.values() for entry in entries), b"")
        with store.using(result.tree.root):
            job.act(fill, sources, job.work, store.copy_object)
        return shared_variables(self._site.environment(job))

    def _store(self, job: LocalJob) -> Tree:
        scanned = job.act(scan, job.work, (path for path in all_files(job.work) if path.endswith(b".pyc")))
        self._files.store.add(scanned.tree, scanned.files, link=not job.is_restricted)
        return scanned.tree


def _key(job: LocalJob, result: BuildResult) -> str:
    return digest("bytecode", result.tree.root, *filter(None, [job.confined_user]))
