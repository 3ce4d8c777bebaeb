"""Watches for a container engine, and pulls the images of this node's jobs.

A tag may have moved, so the registry is asked once for each job, or for each array. If that fails, a copy that the node
already has is used, with a warning. Credentials reach the engine through its environment, never through a file.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from coordination.job_warnings import OLD_IMAGE
from coordination.jobs import features
from coordination.jobs.values import images
from p2p.features.containers import engines, launch, node_python
from p2p.features.containers.engines import APPTAINER, DOCKER, Container
from p2p.features.containers.launch import Image, Runtime
from p2p.filestore.shared_work import SharedWork
from p2p.runner.containers import record
from p2p.system.job_user import JobUser
from p2p.system.tasks import in_thread
from p2p.worker import job_environment, side_process
from p2p.worker.hooks import AttemptHook, CannotStart
from p2p.worker.local_job import LocalJob
from p2p.worker.reports.small_files import read_end

log = logging.getLogger(__name__)

PROBE_SECONDS = 60.0  # between two searches for an engine, until one works
PULL_SECONDS = 6 * 3_600.0
PROGRESS_SECONDS = 1.0
MOST_REMEMBERED = 256  # pulls
ERROR_LINES, TAIL_BYTES = 3, 2_000
COMMANDS = "image-bin"
IMAGE_MISSING = "image_missing"  # the cause of a failed attempt
HELPER = "p2p"  # the name of the credential helper
_HELPER_SCRIPT = 'cat > /dev/null; [ "$1" = get ] && printf %s "$P2P_REGISTRY_LOGIN"'


class PullFailed(CannotStart):
    def __init__(self, message: str) -> None:
        super().__init__(message, IMAGE_MISSING)


class _Pulled(NamedTuple):
    id: str
    source: str
    warning: str = ""


class Images(AttemptHook):
    """Use on the event loop. `storage` is the folder that has the commands of jobs. `on_found` is called once an
    engine works."""

    def __init__(
        self, choice: str, storage: Path, runner_folder: Path, user: JobUser | None, on_found: Callable[[], None]
    ) -> None:
        self._choice, self._user, self._on_found = choice, user, on_found
        self._folder, self._records = storage / COMMANDS, runner_folder / record.FOLDER
        self.runtime: Runtime | None = None
        self._pulls = SharedWork[_Pulled]()
        self._remembered: dict[str, _Pulled] = {}
        self._progress: dict[str, str] = {}  # the engine's last line, by image
        self._problems: list[str] = []

    def node_features(self) -> frozenset[str]:
        if self.runtime is None:
            return frozenset()
        return frozenset([features.ENGINE, *[features.ENGINE_GPUS] * bool(self.runtime.engine.gpus)])

    async def run(self) -> None:
        """Returns once an engine works. Its daemon may start later than the node."""
        while self.runtime is None and self._choice != "none":
            self.runtime = await in_thread(self._probe)
            if self.runtime is None:
                await asyncio.sleep(PROBE_SECONDS)
            else:
                self._on_found()

    def _probe(self) -> Runtime | None:
        engine, problems = engines.find(self._choice, self._user)
        runtime = None
        try:
            if engine is not None:
                python = node_python.describe()
                node_python.write_commands(python, self._folder)
                job_environment.write_script(self._folder / f"docker-credential-{HELPER}", _HELPER_SCRIPT)
                self._records.mkdir(mode=0o700, parents=True, exist_ok=True)
                runtime = Runtime(engine, python, self._folder, self._records)
                log.info("jobs with an image run in %s, %s GPUs", engine.name, "with" if engine.gpus else "without")
        except OSError as error:
            problems.append(str(error))
        if runtime is None and problems != self._problems:
            log.info("this node runs no jobs with an image: %s", "; ".join(problems))
        self._problems = problems
        return runtime

    async def prefetch(self, job: LocalJob) -> None:
        if job.spec.image is not None and not {images.USERNAME, images.PASSWORD}.isdisjoint(job.spec.secrets):
            raise PullFailed("its image needs secrets, which only a claimed job gets")
        await self.prepare(job)

    async def prepare(self, job: LocalJob) -> None:
        reference, runtime = job.spec.image, self.runtime
        if reference is None:
            return
        if runtime is None:
            raise PullFailed(f"its image {reference} cannot be pulled: this node has no container engine")
        login = _login(job)
        owner = job.spec.array["id"] if job.spec.array else f"{job.id}/{job.attempt}"
        key = f"{reference} {owner}"
        pulled = self._remembered.get(key) if job.attempt == 1 else None  # it may have been deleted from the engine
        if pulled is None:
            shown = asyncio.create_task(self._show_progress(job, reference), name=f"pull-of-{job.id}")
            try:
                work = partial(self._pull, runtime, reference, login)
                pulled = await self._pulls.result(f"{reference} {hash(login)}", work)
            finally:
                shown.cancel()
                job.preparing = ""
            self._remembered = dict([*self._remembered.items(), (key, pulled)][-MOST_REMEMBERED:])
        paths = [job.chosen_cwd() or job.directory, *job.spec.links.values()]
        outside = [path for path in paths if not Path(path).is_relative_to(job.directory)]
        shared = await asyncio.to_thread(launch.shared_paths, outside, job.user)
        job.launch.container = Image(pulled.id, pulled.source, runtime, shared)
        job.outcome.image_warning = pulled.warning

    async def _show_progress(self, job: LocalJob, reference: str) -> None:
        while True:
            line = self._progress.get(reference)
            job.preparing = f"pulling its image {reference}" + (f" ({line})" if line else "")
            await asyncio.sleep(PROGRESS_SECONDS)

    async def _pull(self, runtime: Runtime, reference: str, login: tuple[str, str] | None) -> _Pulled:
        with tempfile.TemporaryDirectory(dir=self._records, prefix="pull-") as scratch:
            client = _Client(runtime, Path(scratch), reference, login)
            watching = asyncio.create_task(self._read_progress(reference, client.output), name="pull-progress")
            try:
                return await client.pull()
            finally:
                watching.cancel()
                self._progress.pop(reference, None)

    async def _read_progress(self, reference: str, output: Path) -> None:
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            self._progress[reference] = "".join((await asyncio.to_thread(_last_lines, output))[-1:])[:120]


class _Client:
    """One pull with the engine's client."""

    def __init__(self, runtime: Runtime, scratch: Path, reference: str, login: tuple[str, str] | None) -> None:
        self._runtime, self._engine, self._reference, self._login = runtime, runtime.engine, reference, login
        self._scratch, self.output = scratch, scratch / "output"

    async def pull(self) -> _Pulled:
        if self._engine.name == APPTAINER:
            return await self._convert()
        local = await self._local_id(self._reference)
        if local and (images.is_pinned(self._reference) or images.is_local(self._reference)):
            return _Pulled(local, local)
        full = images.qualified(self._reference)
        try:
            await self._run([self._engine.program, "pull", full], await asyncio.to_thread(self._credentials))
        except PullFailed as error:
            if not local:
                raise
            return _Pulled(local, local, f"{OLD_IMAGE}{error}")
        if not (pulled := await self._local_id(full)):
            raise self._failure("it was deleted after the pull")
        return _Pulled(pulled, pulled)

    async def _local_id(self, reference: str) -> str:
        try:
            lines = await self._run([self._engine.program, "image", "inspect", "--format=id={{.Id}}", reference], {})
        except PullFailed:
            return ""
        return next((line.removeprefix("id=") for line in lines if line.startswith("id=")), "")

    async def _convert(self) -> _Pulled:
        """Apptainer converts an image when it first runs it, and names the file in its cache after the digest."""
        source, python = f"docker://{self._reference}", self._runtime.python.interpreter
        names = ("APPTAINER_DOCKER_USERNAME", "APPTAINER_DOCKER_PASSWORD")
        show = [*python, "-I", "-S", "-c", "import os; print('file=' + os.environ['APPTAINER_CONTAINER'])"]
        command = self._engine.run_command(Container("", "", source, self._runtime.mounts(), None), show)
        command.remove("--silent")
        lines = await self._run(command, dict(zip(names, self._login or (), strict=False)))
        file = next((line.removeprefix("file=") for line in lines if line.startswith("file=")), "")
        return _Pulled(Path(file).name, file)

    def _credentials(self) -> dict[str, str]:
        """The variables that make Docker and Podman ask the credential helper. Blocks."""
        if self._login is None:
            return {}
        registry, config = images.registry_of(self._reference), self._scratch / "config.json"
        if self._engine.name == DOCKER and registry == images.DEFAULT_REGISTRY:
            registry = "https://index.docker.io/v1/"
        config.write_text(json.dumps({"credHelpers": {registry: HELPER}}))
        return {
            "DOCKER_CONFIG": str(self._scratch),
            "REGISTRY_AUTH_FILE": str(config),
            "PATH": f"{self._engine.env.get('PATH', os.defpath)}{os.pathsep}{self._runtime.commands}",
            "P2P_REGISTRY_LOGIN": json.dumps({"Username": self._login[0], "Secret": self._login[1]}),
        }

    async def _run(self, command: Sequence[str], more: Mapping[str, str]) -> list[str]:
        """Returns the last lines of the output. Raises PullFailed."""
        env, secrets = {**self._engine.env, **more}, self._login[1:] if self._login and more else ()
        await asyncio.to_thread(self.output.write_bytes, b"")
        try:
            code = await side_process.run(
                command, env=env, cwd=Path("/"), log=self.output, seconds=PULL_SECONDS, secrets=secrets
            )
        except TimeoutError:
            raise self._failure(f"it took more than {PULL_SECONDS / 3_600:g} hours") from None
        lines = await asyncio.to_thread(_last_lines, self.output)
        if code:
            raise self._failure(" ".join(lines[-ERROR_LINES:]) or f"exit code {code}")
        return lines

    def _failure(self, cause: str) -> PullFailed:
        denied = any(word in cause.lower() for word in ("unauthorized", "denied", "authenticat", "credentials"))
        hint = f"; for a private image, give the secrets {images.USERNAME} and {images.PASSWORD}"
        return PullFailed(
            f"{self._engine.name} cannot pull the image {self._reference}: {cause}{hint * (denied and not self._login)}"
        )


def _login(job: LocalJob) -> tuple[str, str] | None:
    given = {**job.spec.env, **(job.secrets.values if job.secrets else {})}
    return (given[images.USERNAME], given[images.PASSWORD]) if images.PASSWORD in given else None


def _last_lines(file: Path) -> list[str]:
    return [line.strip() for line in read_end(file, TAIL_BYTES).splitlines() if line.strip()]
