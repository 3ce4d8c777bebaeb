"""Fills a job's folder with the directories of its image, and lists their mounts. All but the first two block."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from coordination.jobs.values import image_paths
from coordination.jobs.values.image_paths import below
from coordination.jobs.values.output_paths import outermost
from coordination.queue.commands import SETUP_FAILED
from coordination.wording import size_of
from p2p.features.containers.applied import AppliedImage
from p2p.features.containers.engines import ContainerMount
from p2p.job_folder import image_layout
from p2p.job_folder.folder_scan import ENVIRONMENT_MARKS, Stamp
from p2p.runner.containers.unkept import SYSTEM
from p2p.system.job_user import acting
from p2p.system.syscalls import copy_range
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.durable import delete
from p2p.transfer.holes import LEAST_BYTES, copy_data, may_have_holes
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import CannotStart

LARGE_BYTES = 1 << 30  # copying this much for a job causes a warning
PACKAGES_AND_CACHES = (b"site-packages", b".cache")


class Unfit(CannotStart):
    """The job and its image do not go together. As after a failed setup, the node is not at fault."""

    def __init__(self, message: str) -> None:
        super().__init__(message, SETUP_FAILED)


def settle(job: LocalJob, start: str, shared: Sequence[str]) -> None:
    """Lets the job's working directory stand for `start`. Raises Unfit."""
    for path in job.spec.inputs:
        if path.startswith("/") and below(start, path):
            raise Unfit(f"its input at {path!r} would hide its working directory {start!r}; use another path")
    image_layout.settle(job.spec, start)
    for path in job.spec.output_paths:
        if path.startswith("/") and below(image_layout.program_folder(job.spec) or start, path):
            raise Unfit(f"its output {path!r} contains its working directory {start!r}; declare a path inside that")
    try:
        image_paths.check(start)
        folders = [start, *output_folders(job)]
    except ValueError as error:
        raise Unfit(str(error)) from None
    for path in folders:
        if link := next((shared_path for shared_path in shared if below(path, shared_path)), None):
            raise Unfit(f"it needs {path!r} of its image, but one of its links mounts the node's {link!r} there")


def output_folders(job: LocalJob) -> list[str]:
    """The directories that are mounted for outputs outside the working directory. Raises ValueError."""
    paths = (path for path in job.spec.output_paths if path.startswith("/"))
    return outermost(
        image_paths.folder_for(path) for path in paths if not image_layout.on_host(job, path).is_relative_to(job.work)
    )


def clear(job: LocalJob) -> None:
    """Deletes the copies of a start that was interrupted."""
    job.make_folder()
    with acting(job.user):
        delete(job.work)
        delete(job.folder / image_layout.MIRROR)


def copy_home(job: LocalJob, source: Path, target: Path) -> None:
    job.act(_Seeder(job).seed, source, target, PACKAGES_AND_CACHES, reads=source)


def make(
    job: LocalJob, sources: Mapping[str, Path | None], applied: AppliedImage, shared: Sequence[str]
) -> list[ContainerMount]:
    """`sources` are the cached directories, by their path in the image. Raises Unfit and OSError."""
    job.make_folder()
    return job.act(_make, job, sources, applied, shared)


def _make(
    job: LocalJob, sources: Mapping[str, Path | None], applied: AppliedImage, shared: Sequence[str]
) -> list[ContainerMount]:
    start, seeder, manifest = job.spec.image_start, _Seeder(job), dict[bytes, tuple[int, int]]()
    mounts = {mount.target: mount.source for mount in applied.mounts}
    job.work.mkdir(exist_ok=True)
    inputs = {
        path.removeprefix(image_layout.INPUTS): str(job.work / path)
        for path in job.spec.inputs
        if below(path, image_layout.INPUTS)
    }
    if start == "/":
        manifest |= _link_tops(job, [*inputs, *sources])
    for path, source in sources.items():
        target = job.work if path == start else _inside(job, image_layout.on_host(job, path), path)
        target.mkdir(parents=True, exist_ok=True)
        added = job.act(seeder.seed, source, target, reads=source) if source is not None else {}
        manifest |= added if path == start else {}
        mounts |= {path: str(target)} if path != "/" else job.act(_tops, job, source, shared, reads=source)
    mounts |= inputs
    mounts |= _volumes(job, mounts, applied.config.volumes)
    for path in job.spec.output_paths:
        _inside(job, image_layout.output_on_host(job, path), path)
    points = [*map(Path, mounts.values()), *(image_layout.on_host(job, path) for path in (job.directory, *shared))]
    image_layout.record(job, _as_directories(points, job.work) | manifest)
    if seeder.copied_bytes >= LARGE_BYTES:
        copied = f"{size_of(seeder.copied_bytes)} were copied from {', '.join(sources)} for this job"
        note = f"{copied} (to avoid that, move large files in the image out of there)"
        job.image_remarks.note = ". ".join(filter(None, [job.image_remarks.note, note]))
    return [ContainerMount(source, target) for target, source in mounts.items()]


def _as_directories(points: Sequence[Path], work: Path) -> dict[bytes, tuple[int, int]]:
    """The manifest for mount points and their parents, which are not results of the job."""
    inside = (ancestor for point in points for ancestor in (point, *point.parents) if work in ancestor.parents)
    return {os.fsencode(folder.relative_to(work)): image_layout.DIRECTORY for folder in inside}


def _inside(job: LocalJob, place: Path, path: str) -> Path:
    """The node would follow a link of the image to its own directory of that name."""
    real = Path(os.path.realpath(place))
    if not real.is_relative_to(os.path.realpath(job.folder)):
        advice = f"declare {str(real)!r} as the output, with {job.spec.spelling.option('--image-mode', 'docker')}"
        raise Unfit(f"{path!r} cannot be kept, because it leads to {str(real)!r} through a link; {advice}")
    return place


def _link_tops(job: LocalJob, paths: Sequence[str]) -> dict[bytes, tuple[int, int]]:
    """Makes relative paths lead to these mounts too, from a working directory that stands for /."""
    links = [job.work / name for name in {path.split("/")[1] for path in paths} - {"", *SYSTEM}]
    links = [link for link in links if not os.path.lexists(link)]
    for link in links:
        link.symlink_to(f"/{link.name}")
    return {os.fsencode(link.name): Stamp.of(link.lstat()).last_change for link in links}


def _tops(job: LocalJob, source: Path | None, shared: Sequence[str]) -> dict[str, str]:
    """Likewise, the mounts that make absolute paths lead to the image's directories and the inputs in it."""
    names = {path.name for path in source.iterdir() if (job.work / path.name).is_dir()} if source else set()
    names |= {path.partition("/")[0] for path in job.spec.inputs} - {image_layout.INPUTS, *SYSTEM}
    tops = (name for name in names if not (job.work / name).is_symlink() and f"/{name}" not in shared)
    return {f"/{name}": str(job.work / name) for name in tops}


def _volumes(job: LocalJob, mounts: Mapping[str, str], volumes: Sequence[str]) -> dict[str, str]:
    """The engine would hide a part of a mount behind a volume, which it deletes with the container."""
    found = {}
    for volume in volumes:
        if volume not in mounts and (outer := [target for target in mounts if below(volume, target)]):
            top = max(outer, key=len)
            source = _inside(job, Path(mounts[top], posixpath.relpath(volume, top)), volume)
            source.mkdir(parents=True, exist_ok=True)
            found[volume] = str(source)
    return found


class _Seeder:
    """Copies a directory of an image from the node's cache into a job's folder.

    What the job has already stays, and directories are merged. Environments are large and not edited in place, so
    they get hard links, unless the job must not be able to change the cache.
    """

    def __init__(self, job: LocalJob) -> None:
        self._keeps_owners = not job.is_restricted and os.geteuid() == 0  # root's job may change to a user of the image
        self._links = not job.spec.confined
        self.copied_bytes = 0

    def seed(self, source: Path, target: Path, linked: Collection[bytes] = ()) -> dict[bytes, tuple[int, int]]:
        """Returns the manifest of what was added, without environments. Directories with a name in `linked` count as
        environments. Raises OSError."""
        added: dict[bytes, tuple[int, int]] = {}
        top, into = os.fsencode(source) + b"/", os.fsencode(target) + b"/"
        target.mkdir(parents=True, exist_ok=True)
        self._copy_status(source.stat(), into)
        waiting = [(b"", False)]
        while waiting:
            folder, links = waiting.pop()
            with os.scandir(top + folder) as listed:
                entries = list(listed)
            links = links or (bool(folder) and any(entry.name in ENVIRONMENT_MARKS for entry in entries))
            for entry in entries:
                path, is_folder = folder + entry.name, entry.is_dir(follow_symlinks=False)
                is_new = not os.path.lexists(into + path)
                if is_new:
                    self._add(entry, into + path, links=links)
                if is_new and not links:
                    added[path] = image_layout.DIRECTORY if is_folder else Stamp.of(os.lstat(into + path)).last_change
                if is_folder and stat.S_ISDIR(os.lstat(into + path).st_mode):
                    waiting.append((path + b"/", links or entry.name in linked))
        return added

    def _add(self, entry: os.DirEntry[bytes], target: bytes, *, links: bool) -> None:
        status = entry.stat(follow_symlinks=False)
        if entry.is_symlink():
            os.symlink(os.readlink(entry.path), target)  # noqa: PTH115, PTH211 - bytes
            return
        if entry.is_dir():
            os.mkdir(target)  # noqa: PTH102 - bytes
        elif links and self._links and _link(entry.path, target):
            return
        else:
            _copy(entry.path, target)
            self.copied_bytes += status.st_size
        self._copy_status(status, target)

    def _copy_status(self, status: os.stat_result, target: bytes) -> None:
        if self._keeps_owners:
            os.chown(target, status.st_uid, status.st_gid)
        os.chmod(target, stat.S_IMODE(status.st_mode))  # noqa: PTH101 - bytes
        os.utime(target, ns=(status.st_mtime_ns, status.st_mtime_ns))  # bytecode is valid for this time


def _link(source: bytes, target: bytes) -> bool:
    try:
        os.link(source, target)
    except OSError:  # another file system, or too many links
        return False
    return True


def _copy(source: bytes, target: bytes) -> None:
    with open(source, "rb") as old, open(target, "xb") as new:  # noqa: PTH123 - bytes
        if (status := os.fstat(old.fileno())).st_size >= LEAST_BYTES and may_have_holes(status):
            copy_data(old.fileno(), new.fileno(), 0, status.st_size)
            return
        offset = 0
        while length := copy_range(old.fileno(), new.fileno(), offset, CHUNK_BYTES):
            offset += length
