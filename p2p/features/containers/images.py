"""Watches for a container engine, and gives the attempts of this node their images."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import platform
from collections.abc import Callable
from pathlib import Path

from coordination.job_warnings import OLD_IMAGE, OTHER_ARCHITECTURE, JobWarning
from coordination.jobs import features
from coordination.jobs.values import images
from coordination.jobs.values.image_paths import follows_docker
from p2p.features.containers import confined, engines, host_mounts, node_python, pulls
from p2p.features.containers.launch import Image, Runtime
from p2p.features.containers.pinning import Pinning
from p2p.features.containers.pulls import ImagePuller, Pulled, PullFailed
from p2p.runner.containers import record
from p2p.system.job_user import JobUser
from p2p.system.tasks import in_thread
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.records import Preparation
from p2p.worker.hooks import AttemptHook
from p2p.worker.machine import job_environment

log = logging.getLogger(__name__)

PROBE_SECONDS = 60.0  # between two searches for an engine, until one works
COMMANDS = "image-bin"
_ARCHITECTURES = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    "ppc64le": "ppc64le",
}  # the kernel's names, and those of images


class Images(AttemptHook):
    """Use on the event loop. `storage` is the folder that has the commands of jobs. `on_found` is called once an
    engine works."""

    def __init__(
        self,
        choice: str,
        storage: Path,
        runner_folder: Path,
        user: JobUser | None,
        on_found: Callable[[], None],
        pinning: Pinning,
    ) -> None:
        self._choice, self._user, self._on_found, self._pinning = choice, user, on_found, pinning
        self._storage, self._records = storage, runner_folder / record.FOLDER
        self.runtime: Runtime | None = None
        self._problems: list[str] = []

    def node_features(self) -> frozenset[str]:
        if self.runtime is None:
            return frozenset()
        return frozenset([features.ENGINE, features.PINS, *[features.ENGINE_GPUS] * bool(self.runtime.engine.gpus)])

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
                # One for each release, because a running container has mounted only the release that started it.
                folder = self._storage / f"{COMMANDS}-{hashlib.sha256(ascii(python).encode()).hexdigest()[:8]}"
                node_python.write_commands(python, folder)
                confined.write_loader(python, folder)
                job_environment.write_script(folder / f"docker-credential-{pulls.HELPER}", pulls.HELPER_SCRIPT)
                (folder / pulls.NO_LOGINS).write_text('{"auths": {}}', encoding="ascii")
                self._records.mkdir(mode=0o700, parents=True, exist_ok=True)
                runtime = Runtime(engine, python, folder, self._records)
                log.info("jobs with an image run in %s, %s GPUs", engine.name, "with" if engine.gpus else "without")
        except OSError as error:
            problems.append(str(error))
        if runtime is None and problems != self._problems:
            log.info("this node runs no jobs with an image: %s", "; ".join(problems))
        self._problems = problems
        return runtime

    async def prefetch(self, job: LocalJob) -> None:
        if job.spec.image is None:
            return
        if not set(images.LOGIN).isdisjoint(job.spec.secrets):
            raise PullFailed("its image needs secrets, which only a claimed job gets")
        client = self._client(job, job.spec.image)
        await self._give(job, await self._pinning.likely_image(job, client), client.runtime)

    async def prepare(self, job: LocalJob) -> Preparation | None:
        if job.spec.image is None:
            return None
        client = self._client(job, job.spec.image)
        pulled = await self._pinning.image(job, client)
        await self._give(job, pulled, client.runtime)
        return Preparation(warnings_about(pulled))

    def _client(self, job: LocalJob, reference: str) -> ImagePuller:
        if self.runtime is None:
            raise PullFailed(f"its image {reference} cannot be pulled: this node has no container engine")
        given = {**job.spec.env, **(job.secrets.values if job.secrets else {})}
        return ImagePuller(self.runtime, reference, images.login_of(given), job.confined_user or None)

    async def _give(self, job: LocalJob, pulled: Pulled, runtime: Runtime) -> None:
        cwd = None if follows_docker(job.spec.image_mode) else job.chosen_cwd()
        paths = [cwd or job.directory, *job.spec.links.values()]
        outside = [path for path in paths if not Path(path).is_relative_to(job.directory)]
        of_host = await asyncio.to_thread(host_mounts.for_job, job, outside)
        job.launch.container = Image(pulled.id, pulled.source, runtime, of_host)


def warnings_about(pulled: Pulled) -> list[JobWarning]:
    """An image of another architecture is not rejected, because the node may emulate it, or its label may be wrong."""
    ours, theirs, warnings = _ARCHITECTURES.get(platform.machine()), pulled.architecture, []
    if ours and theirs not in ("", ours):
        warnings.append(OTHER_ARCHITECTURE(f"{theirs}, but the node is {ours}", architecture=theirs))
    return [*warnings, OLD_IMAGE(pulled.problem)] if pulled.problem else warnings
