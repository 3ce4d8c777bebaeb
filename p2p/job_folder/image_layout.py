"""Where the paths of a container are in the attempt's folder, for a job with copies of its image's directories.

`job.work` stands for the container's directory `spec.image_start`. Any other directory is at its own path below
`MIRROR`. Both the start and the list of the image's files are stored in the folder, for a node that restarts.
"""

from __future__ import annotations

import os
import posixpath
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import msgpack

from coordination.jobs.values.image_paths import below
from p2p.job_folder.folder_scan import read_manifest
from p2p.job_folder.small_files import read_end

MIRROR, START_FILE, MANIFEST = "image", "image-start", "image.manifest"  # in the attempt's folder
INPUTS = ".p2p-inputs"  # in the working directory: the inputs that are mounted outside it, each at its path
USER_BASE = ".local"  # likewise: where pip installs during a setup, because the image is read-only
MOST_PATH_BYTES = 4_096
DIRECTORY = (-1, -1)  # in place of a directory's `Stamp.last_change`
Manifest = Mapping[bytes, tuple[int, int]]


class ImageSpec(Protocol):
    """The fields of the worker's `ClaimedSpec` that have paths of the container."""

    image_start: str
    cwd: str | None
    output_paths: Sequence[str]
    published: Sequence[str]
    inputs: Mapping[str, Any]
    follow: Mapping[str, str]


class _Launch(Protocol):
    image_files: Manifest | None


class ImageJob(Protocol):
    """The members of the worker's `LocalJob` that this module uses."""

    @property
    def spec(self) -> ImageSpec: ...
    @property
    def folder(self) -> Path: ...
    @property
    def work(self) -> Path: ...
    @property
    def cwd(self) -> Path: ...
    @property
    def launch(self) -> _Launch: ...


def settle(spec: ImageSpec, start: str) -> None:
    """Rewrites the paths of a job whose working directory stands for `start`. May be repeated."""
    spec.image_start = start
    if (spec.cwd or "").startswith("/"):
        spec.cwd = None
    here = program_folder(spec) or start

    def relative(path: str, folder: str) -> str | None:
        return below(path, folder) if start != "/" else None

    spec.output_paths = [relative(path, here) or path for path in spec.output_paths]
    spec.published = [relative(path, here) or path for path in spec.published]

    def place_of(path: str) -> str:
        return (relative(path, start) or INPUTS + path) if path.startswith("/") else path

    spec.inputs = {place_of(path): job_input for path, job_input in spec.inputs.items()}
    spec.follow = {place_of(path): text for path, text in spec.follow.items()}


def program_folder(spec: ImageSpec) -> str | None:
    """The job's `cwd` as its author knows it."""
    return posixpath.normpath(posixpath.join(spec.image_start, spec.cwd or "")) if spec.image_start else spec.cwd


def on_host(job: ImageJob, path: str) -> Path:
    """The place for an absolute path of the container."""
    inside = below(path, job.spec.image_start) if job.spec.image_start not in ("", "/") else None
    return job.work / inside if inside else job.folder / MIRROR / path.lstrip("/")


def output_on_host(job: ImageJob, path: str) -> Path:
    return on_host(job, path) if path.startswith("/") else job.cwd / path


def record(job: ImageJob, manifest: Manifest) -> None:
    """`manifest` has what the image has added to the working directory. Blocks. Raises OSError."""
    job.launch.image_files = manifest
    (job.folder / MANIFEST).write_bytes(msgpack.packb(manifest))
    (job.folder / START_FILE).write_bytes(os.fsencode(job.spec.image_start))


def recall(spec: ImageSpec, folder: str) -> None:
    """Repeats `settle` for an attempt that is adopted. Blocks."""
    if (start := read_end(Path(folder, START_FILE), MOST_PATH_BYTES)).startswith("/"):
        settle(spec, start)


def image_files(job: ImageJob) -> Manifest:
    """The manifest that `record` has written. Blocks."""
    if job.launch.image_files is None:
        found = read_manifest(job.folder / MANIFEST, sys.maxsize)
        job.launch.image_files = found if isinstance(found, dict) else {}
    return job.launch.image_files
