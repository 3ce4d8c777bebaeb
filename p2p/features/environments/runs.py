"""Gets the result of one recipe: from the cache, from another node, or by building it.

Jobs that would run the same build wait for one run, and see its output in their stderr. The run is killed when the last
of them is cancelled, when it exceeds the first one's limits, or when the node stops. A failure is remembered, so that
the next jobs fail immediately with the same message.

A large result is handed to the waiting jobs as `Unstored`. The run then belongs to the node, and keeps its turn in the
cache until the result is stored. Later jobs on this node get the same files if they accept the result. Other nodes and
restricted jobs wait for the store, and build only if that fails.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from config.settings import WorkerSettings
from coordination.jobs.lane import environment_tag
from coordination.queue.commands import SETUP_FAILED
from p2p.features.environments.build import Build, BuildFailed, BuildSite, Built
from p2p.features.environments.failure import BuildOutput
from p2p.features.environments.installation import FOLDER, Installation
from p2p.features.environments.late_bytecode import DELAY_SECONDS
from p2p.features.environments.project import Project
from p2p.features.environments.recipes import Recipe, Tool
from p2p.features.environments.reuse import EnvironmentReuse
from p2p.features.environments.scratch import LOG
from p2p.filestore.fetching.shared_work import SharedWork
from p2p.filestore.storing.job_storage import BUILD_CACHES
from p2p.filestore.tree_cache import Cached, TreeCache, WantedTree
from p2p.runner import logs
from p2p.runner.linux.posix_spawn import LOG_FLAGS
from p2p.runner.stream import CapturedStream, gap_notice
from p2p.system.job_user import acting
from p2p.system.tasks import cancel_all, run_periodically, spawn, wait_for_event
from p2p.transfer.durable import delete
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.hooks import CannotStart
from p2p.worker.launch.start_specs import memory_limit_mb

REMEMBERED_SECONDS = 600.0  # how long a failure is cached
KEPT_SECONDS = 7 * 86_400.0  # for the folder of a build, which has its log
FOLLOW_SECONDS = 0.1
INSTALLER_MB = 4_096  # the least memory limit for installing packages, since a job's request is for its own program
MANY_FILES = 1_000  # the directory of such a build is deleted after its jobs have started
HEAD_START_SECONDS = 10.0  # the longest that storing waits for the first jobs to get their files
MOST_SHOWN = 200  # characters of the command in an error
_WITHOUT_INPUTS = b"[p2p: the setup failed without reading an input; running it again without the inputs]\n"


class SetupFailed(CannotStart):
    def __init__(self, message: str, output: BuildOutput | None = None) -> None:
        super().__init__(message, SETUP_FAILED)
        self.output = output


class BuildOrder(NamedTuple):
    """`base` and `inputs` put files into the directory of a build, which they get as a job (see `Build.run`)."""

    job: LocalJob
    recipe: Recipe
    project: Project
    reuse: EnvironmentReuse
    base: Callable[[LocalJob], None] = lambda build: None
    inputs: Callable[[LocalJob], None] | None = None
    on_built: Callable[[Cached], Awaitable[None]] | None = None  # before the result is cached
    may_start_early: bool = False  # the job can use an `Unstored` result

    @property
    def wanted(self) -> WantedTree:
        spec, is_shared = self.job.spec, self.recipe.tool is not Tool.SHELL
        tag = environment_tag(spec.working_dir, spec.command, spec.environment, spec.setup, spec.user)
        return WantedTree(self.reuse.key, self.recipe.label, is_shared, self.reuse.accepts, tag)


@dataclass
class Unstored:
    """The result of a build while `storing` runs. Its files stay until all `readers` have left. `entries` are
    those that the cache will have, by key, but without a root."""

    installation: Installation
    built: Built
    storing: asyncio.Task[Cached]
    entries: dict[str, Cached]
    readers: set[Key] = field(default_factory=set)
    is_placed: asyncio.Event = field(default_factory=asyncio.Event)

    def enter(self, job: LocalJob) -> None:
        self.readers.add(job.key)
        self.is_placed.clear()

    def suits(self, reuse: EnvironmentReuse) -> bool:
        """Blocks."""
        return reuse.accepts(self.entries[reuse.key]) and self.installation.is_unchanged()

    def leave(self, job: LocalJob) -> None:
        self.readers.discard(job.key)
        if not self.readers:
            self.is_placed.set()


@dataclass
class _Run:
    folder: Path
    doing: str = ""
    build: Build | None = None  # while it runs
    unstored: Unstored | None = None  # once the waiting jobs have it
    root: str = ""  # of its result
    failure: str = ""
    output: BuildOutput | None = None  # after a failure
    failed_at: float = 0.0  # monotonic

    @property
    def has_outcome(self) -> bool:
        return bool(self.unstored or self.root or self.failure)


class BuildRuns:
    """Runs builds below `folder`. Use on the event loop."""

    def __init__(self, site: BuildSite, cache: TreeCache, folder: Path, settings: WorkerSettings) -> None:
        self._site, self._files, self._cache, self._folder, self._settings = site, site.files, cache, folder, settings
        self._work = SharedWork[Cached | Unstored]()
        # Of the jobs that are being prepared, by `EnvironmentReuse.identity`.
        self._runs: dict[Key, dict[str, _Run]] = {}
        self._failures: dict[str, _Run] = {}
        self._installed: dict[str, _Run] = {}  # whose files later jobs may use, by `Installation.name`
        self._tasks: set[asyncio.Task[Any]] = set()
        self.busy: set[str] = set()  # names of folders

    async def result(self, order: BuildOrder) -> Cached | Unstored:
        """A cached tree is among the `roots` until `release`. Raises SetupFailed."""
        if (unstored := await self._find_unstored(order)) is not None:
            return unstored
        while True:
            found = await self._join(order)
            if isinstance(found, Cached) or (order.may_start_early and order.job.key in found.readers):
                return found
            found.leave(order.job)

    async def _find_unstored(self, order: BuildOrder) -> Unstored | None:
        if not order.may_start_early or order.job.is_restricted:
            return None
        for name, run in list(self._installed.items()):
            unstored = run.unstored
            if unstored is None or order.reuse.key not in unstored.entries or unstored.installation.job.is_restricted:
                continue
            if await self._files.run(unstored.suits, order.reuse) and name in self._installed:
                self._runs.setdefault(order.job.key, {})[order.reuse.identity] = run
                unstored.enter(order.job)
                return unstored
        return None

    async def _join(self, order: BuildOrder) -> Cached | Unstored:
        identity, log = order.reuse.identity, _LiveLog(order.job, self._settings.log_cap_mb << 20)
        self._failures = {
            key: run for key, run in self._failures.items() if time.monotonic() - run.failed_at < REMEMBERED_SECONDS
        }
        going = (runs[identity] for runs in self._runs.values() if identity in runs and identity in self._work)
        run = self._failures.get(identity) or next((run for run in going if not run.has_outcome), None)
        run = self._runs.setdefault(order.job.key, {})[identity] = run or _Run(self._folder / secrets.token_hex(6))
        follower = asyncio.create_task(self._follow(run, order.job, log), name=f"setup-log-{order.job.id}")
        try:
            if run.failure:
                raise SetupFailed(run.failure, run.output)
            found = await self._work.result(identity, partial(self._get_early, order, run))
            if isinstance(found, Cached):
                run.root = found.root
            return found
        finally:
            await cancel_all([follower])
            if run.doing:
                await self._files.run(log.copy_from, run.folder / LOG)

    def release(self, job: LocalJob) -> None:
        for run in self._runs.pop(job.key, {}).values():
            if run.unstored is not None:
                run.unstored.leave(job)

    def roots(self) -> set[str]:
        """Thread-safe."""
        return {run.root for runs in list(self._runs.values()) for run in list(runs.values()) if run.root}

    async def _follow(self, run: _Run, job: LocalJob, log: _LiveLog) -> None:
        async def show_progress() -> None:
            phase = await self._files.run(run.build.phase) if run.build is not None else ""
            job.doing = ": ".join(filter(None, [run.doing or "getting its environment", phase]))
            await self._files.run(log.copy_from, run.folder / LOG)

        await run_periodically(show_progress, FOLLOW_SECONDS, wait_first=True)

    async def _get_early(self, order: BuildOrder, run: _Run) -> Cached | Unstored:
        """Waits for `_get`, or leaves it running in the background once it has an `Unstored` result."""
        if run.doing:  # it was cancelled just before this job joined, and its files may still be there
            run.folder = self._folder / secrets.token_hex(6)
        early = asyncio.Future[Unstored]()
        getting = spawn(self._tasks, self._get(order, run, early), name="setup-get")
        outcomes: list[asyncio.Future[Any]] = [getting, early]
        try:
            await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await cancel_all([getting])
            raise
        if getting.done():
            return getting.result()
        run.unstored = early.result()
        waiting = [key for key, runs in self._runs.items() if runs.get(order.reuse.identity) is run]
        # A confined job needs a copy now, but may have an overlay of the stored result.
        run.unstored.readers.update(waiting[:1] if order.job.spec.confined else waiting)
        return run.unstored

    async def _get(self, order: BuildOrder, run: _Run, early: asyncio.Future[Unstored]) -> Cached:
        def on_wait(what: str) -> None:
            run.doing = what

        try:
            make = partial(self._make, order, run, early)
            cached = await self._cache.get(order.wanted._replace(on_wait=on_wait), make)
        except BuildFailed as error:
            output, is_setup = (
                await self._files.run(BuildOutput.read, run.folder / LOG),
                order.recipe.tool is Tool.SHELL,
            )
            line = f": {(order.job.spec.setup or '')[:MOST_SHOWN]}" if is_setup else ""
            what = f"its {order.recipe.label} {error}{line}"
            run.output = output if error.has_exited else None
            run.failure = output.message(what, is_setup=is_setup) if error.has_exited else output.after(what)
            run.failed_at, self._failures[order.reuse.identity] = time.monotonic(), run
            raise SetupFailed(run.failure, run.output) from None
        run.root = cached.root
        return cached

    async def _make(self, order: BuildOrder, run: _Run, early: asyncio.Future[Unstored]) -> Cached:
        self.busy.add(run.folder.name)
        try:
            installation, built = await self._install(order, run)
        except BaseException:
            run.build = None
            self.busy.discard(run.folder.name)
            raise
        try:
            if order.may_start_early and await self._files.run(installation.suits_early_start):
                self._installed[installation.name] = run
                await self._hand_over(order, installation, built, early)
            root = await self._files.run(installation.store)
        except BaseException:
            self._installed.pop(installation.name, None)
            raise
        finally:
            run.build = None
            if early.done() or installation.result.tree.files >= MANY_FILES:
                spawn(self._tasks, self._discard_later(run, installation), name="setup-delete")
            else:
                await self._discard(installation)
        self._files.on_change()
        cached = order.reuse.cached(root, built)
        if order.on_built is not None:
            await order.on_built(cached)
        return cached

    async def _hand_over(
        self, order: BuildOrder, installation: Installation, built: Built, early: asyncio.Future[Unstored]
    ) -> None:
        storing = asyncio.current_task()
        assert storing is not None
        unstored = Unstored(installation, built, storing, {order.reuse.key: order.reuse.cached("", built)})
        early.set_result(unstored)
        if order.job.nodes == 1:  # the other members of a gang are waiting for the stored result
            await wait_for_event(unstored.is_placed, HEAD_START_SECONDS)

    async def _install(self, order: BuildOrder, run: _Run) -> tuple[Installation, Built]:
        run.doing = "running its setup" if order.recipe.tool is Tool.SHELL else f"building its {order.recipe.label}"
        capper = asyncio.create_task(self._cap_log(run.folder / LOG), name="setup-log-cap")
        try:
            return await self._build(order, run)
        except BuildFailed as first:
            if not first.blames_inputs:
                raise
            # The setup may create the paths of the inputs itself.
            await self._files.run(_append, run.folder / LOG, _WITHOUT_INPUTS)
            try:
                return await self._build(order._replace(inputs=None), run)
            except BuildFailed:
                raise first from None
        finally:
            await cancel_all([capper])

    async def _build(self, order: BuildOrder, run: _Run) -> tuple[Installation, Built]:
        build = run.build = Build(self._site, order.recipe, order.project, order.job, run.folder, order.reuse.target)
        limit_mb = memory_limit_mb(order.job.shape, self._settings) if self._settings.memory_policy == "kill" else 0
        return await build.run(
            order.reuse.variables,
            limit_mb if order.recipe.tool is Tool.SHELL else limit_mb and max(limit_mb, INSTALLER_MB),
            partial(order.base, build.job),
            partial(order.inputs, build.job) if order.inputs is not None else None,
        )

    async def _discard_later(self, run: _Run, installation: Installation) -> None:
        if installation.result.tree.files >= MANY_FILES:
            await asyncio.sleep(DELAY_SECONDS)
        self._installed.pop(installation.name, None)
        if run.unstored is not None and run.unstored.readers:
            await run.unstored.is_placed.wait()
        await self._discard(installation)

    async def _discard(self, installation: Installation) -> None:
        try:
            await self._files.run(installation.discard)
        finally:
            self.busy.discard(installation.name)

    async def stop(self) -> None:
        await cancel_all(self._tasks)
        await cancel_all(self._tasks)  # the deletions that those have started

    async def _cap_log(self, log: Path) -> None:
        cap = logs.StreamCap(str(log), self._settings.log_cap_mb << 20)
        while True:
            _, pause = await self._files.run(cap.look)
            await asyncio.sleep(pause)

    def tidy(self) -> None:
        """Deletes the directories of builds that are neither running nor mounted, and old logs. Blocks."""
        with suppress(FileNotFoundError):
            folders = [folder for folder in list(self._folder.iterdir()) if folder.is_dir()]
            # Busy builds are read first, because a job notes its mount before the build stops being busy.
            kept = {BUILD_CACHES, *self.busy}
            if any((folder / FOLDER).exists() for folder in folders):
                kept.update(root for roots in self._cache.in_use for root in roots())
            for folder in folders:
                if folder.name in kept:
                    continue
                if time.time() - folder.stat().st_mtime > KEPT_SECONDS:
                    delete(folder)
                for path in (*folder.glob("_*"), folder / FOLDER):
                    delete(path)


class _LiveLog:
    """Shows a running build in the stderr of a job that waits for it. Blocks."""

    def __init__(self, job: LocalJob, cap_bytes: int) -> None:
        self._job, self._stderr = job, str(job.folder / "stderr")
        self._cap, self._offset, self._lock = logs.StreamCap(self._stderr, cap_bytes), 0, threading.Lock()
        self._is_line_open = False

    def copy_from(self, log: Path) -> None:
        """Appends what is new in `log`. A full disk is left for the build to report."""
        with self._lock, suppress(OSError):
            source = CapturedStream(str(log))
            kept = source.look()
            for offset, chunk in source.chunks(max(self._offset, kept.start), kept.size):
                gap = offset - self._offset
                self._append(gap_notice(gap, is_line_open=self._is_line_open) + chunk if gap else chunk)
                self._is_line_open = not chunk.endswith(b"\n")
                self._offset = offset + len(chunk)

    def _append(self, data: bytes) -> None:
        self._job.make_folder()
        with acting(self._job.user):
            with os.fdopen(os.open(self._stderr, LOG_FLAGS | os.O_NONBLOCK, 0o666), "ab") as file:
                file.write(data)
            self._cap.enforce()


def _append(log: Path, line: bytes) -> None:
    with log.open("ab") as file:
        file.write(line)
