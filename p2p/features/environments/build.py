"""Runs a recipe once, in a copy of the job's folder, and finds what it has made and what that depends on."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from p2p.features.environments import activation, capture, gpu_target, installers, modules
from p2p.features.environments.host import Python, Pythons
from p2p.features.environments.installation import FOLDER, Installation
from p2p.features.environments.installers import BuildCaches
from p2p.features.environments.project import Project, Reads
from p2p.features.environments.recipes import Recipe, Tool
from p2p.features.environments.requirements import recipe as requirements
from p2p.features.environments.result import WARNINGS
from p2p.features.environments.scratch import Scratch, shared_variables
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.unpack import fill
from p2p.job_folder.small_files import last_bytes, opened, write_new
from p2p.system.job_user import acting
from p2p.transfer.content import read_fully
from p2p.transfer.durable import delete
from p2p.transfer.sending import outside_links
from p2p.transfer.tree import BadTree
from p2p.worker import side_process
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.environments import bytecode, read_tracer
from p2p.worker.inputs import env_files

FOLDERS, OPENED, COMPILED = "folders", "opened", "compiled"
ACTIVATION_BYTES = 16 << 20
_SHELL = 'command -v bash > /dev/null && exec bash "$@"; exec /bin/sh "$@"'
_BUILD_HOOKS = (b"setup.py", b"hatch_build.py", b"pdm_build.py")


class BuildFailed(Exception):
    """The message completes "its setup ...". `blames_inputs`: it may succeed if the inputs are not in its way.
    `has_exited`: the script has failed without being killed, so its output has the cause."""

    def __init__(self, message: str, *, has_exited: bool = False, blames_inputs: bool = False) -> None:
        super().__init__(message)
        self.has_exited, self.blames_inputs = has_exited, blames_inputs


class Built(NamedTuple):
    """What a build has turned out to depend on."""

    reads: Reads | None  # None if they are unknown
    ran_code: bool  # of packages or of the user, which may read any variable
    python: Python | None  # that its virtual environment needs
    width: int  # of its path
    target: str  # see `gpu_target`; empty if it was built without a GPU, or is not recorded


@dataclass(frozen=True)
class BuildSite:
    """What the builds of a node share."""

    files: NodeFiles
    caches: BuildCaches
    pythons: Pythons
    environment: Callable[[LocalJob], Mapping[str, str]]


class Build:
    """One run of `recipe` below `folder`, whose output goes to the file `scratch.LOG` there. `target` is the job's
    `gpu_target`."""

    def __init__(
        self, site: BuildSite, recipe: Recipe, project: Project, job: LocalJob, folder: Path, target: str
    ) -> None:
        self._site, self._files, self._recipe, self._project = site, site.files, recipe, project
        self._scratch = Scratch(job, folder)
        self.job = self._scratch.job
        self._work, self._user = self.job.work, job.user
        self._links = job.spec.links
        self._target = target
        self._caches = site.caches.of(job, target)
        self._own_caches = False
        # What the build is doing, with its progress. It blocks.
        self.phase: Callable[[], str] = lambda: "" if recipe.tool is Tool.SHELL else "installing packages"

    async def run(
        self, variables: str, memory_mb: int, base: Callable[[], None], inputs: Callable[[], None] | None
    ) -> tuple[Installation, Built]:
        """`base` and `inputs` put files into the directory: those of `base` become part of the result. `variables` is
        a digest of the job's variables. Raises BuildFailed. After a success, the caller discards the files."""
        with ExitStack() as held:
            try:
                before = await self._files.run(self._lay_out, base, inputs)
                env = await self._files.run(self._variables)
                if self._own_caches:
                    if self.job.confinement is None:
                        held.enter_context(await self._files.run(self._caches.hold))
                    await self._files.run(self.job.act, self._caches.forget_wheels_unless, variables)
                await self._run_script(env, memory_mb, has_inputs=inputs is not None)
                if self._recipe.tool is Tool.SHELL:
                    await self._files.run(self._warn_of_leftovers)
                changed = await self._files.run(self._changes, before)
                if await self._compile(env, changed):
                    changed = await self._files.run(self._changes, before)
                return await self._files.run(self._finish, env, changed)
            except BaseException:
                await self._files.run(delete, self.job.folder)
                raise

    def _lay_out(self, base: Callable[[], None], inputs: Callable[[], None] | None) -> capture.Stamps:
        self._scratch.make_folder()
        act = self.job.act
        act(fill, self._project.tree, self._work, self._files.store.copy_object)
        act(env_files.write, self._work, self.job.spec.env_files)
        before = dict(act(capture.stamps, self._work))
        base()
        if inputs is not None:
            without = act(capture.stamps, self._work)
            inputs()
            before |= dict(act(capture.stamps, self._work).items() - without.items())
        folders = self._project.folders() if inputs else [p for p, entry in self._project.entries.items() if not entry]
        act(partial(outside_links.create, may_exist=True), self._work, self._links)
        with acting(self._user):
            (self.job.folder / FOLDERS).write_bytes(b"\0".join(folders))
            for name, text in self._recipe.files.items():
                (self.job.folder / name).write_text(text, encoding="utf-8")
        return before

    def _variables(self) -> dict[str, str]:
        env = shared_variables(self._site.environment(self.job))
        by_target: dict[str, str] = {}
        if self.job.launch.container is None:  # the caches in a container do not outlast it
            by_target = self.job.act(partial(self._caches.in_caches_of_jobs, is_uv=self._recipe.tool is Tool.UV), env)
        if self._recipe.tool is Tool.SHELL:
            return env | by_target
        caches = self._caches.variables(env) if self._user is None or self.job.confinement is not None else {}
        self._own_caches = bool(caches)
        if self._recipe.follows_pip:
            env |= self.job.act(installers.from_pip, env)
        return env | by_target | caches | requirements.variables() | {"P2P_BUILD_DIR": self.job.directory}

    async def _run_script(self, env: Mapping[str, str], memory_mb: int, *, has_inputs: bool) -> None:
        recipe, seconds = self._recipe, self.job.spec.timeout_seconds
        script = (
            recipe.script
            if recipe.tool is Tool.SHELL
            else f"set -e\ncd {shlex.quote('./' + recipe.cwd)}\n{recipe.script}"
        )
        files = (str(self.job.folder / name) for name in (FOLDERS, OPENED))
        tracer = [sys.executable, "-I", "-S", read_tracer.__file__, *files]
        try:
            command = ["/bin/sh", "-c", _SHELL, "sh", "-c", script]
            code = await self._scratch.execute(command, env, seconds=seconds, wrapper=tracer, memory_mb=memory_mb)
        except TimeoutError:
            raise BuildFailed(f"was killed after {seconds:g} s, the time limit of the job") from None
        except side_process.OverMemory:
            raise BuildFailed(f"was killed for using more than {memory_mb:,} MB, the memory limit of the job") from None
        if code:
            reads = await self._files.run(self._opened, ())
            used_inputs = reads is not None and not self._project.inputs.keys().isdisjoint(reads.files)
            raise BuildFailed(
                f"failed with exit code {code}", has_exited=True, blames_inputs=has_inputs and not used_inputs
            )

    def _warn_of_leftovers(self) -> None:
        """The warning becomes part of the result, so that the jobs which reuse it get the warning too."""
        if names := self._scratch.stopped_processes():
            text = (
                f"its setup left {', '.join(names)} running in the background, which was stopped before the job "
                "started; start a server in the job's command, as a component or as a service\n"
            )
            self.job.act(write_new, self._work / os.fsdecode(WARNINGS), text.encode())

    def _changes(self, before: capture.Stamps) -> capture.BuildChanges:
        self.job.act(outside_links.remove, self._work, self._links)  # each job gets them after its other files
        return self.job.act(capture.changes, self._work, before)

    async def _compile(self, env: Mapping[str, str], changed: capture.BuildChanges) -> bool:
        """Makes the bytecode that cannot be left to `late_bytecode`, and returns whether there was any. An environment
        works without it, so a failure is left to the log."""
        found = [await self._files.run(self._compiler, top, changed) for top in changed.environments]
        steps = [step for step in found if step is not None]
        total = sum(count for _, count in steps)
        self.phase = lambda: f"compiling {self._compiled():,} of {total:,} modules"
        for command, _ in steps:
            with suppress(TimeoutError):
                await self._scratch.execute(command, env, seconds=self.job.spec.timeout_seconds)
        return bool(steps)

    def _compiler(self, top: bytes, changed: capture.BuildChanges) -> tuple[list[str], int] | None:
        """The command for one environment, and its number of modules. Only a Python that is outside the environment
        can run without a copy of it."""
        python = self._work / os.fsdecode(top) / "bin/python"
        with acting(self._user):
            if not os.path.lexists(python):
                return None
            is_outside = not Path(os.path.realpath(python)).is_relative_to(self._work.resolve())
        paths = [path for path in changed.written if path.startswith(top + b"/")]
        is_late = is_outside and len(modules.uncompiled(paths, top)) > modules.FEW
        if is_late and not any(path.endswith(b".pyc") for path in paths):
            return None
        cache = self._caches.bytecode if self._own_caches and not self.job.is_restricted else None
        options = bytecode.EXISTING if is_late else bytecode.ALL, str(self.job.folder / COMPILED)
        return modules.command(str(python), python.parents[1], cache, *options), sum(p.endswith(b".py") for p in paths)

    def _compiled(self) -> int:
        try:
            return (self.job.folder / COMPILED).lstat().st_size
        except OSError:
            return 0

    def _opened(self, changed: Sequence[bytes]) -> Reads | None:
        """The files of the project that the script has opened or `changed`."""
        with acting(self._user), opened(self.job.folder / OPENED) as handle:
            paths = [] if handle is None else read_fully(handle, os.fstat(handle).st_size, 0).split(b"\0")
        if not paths and not self._recipe.has_listed_files:
            return None
        # A setup's key has all names anyway, unless the user has listed its files.
        folders = [path[:-1] for path in paths if path.endswith(b"/") and self._recipe.tool is not Tool.SHELL]
        return self._project.own_reads(Reads({*paths, *changed}, folders))

    def _finish(self, env: Mapping[str, str], changed: capture.BuildChanges) -> tuple[Installation, Built]:
        self.phase = lambda: "listing its files"
        if not self.job.is_restricted and not self._own_caches:
            capture.unlink_from_others(self._work, changed)
        variables = {**self._recipe.variables, **self._activation()}
        built = self._built(env, changed)
        try:
            result = self.job.act(capture.describe, self._work, changed, variables)
        except BadTree as error:
            raise BuildFailed(f"left files that cannot be stored ({error})") from None
        moved = replace(self.job, directory=str(self.job.folder.with_name(FOLDER)))
        self.job.folder.rename(moved.folder)
        installation = Installation(self._files.store, moved, changed, result)
        self.phase = installation.phase
        return installation, built

    def _built(self, env: Mapping[str, str], changed: capture.BuildChanges) -> Built:
        work = self._work
        is_uv = self._recipe.tool is Tool.UV
        written = (path for path, status in changed.written.items() if not stat.S_ISDIR(status.st_mode))
        # The tracer watches directories, and misses a file that is mounted on its own.
        mounted = (
            os.fsencode(os.path.relpath(mount.target, work))
            for mount in self.job.launch.mounts
            if Path(mount.target).is_file()
        )
        reads = self._opened([*written, *changed.deleted, *mounted])
        tops = [work / os.fsdecode(top) for top in changed.environments]
        pythons = self._site.pythons.of(self.job)
        python = pythons.add(str(tops[0] / "bin/python"), env, self.job) if is_uv and tops else None
        width = len(os.fsencode(work))
        if self._has_built_from_source(reads, tops):
            return Built(reads, True, python, width, self._target)
        if is_uv and self._own_caches and reads is not None and not self.job.act(installers.has_used_pip, tops):
            return Built(reads, False, python, width, gpu_target.ANY)
        # No cache of the node shows what these installers have built.
        target = self._target if self.job.act(gpu_target.has_source_builds, tops) else gpu_target.ANY
        return Built(reads, True, python, width, target)

    def _has_built_from_source(self, reads: Reads | None, tops: Sequence[Path]) -> bool:
        if self._recipe.tool is Tool.SHELL or self._recipe.runs_code:
            return True
        if reads is not None and any(path.endswith(_BUILD_HOOKS) for path in reads.files):
            return True
        return self._recipe.tool is Tool.UV and self._own_caches and self.job.act(self._caches.has_built_any, tops)

    def _activation(self) -> dict[str, str]:
        before, after = (self.job.folder / name for name in (activation.BEFORE, activation.AFTER))
        with acting(self._user):
            texts = [last_bytes(file, ACTIVATION_BYTES) for file in (before, after)]
        return activation.recorded(texts[0], texts[1], str(self._work)) if texts[1] else {}
