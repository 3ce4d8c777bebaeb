"""Chooses the Hugging Face cache of each job (docs/guides/hugging-face.md). Those of users are evicted like `homes`."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

from coordination import job_warnings
from p2p.filestore.package_caches import Deletable
from p2p.runner.containers import hub_home
from p2p.runner.containers.hub_home import CHOOSING, HUB, LOGIN, VARIABLE, Cache
from p2p.transfer.content import digest_of
from p2p.worker import job_environment
from p2p.worker.agent.inputs import hub_view
from p2p.worker.confinement import homes
from p2p.worker.folder_layout import HUB_VIEW
from p2p.worker.hooks import AttemptHook
from p2p.worker.local_job import LocalJob

log = logging.getLogger(__name__)

FOLDER = "hf-cache"  # in the storage folder
CHECK_SECONDS = 1.0  # for this long, a choice also holds for the user's next jobs
PATIENCE_SECONDS = 10.0  # the longest that a start waits for a slow file system
_CHOOSING_IN_JOB = frozenset({*CHOOSING, "XDG_CACHE_HOME", "HOME"})


def folder_of(storage: Path, job: LocalJob) -> Path:
    """The folder that is kept for the job's user. No job can replace it with a link, so it is safe to mount."""
    owner = job.spec.user, job.spec.confined, job.user and job.user.uid
    return storage / FOLDER / digest_of(ascii(owner).encode()).hex()[:32]


class HubCaches(AttemptHook):
    """`jobs` returns the attempts on this node, on any thread. The synchronous methods block, except `watch`."""

    def __init__(self, storage: Path, jobs: Callable[[], Collection[LocalJob]]) -> None:
        self._storage, self._jobs = storage, jobs
        self._choices: dict[object, asyncio.Future[dict[str, str]]] = {}
        self._with_view, self._keeping = list[LocalJob](), list[asyncio.Future[None]]()

    async def before_start(self, jobs: Sequence[LocalJob]) -> None:
        await self.keep_downloads()
        for job in jobs:
            if VARIABLE not in job.launch.variables and _CHOOSING_IN_JOB.isdisjoint(job.spec.env):
                choice = self._choices.get(key := (job.spec.user, job.spec.confined, bool(job.spec.image)))
                if choice is None or job.spec.setup:  # a setup may just have created the host's cache
                    choice = self._choices[key] = asyncio.get_running_loop().run_in_executor(None, self._choose, job)
                if choice.done() or (await asyncio.wait([choice], timeout=PATIENCE_SECONDS))[0]:
                    job.launch.variables |= choice.result()

    def _choose(self, job: LocalJob) -> dict[str, str]:
        try:
            home = self._cache_of(job).home
        except OSError as error:
            log.warning("job %s gets no Hugging Face cache from the node: %s", job.id, error)
            return {}
        return _leading_to(home, job) if home.parent == folder_of(self._storage, job) else {}

    def _cache_of(self, job: LocalJob) -> Cache:
        """The host's cache if there is one, or that in a confined job's home. Otherwise it creates the user's."""
        env, folder = _inherited(job), folder_of(self._storage, job)
        usual = None if job.spec.image else hub_home.locate(env, job.cwd)
        if usual is not None and (job.spec.confined or any(map(env.get, CHOOSING)) or job.act(_is_used, usual.home)):
            return usual
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if job.user is not None:
            folder.parent.chmod(0o711)
            job.user.make_folder(folder)
        return job.act(_furnish, folder / homes.CACHE, usual, writes=folder)

    def show(self, job: LocalJob, inputs: Sequence[hub_view.Placed]) -> None:
        """Adds inputs to the job's cache. Raises OSError."""
        if own := sorted(_CHOOSING_IN_JOB.intersection(job.spec.env)):
            job.outcome.warn(job_warnings.INPUTS(f"hf:// inputs are not in its cache, because the job sets {own[0]}"))
            return
        view = job.folder / HUB_VIEW
        job.act(hub_view.build, view, self._cache_of(job), inputs, writes=folder_of(self._storage, job))
        # With shared blobs, the library would link one repository to a folder that only this view has.
        job.launch.variables |= _leading_to(view, job) | {"HF_HUB_DISABLE_SHARED_BLOBS": "1"}

    def watch(self, job: LocalJob) -> None:
        if any(one.get("url", "").startswith("hf://") for one in job.spec.inputs.values()):
            self._with_view.append(job)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._choices = {key: choice for key, choice in list(self._choices.items()) if not choice.done()}
            await self.keep_downloads()

    async def keep_downloads(self) -> None:
        """Moves the downloads of finished jobs from their views into their caches."""
        for job in [job for job in self._with_view if job.ended]:
            self._with_view.remove(job)
            self._keeping.append(asyncio.get_running_loop().run_in_executor(None, self._keep, job))
        if self._keeping:
            await asyncio.wait(self._keeping, timeout=PATIENCE_SECONDS)
            self._keeping = [one for one in self._keeping if not one.done()]

    def _keep(self, job: LocalJob) -> None:
        try:
            job.act(hub_view.keep, job.folder / HUB_VIEW, self._cache_of(job), writes=folder_of(self._storage, job))
        except (OSError, RuntimeError) as error:  # the latter for a loop of links, or very deep directories
            log.warning("the Hugging Face downloads of job %s are not kept: %s", job.id, error)

    def measure(self) -> list[Deletable]:
        return homes.caches(self._storage / FOLDER, self._in_use)

    def _in_use(self) -> list[str]:
        self._choices = {}  # a cache may now be deleted, and the next job makes it again
        return [str(folder_of(self._storage, job)) for job in self._jobs()]


def _inherited(job: LocalJob) -> dict[str, str]:
    names = () if job.spec.confined else (*CHOOSING, *["XDG_CACHE_HOME"] * (job.user is None))
    env = {name: os.path.expandvars(os.environ[name]) for name in names if name in os.environ}
    return env | {"HOME": job.home or job_environment.home()}


def _leading_to(home: Path, job: LocalJob) -> dict[str, str]:
    return {VARIABLE: str(home)} if job.spec.image else hub_home.variables(home, _inherited(job))


def _is_used(home: Path) -> bool:
    return any(entry.name not in (*LOGIN, "xet") for entry in home.glob("[!.]*"))


def _furnish(home: Path, of_host: Cache | None) -> Cache:
    (home / HUB).mkdir(parents=True, exist_ok=True)
    os.utime(home / HUB)  # its last use
    if of_host is not None:  # the job reads and writes the host's login, even if there is none yet
        hub_home.link_entries(of_host.home, home, LOGIN)
        with suppress(OSError):
            of_host.home.mkdir(mode=0o700, parents=True, exist_ok=True)
    return Cache(home, home / HUB)
