"""Gives a job private copies of the directories that it writes to in its image, and mounts them at their own paths.

The working directory stands for the image's WORKDIR, or for a `cwd` in the image, and gets the image's files wherever
the job has none of its own. Absolute outputs get copies of their parents. So do the home and the volumes of the image,
if the job's user could not write to them. `p2p.job_folder.image_layout` has the places of the copies.

``/`` cannot be mounted. If the working directory stands for it, the job starts at the node's path of that directory.
"""

from __future__ import annotations

import os
from pathlib import Path

from coordination.jobs.values.image_paths import DOCKER, below, follows_docker
from p2p.features.containers import config as configs
from p2p.features.containers import host_mounts, job_copies
from p2p.features.containers.applied import AppliedImage, is_ours
from p2p.features.containers.config import ImageConfig
from p2p.features.containers.engines import APPTAINER, ContainerMount
from p2p.features.containers.exports import Exports
from p2p.features.containers.in_image import packages
from p2p.features.containers.in_image.export import ExportRequest
from p2p.features.containers.job_copies import Unfit
from p2p.features.containers.launch import Image, image_of
from p2p.features.containers.pulls import IMAGE_MISSING
from p2p.job_folder import image_layout
from p2p.system.job_user import JobUser
from p2p.system.tasks import in_thread
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import AttemptHook, CannotStart

MOST_CONFIGS = 256


class ImageDirectories(AttemptHook):
    """Follows `images.Images`. Use on the event loop."""

    def __init__(self, storage: Path, user: JobUser | None) -> None:
        self._exports = {confined: Exports(storage, user, for_confined=confined) for confined in (False, True)}
        self._ids = (os.getuid(), os.getgid()) if user is None else (user.uid, user.gid)
        self._configs: dict[str, ImageConfig] = {}  # by the image's id

    async def prepare(self, job: LocalJob) -> None:
        """Decides where the job starts, and copies the home, which a setup needs too."""
        if (image := image_of(job)) is None:
            return
        applied = AppliedImage(job.spec.image_mode, await self._config(job, image), job.directory)
        image = image._replace(applied=applied)
        try:
            if follows_docker(applied.mode):
                image = image._replace(of_host=await in_thread(host_mounts.for_job, job, [*job.spec.links.values()]))
                applied = await self._prepare_as_docker(job, image, applied)
            else:
                job.image_remarks.hint = configs.plain_hint(
                    applied.config, job.spec.cwd, self._ids[0], job.spec.spelling
                )
                await self._prepare_plain(job, image)
        finally:
            job.doing = ""
        job.launch.container = image._replace(applied=applied)

    async def _config(self, job: LocalJob, image: Image) -> ImageConfig:
        if (config := self._configs.get(image.id)) is None:
            try:
                config = await in_thread(configs.read, image.runtime.engine, image.source)
            except configs.UnreadableImageConfig as error:
                if not follows_docker(job.spec.image_mode):
                    return ImageConfig()  # it is needed only for hints
                raise CannotStart(f"the configuration of its image cannot be read: {error}", IMAGE_MISSING) from None
            self._configs = dict([*self._configs.items(), (image.id, config)][-MOST_CONFIGS:])
        return config

    async def _prepare_plain(self, job: LocalJob, image: Image) -> None:
        """The outputs of a job whose `cwd` is only in the image would be deleted with the container."""
        cwd, has_files = job.spec.cwd or "", job.spec.output_paths or job.spec.follows
        if has_files and cwd.startswith("/") and not Path(cwd).is_relative_to(job.directory):
            start = configs.normal(cwd)
            if not await in_thread(host_mounts.shared_paths, [cwd], job.user):
                job.doing = f"copying {start} from its image"
                if (await self._exports[job.spec.confined].get(image, ExportRequest(start))).path:
                    job_copies.settle(job, start, image.shared)

    async def _prepare_as_docker(self, job: LocalJob, image: Image, applied: AppliedImage) -> AppliedImage:
        spec, config, is_apptainer = job.spec, applied.config, image.runtime.engine.name == APPTAINER
        if not (spec.command or config.cmd or applied.entrypoint):
            raise Unfit("it has no command, and its image has no CMD to run; give a command after --")
        cwd = spec.cwd or ""
        start = spec.image_start or (configs.normal(cwd) if cwd.startswith("/") else config.workdir)
        job_copies.settle(job, start, image.shared)
        uses_entrypoint = applied.mode == DOCKER
        job.image_remarks.hint = configs.docker_hint(
            config,
            uses_entrypoint=uses_entrypoint,
            uid=self._ids[0],
            is_read_only=is_apptainer,
            is_moved=start == "/" and not spec.working_dir,
            spelling=spec.spelling,
        )
        if uses_entrypoint and spec.command and config.ignores_arguments and not is_ours(spec.command):
            job.image_remarks.note = configs.ignored_command(config, spec.spelling)
        await in_thread(job_copies.clear, job)
        job.doing = "copying the home of its image's user"
        return await self._with_home(job, image, applied)

    async def _with_home(self, job: LocalJob, image: Image, applied: AppliedImage) -> AppliedImage:
        given = applied.config.env.get("HOME", "")
        if (writer := self._writer(image)) == (0, 0) and (given or applied.config.user == "0"):
            return applied  # the engine sets HOME
        path = configs.normal(given) if given else f"~{applied.config.user}"
        home = await self._exports[job.spec.confined].get(image, ExportRequest(path, writer)) if path != "/" else None
        if home is None or not home.path or any(below(home.path, shared) for shared in image.shared):
            return applied
        is_in_work = image_layout.on_host(job, home.path).is_relative_to(job.work)
        if home.files is None or (is_in_work and not job.spec.setup):
            return applied._replace(home=home.path)
        mount = ContainerMount(f"{job.directory}/{image_layout.MIRROR}{home.path}", home.path)
        await in_thread(job_copies.copy_home, job, home.files, Path(mount.source))
        return applied._replace(home=home.path, setup_mounts=[mount], mounts=[mount] * (not is_in_work))

    def _writer(self, image: Image) -> tuple[int, int] | None:
        """Apptainer's images are read-only for everyone."""
        return None if image.runtime.engine.name == APPTAINER else self._ids

    async def add_files(self, job: LocalJob) -> None:
        if (image := image_of(job)) is None:
            return
        applied = image.applied
        if job.spec.image_start:
            try:
                sources = await self._sources(job, image)
                mounts = await in_thread(job_copies.make, job, sources, applied, image.shared)
            finally:
                job.doing = ""
            applied = applied._replace(mounts=mounts)
        if job.spec.setup:
            applied = applied._replace(packages=await in_thread(_installed, job))
        job.launch.container = image._replace(applied=applied)

    async def _sources(self, job: LocalJob, image: Image) -> dict[str, Path | None]:
        """The directories to copy, with their files in the cache. None stands for one that the image lacks."""
        requests = {path: ExportRequest(path) for path in (job.spec.image_start, *job_copies.output_folders(job))}
        writer = self._writer(image)
        for path in image.applied.config.volumes if follows_docker(job.spec.image_mode) and writer != (0, 0) else ():
            if not any(below(path, other) for other in (*requests, *image.shared) if other != "/"):
                requests[path] = ExportRequest(path, writer)
        sources = {}
        for path, request in requests.items():
            job.doing = f"copying {path} from its image"
            files = (await self._exports[job.spec.confined].get(image, request)).files
            if files is not None or request.writer is None:
                sources[path] = files
        return sources


def _installed(job: LocalJob) -> str:
    return job.act(packages.installed, job.work / image_layout.USER_BASE)
