"""Gives a job the result of its environment and `setup`. `p2p.features.environments` has the steps."""

from __future__ import annotations

import asyncio
import logging
import re
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

from config.settings import WorkerSettings
from coordination import job_warnings
from coordination.scheduling.fit import GpuOffer
from coordination.wording import last_line
from p2p.features.environments import earlier_bytecode, gpu_target, installers, locks, recipes
from p2p.features.environments.build import BuildSite, Built
from p2p.features.environments.host import Pythons
from p2p.features.environments.late_bytecode import LateBytecode
from p2p.features.environments.placer import EnvironmentPlacer
from p2p.features.environments.project import Project
from p2p.features.environments.recipes import NoRecipe, Tool
from p2p.features.environments.result import BuildResult, Prepared
from p2p.features.environments.reuse import EnvironmentReuse, built_of
from p2p.features.environments.runs import BuildOrder, BuildRuns, SetupFailed, Unstored
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.filestore.tree_cache import Cached
from p2p.system.tasks import cancel_all, spawn
from p2p.transfer.tree import BadTree
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.hooks import Ahead, Setup
from p2p.worker.inputs.input_paths import PathBlocked
from p2p.worker.inputs.work_folder import WorkFolders, placing
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.machine.job_environment import VENV

log = logging.getLogger(__name__)

DECODED_RESULTS = 8
PLACING_SECONDS = 0.5  # a shorter placing is not reported
PYTHONS = "pythons"
_EXCEPTION = re.compile(r"\w+Error: ")
_CHOSEN_CACHE = (
    "a package was built from source, and the cache in UV_CACHE_DIR may have had a build for another GPU model. "
    "Unset UV_CACHE_DIR, so that each model gets its own cache"
)


class _Obtained(NamedTuple):
    order: BuildOrder
    prepared: Prepared
    unstored: Unstored | None = None


class JobSetup(Setup):
    """Runs builds below `folder`. `gpus` returns those of the node. Use on the event loop."""

    def __init__(
        self,
        files: NodeFiles,
        work: WorkFolders,
        start_specs: StartSpecs,
        folder: Path,
        settings: WorkerSettings,
        gpus: Callable[[], Iterable[GpuOffer]] = tuple,
    ) -> None:
        def environment(job: LocalJob) -> Mapping[str, str]:
            return start_specs.environment_of(job, str(job.work))

        self._files, self._cache = files, work.cache
        self._gpus = gpus
        self._placer = EnvironmentPlacer(files.store, work.copies, environment)
        self._place_inputs = partial(work.place_inputs, stop=threading.Event())
        self._site = BuildSite(files, installers.BuildCaches(folder), Pythons(folder / PYTHONS), environment)
        self._runs = BuildRuns(self._site, work.cache, folder, settings)
        self.bytecode = LateBytecode(self._site, work.cache, folder, self._runs.busy)
        self._bytecode_roots: dict[Key, str] = {}  # of the jobs that are being prepared
        self._early_roots: dict[Key, tuple[LocalJob, str]] = {}  # of the jobs that have mounted an `Unstored` result
        self.storing: set[asyncio.Task[None]] = set()
        self._load = lru_cache(DECODED_RESULTS)(partial(BuildResult.load, files.store))

    async def install(self, job: LocalJob, inputs: Mapping[str, str], stop: threading.Event) -> None:
        """After SetupFailed, the output is in the job's stderr."""
        if not recipes.may_have_one(job.spec):
            return
        job.environment.warnings = []
        try:
            order = await self._files.run(self._order_environment, job)
            found = await self._environment(order) if order is not None else None
            base = found.prepared if found is not None else None
            _warn(job, base.result.warnings if base is not None else ())
            if job.spec.setup:
                order = await self._files.run(self._order_setup, job, inputs, base)
                found = await self._obtain(order._replace(may_start_early=True))
                _warn(job, found.prepared.result.warnings)
            if found is not None:
                await self._give(found, stop)
            if job.spec.setup and job.gpus and job.launch.container is None:
                await self._files.run(self._share_uv_cache_with_setup, job)
        except NoRecipe as error:
            raise SetupFailed(str(error)) from None
        finally:
            job.doing = "placing its inputs" if job.doing and inputs else ""

    def _share_uv_cache_with_setup(self, job: LocalJob) -> None:
        """A setup may fill the cache for a command that runs offline."""
        caches = self._site.caches.of(job, gpu_target.of(job, self._gpus()))
        of_setup = job.act(partial(caches.in_caches_of_jobs, is_uv=False), self._site.environment(job))
        if "UV_CACHE_DIR" in of_setup:
            job.launch.variables.setdefault("UV_CACHE_DIR", of_setup["UV_CACHE_DIR"])

    async def _environment(self, order: BuildOrder) -> _Obtained | None:
        """The key of a setup contains the root of its environment, so that must be stored first."""
        order = order._replace(
            on_built=partial(self._cache_with_locks, order), may_start_early=not order.job.spec.setup
        )
        try:
            found = await self._obtain(order)
        except SetupFailed as error:
            if not order.recipe.is_optional:
                raise
            _warn(order.job, filter(None, [order.recipe.failure_warning]))
            # uv reports the problem itself, with its usual exit code. The job's error has only the end of that report.
            output = error.output
            if output is not None and output.cause and not _EXCEPTION.match(end := last_line(output.tail)):
                order.job.environment.known_failure = end, output.cause
            return None
        if found.unstored is not None:
            await self._offer_with_locks(order, found.unstored)
        result = locks.without_uploaded(order.project, found.prepared.result)
        return found._replace(prepared=found.prepared._replace(result=result))

    async def _cache_with_locks(self, order: BuildOrder, cached: Cached) -> None:
        """Caches a new result also for the project with the lock files that its build has written."""
        result = await self._files.run(self._load, cached.root)
        if (later := await self._files.run(self._order_with_locks, order, result)) is not None:
            await self._cache.add(later.wanted, await self._files.run(later.reuse.adopted, cached))

    async def _offer_with_locks(self, order: BuildOrder, unstored: Unstored) -> None:
        """As `_cache_with_locks`. A recipe that reads its lock file fails here, so its jobs wait for the store."""
        with suppress(OSError, Missing):
            later = await self._files.run(self._order_with_locks, order, unstored.installation.result)
            if later is not None:
                unstored.entries[later.reuse.key] = await self._files.run(later.reuse.cached, "", unstored.built)

    def _order_with_locks(self, order: BuildOrder, result: BuildResult) -> BuildOrder | None:
        new_locks = locks.missing_from(order.project, result)
        if not new_locks or result.warnings:  # one about an outdated lock file would not be true of that project
            return None
        try:
            return self._order_for(order.job, order.project.with_files(new_locks))
        except (NoRecipe, BadTree):
            return None

    async def _obtain(self, order: BuildOrder) -> _Obtained:
        found = await self._runs.result(order)
        if isinstance(found, Cached):
            return _Obtained(order, await self._files.run(self._prepared, order, found))
        prepared = await self._files.run(self._for_job, order, found.installation.result, found.built)
        return _Obtained(order, prepared, found)

    def _prepared(self, order: BuildOrder, cached: Cached) -> Prepared:
        return self._for_job(order, self._load(cached.root), built_of(cached))

    def _for_job(self, order: BuildOrder, result: BuildResult, built: Built) -> Prepared:
        job = order.job
        is_for_gpu = bool(job.gpus) and order.recipe.tool is Tool.UV and built.target != gpu_target.ANY
        if is_for_gpu and self._site.caches.of(job, built.target).has_chosen_uv_cache(self._site.environment(job)):
            result = result._replace(warnings=[*result.warnings, _CHOSEN_CACHE])
        return Prepared(result, order.reuse.python_for(built), order.recipe.command)

    async def _with_bytecode(self, order: BuildOrder, prepared: Prepared) -> Prepared:
        if not (root := await self.bytecode.root_for(order.job, prepared, order.wanted)):
            return prepared
        self._bytecode_roots[order.job.key] = root
        return prepared._replace(bytecode=await self._files.run(self.bytecode.tree, root))

    async def _give(self, found: _Obtained, stop: threading.Event) -> None:
        order, prepared, unstored = found
        job = order.job
        if unstored is not None:
            spawn(self.storing, self._after_storing(order, unstored), name=f"setup-stored-{job.id}")
            place = partial(self._placer.place_unstored, job, prepared, unstored.installation, stop)
        else:
            prepared = await self._with_bytecode(order, prepared)
            place = partial(self._placer.place, job, prepared, stop)
        earlier = self.bytecode.start_without(job, prepared.result) if prepared.bytecode is None else None
        await self._place(job, prepared, place)
        if unstored is not None:
            unstored.leave(job)
        if earlier is not None:
            act = partial(job.act, writes=earlier.folder)
            await self._files.run(act, earlier_bytecode.move, prepared.result, earlier.work, job.work)

    async def _place(self, job: LocalJob, prepared: Prepared, place: Callable[[], None]) -> None:
        def report() -> None:
            job.doing = f"placing the {prepared.result.tree.files:,} files of its environment"

        def place_or_clean_up() -> None:
            with placing(job, "its environment cannot be placed: ", PathBlocked, NoRoom):
                place()

        later = asyncio.get_running_loop().call_later(PLACING_SECONDS, report)
        try:
            await self._files.run(place_or_clean_up)
        finally:
            later.cancel()

    async def _after_storing(self, order: BuildOrder, unstored: Unstored) -> None:
        """Does for a job that has started early what others get before their start."""
        job = order.job
        try:
            cached = await asyncio.shield(unstored.storing)
            if unstored.installation.is_mounted:  # evicting the result would free no space
                self._early_roots[job.key] = job, cached.root
            prepared = await self._files.run(self._prepared, order, cached)
        except (OSError, Missing) as error:
            warning = f"its {order.recipe.label} could not be stored, so the next job builds it again: {error}"
            log.warning("job %s: %s", job.id, job.reportable(warning))
            _warn(job, [warning])
            return
        self.bytecode.begin(job, prepared, order.wanted)
        with suppress(OSError, Missing):  # the next job would have to wait for this, and reports any failure
            await self._files.run(self._placer.lower_layers, job, prepared)

    async def prefetch(self, job: LocalJob, ahead: Ahead) -> None:
        """A `setup` is not shared between nodes, so only the environment is copied."""
        order = await self._files.run(self._order_environment, job) if recipes.may_have_one(job.spec) else None
        if order is None:
            return
        cached = await self._cache.copy(order.wanted, ahead.bring, if_single=ahead.is_spare)
        if cached is None:
            return
        prepared = await self._files.run(self._prepared, order, cached)
        root = "" if job.spec.setup else await self.bytecode.root_for(job, prepared, order.wanted)
        if not ahead.is_spare:
            prepared = prepared._replace(bytecode=await self._files.run(self.bytecode.tree, root) if root else None)
            if not await self._files.run(self._placer.lower_layers, job, prepared):
                for tree in prepared.environments:
                    await ahead.copy(tree)

    def release(self, job: LocalJob) -> None:
        self._runs.release(job)
        self._bytecode_roots.pop(job.key, None)

    def roots_in_use(self) -> set[str]:
        early = [root for job, root in list(self._early_roots.values()) if not job.ended]
        return self._runs.roots().union(early, list(self._bytecode_roots.values()))

    async def stop(self) -> None:
        await cancel_all(self.storing)
        await self.bytecode.stop()
        await self._runs.stop()

    def tidy(self) -> None:
        for job, _ in list(self._early_roots.values()):
            if job.ended:
                self._early_roots.pop(job.key, None)
        self._runs.tidy()
        self._placer.tidy()

    def _project(self, job: LocalJob, inputs: Mapping[str, str]) -> Project:
        assert job.spec.working_dir is not None, "see `may_have_one`"
        return Project(self._files.store, self._files.store.tree(job.spec.working_dir), inputs)

    def _order_environment(self, job: LocalJob) -> BuildOrder | None:
        project = self._project(job, {})
        _warn(job, recipes.warnings(job.spec, project))
        return self._order_for(job, project)

    def _order_for(self, job: LocalJob, project: Project) -> BuildOrder | None:
        recipe = recipes.of_environment(job.spec, project)
        if recipe is None:
            return None
        pythons = partial(self._site.pythons.of(job).find, env=self._site.environment(job), job=job)
        return BuildOrder(
            job, recipe, project, EnvironmentReuse(job, recipe, project, "", gpu_target.of(job, self._gpus()), pythons)
        )

    def _order_setup(self, job: LocalJob, inputs: Mapping[str, str], base: Prepared | None) -> BuildOrder:
        project = self._project(job, inputs)
        is_active = self._site.environment(job).get("VIRTUAL_ENV") == str(job.work / VENV)
        needs_venv = is_active and base is None and job.launch.container is None
        recipe = recipes.of_setup(job.spec, project, needs_venv=needs_venv)
        if base is not None:
            recipe = replace(recipe, variables=base.result.manifest.variables)
        upon = "" if base is None else f"{base.result.tree.root} {base.python}"
        order = BuildOrder(
            job, recipe, project, EnvironmentReuse(job, recipe, project, upon, gpu_target.of(job, self._gpus()))
        )
        return order._replace(
            base=partial(self._placer.copy, prepared=base) if base is not None else order.base,
            inputs=partial(self._place_inputs, inputs=inputs) if inputs else None,
        )


def _warn(job: LocalJob, warnings: Iterable[str]) -> None:
    job.environment.warnings += map(job_warnings.ENVIRONMENT, warnings)
