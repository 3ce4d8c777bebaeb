"""Gives a job the result of its environment's build or of its setup, adapts it to the job's path and to this host's
Python, and activates it. Blocks.

The environments in a result are overlays of the node's one copy if the host and the job allow that. Otherwise they are
private copies, which pass from job to job (`p2p.worker.inputs.copies`). Either way, a job's writes reach no
other job. Until a result is stored, its files come from its `installation`.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from p2p.features.environments import activation
from p2p.features.environments.host import Python
from p2p.features.environments.installation import Installation
from p2p.features.environments.result import INTERPRETER, BuildResult, Prepared
from p2p.filestore.storing.store import Store
from p2p.filestore.storing.unpack import Write
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders import overlays
from p2p.worker.inputs.copies import InputCopies
from p2p.worker.inputs.input_paths import make_parents, remove_conflicts
from p2p.worker.workspace import input_notes, mount_rules
from p2p.worker.workspace.input_notes import InputNotes

MOUNTED_BYTES = 1 << 20  # a smaller environment is simply copied
LARGE_BYTES = 100_000  # a relocated file of this size is deleted when its job has finished
_HOME = re.compile(rb"^home = .*", re.MULTILINE)


class EnvironmentPlacer:
    def __init__(self, store: Store, copies: InputCopies, environment: Callable[[LocalJob], Mapping[str, str]]) -> None:
        self._store, self._copies, self._environment = store, copies, environment
        self._can_mount = False  # whether a test mount has worked on this host
        self._lock = threading.Lock()
        self._relocated: list[tuple[LocalJob, list[Path]]] = []

    def place(self, job: LocalJob, prepared: Prepared, stop: threading.Event) -> None:
        """Raises Missing, NoRoom, PathBlocked and Stopped."""
        self.tidy()
        job.act(_write_private_files, self._store.copy_object, prepared.result, job.work, prepared.python, stop)
        if layers := self.lower_layers(job, prepared):
            self._mount(job, prepared, layers, prepared.result.tree.root)
        else:
            self._copy_environments(job, prepared, None if job.user else job.folder.name, stop)
        self._finish(job, prepared)

    def place_unstored(self, job: LocalJob, prepared: Prepared, source: Installation, stop: threading.Event) -> None:
        """As `place`."""
        self.tidy()
        result = prepared.result
        act = partial(job.act, reads=source.job.folder)
        act(_write_private_files, source.copy_file, result, job.work, prepared.python, stop)
        if not job.is_restricted and self._can_overlay(job, result):
            self._mount(job, prepared, [source.lower_layer()], source.name)
        else:
            act(remove_conflicts, result.shared, job.work)
            attempt = None if job.user else job.folder.name
            act(self._copies.place, result.shared, job.work, attempt, stop, job.confined_user, source.copy_file)
        self._finish(job, prepared)

    def _finish(self, job: LocalJob, prepared: Prepared) -> None:
        result = prepared.result
        self._activate(job, prepared)
        tops = tuple(top + b"/" for top in result.manifest.environments)
        if large := [
            relocated.path
            for relocated in result.relocated
            if relocated.size >= LARGE_BYTES and relocated.path.startswith(tops)
        ]:
            with self._lock:
                self._relocated.append((job, [job.work / os.fsdecode(path) for path in large]))

    def copy(self, build: LocalJob, prepared: Prepared) -> None:
        """Like `place`, for a setup that runs in an environment and may change it."""
        build.act(
            _write_private_files,
            self._store.copy_object,
            prepared.result,
            build.work,
            prepared.python,
            threading.Event(),
        )
        self._copy_environments(build, prepared, None, threading.Event())
        self._activate(build, prepared)

    def _copy_environments(self, job: LocalJob, prepared: Prepared, attempt: str | None, stop: threading.Event) -> None:
        for tree in prepared.environments:
            job.act(remove_conflicts, tree, job.work)
        for tree in prepared.environments:
            job.act(self._copies.place, tree, job.work, attempt, stop, job.confined_user)

    def lower_layers(self, job: LocalJob, prepared: Prepared) -> list[Path]:
        """Makes the folders that the job's overlays show: the result's, and that of its bytecode if there is any.
        Returns none if the job cannot have overlays."""
        if not self._can_overlay(job, prepared.result):
            return []
        lower = self._store.shared_folder(prepared.result.tree).resolve()
        return [lower] if prepared.bytecode is None else [lower, self._store.shared_folder(prepared.bytecode).resolve()]

    def _can_overlay(self, job: LocalJob, result: BuildResult) -> bool:
        mode = mount_rules.mode_of(job)
        tops = [os.fsdecode(top) for top in result.manifest.environments]
        is_wanted = mode == "overlay" or (mode == "auto" and result.shared.size >= MOUNTED_BYTES)
        if not tops or not is_wanted or _overlaps(job, tops) or mount_rules.obstacle_in_job(job, mode):
            return False
        self._can_mount = self._can_mount or overlays.can_mount(self._store.folders.resolve(), job.folder.parent)
        return self._can_mount

    def _mount(self, job: LocalJob, prepared: Prepared, layers: list[Path], root: str) -> None:
        """Adds the environments to `job.launch.mounts`, and notes that the job uses `root`."""
        mounted = {}
        for top in map(os.fsdecode, prepared.result.manifest.environments):
            (target := make_parents(job.work, top)).mkdir(exist_ok=True)
            mount = overlays.OverlayMount(
                str(layers[0] / top), str(target), str(mount_rules.next_scratch(job)), is_volatile=True
            )
            mounted[top] = root
            if prepared.bytecode is not None and (layers[1] / top).is_dir():
                mount, mounted[f"{top}/**/*.pyc"] = mount._replace(beneath=str(layers[1] / top)), prepared.bytecode.root
            job.launch.mounts.append(mount)
        input_notes.write(job.folder, InputNotes([], mounted))

    def _activate(self, job: LocalJob, prepared: Prepared) -> None:
        env, given = self._environment(job), job.spec.env
        job.launch.variables = activation.for_job(prepared.result.manifest.variables, str(job.work), env, given)
        job.launch.command = prepared.command
        # uv warns when it cannot link from its cache into an overlay.
        if job.launch.mounts and "UV_LINK_MODE" not in env:
            job.launch.variables["UV_LINK_MODE"] = "copy"

    def tidy(self) -> None:
        """Deletes the binaries that were adapted for jobs which have finished. A conda environment has tens of MB."""
        with self._lock:
            finished = [relocated for relocated in self._relocated if relocated[0].ended]
            self._relocated = [
                relocated for relocated in self._relocated if not any(relocated is other for other in finished)
            ]
        for job, files in finished:
            job.act(_unlink, files)


def _unlink(files: list[Path]) -> None:
    for file in files:
        with suppress(OSError):
            if Path(os.path.realpath(file.parent)) == file.parent:  # the job may have left a link on the way
                file.unlink()


def _overlaps(job: LocalJob, tops: list[str]) -> bool:
    """Whether the node has to read or write in one of these directories, which it cannot through an overlay."""
    start = job.spec.cwd or "."
    outputs = (os.path.normpath(f"{start}/{path}") for path in (*job.spec.output_paths, *job.spec.follows))
    paths = [*job.spec.inputs, *outputs]
    return any(f"{top}/".startswith(f"{path}/") or path.startswith(f"{top}/") for top in tops for path in paths)


def _write_private_files(
    write: Write, result: BuildResult, work: Path, python: Python | None, stop: threading.Event
) -> None:
    """Writes everything but `result.shared`. `python` replaces the interpreter of the virtual environments.

    All files get one time that is later than that of the sources, so that make considers them up to date."""
    manifest, now = result.manifest, time.time()
    for path in manifest.deleted:
        delete(_place(work, path))
    remove_conflicts(result.private, work)
    relocated = set(manifest.relocated)
    for entry in (*result.private.entries, *result.relocated):
        if stop.is_set():
            return
        target = _place(work, entry.path)
        if entry.is_file:
            delete(target)
            write(entry, target)
            if entry.path in relocated:
                _relocate(target, entry, manifest.built_in, os.fsencode(work), python)
            os.utime(target, (now, now))
        elif entry.is_link:
            target.symlink_to(os.fsdecode(entry.content))
        else:
            target.mkdir(entry.mode & 0o777, exist_ok=True)
    for path, to in manifest.links.items():
        delete(link := _place(work, path))
        link.symlink_to(python.path if python is not None and INTERPRETER.fullmatch(path) else os.fsdecode(to))


def _place(work: Path, path: bytes) -> Path:
    return make_parents(work, os.fsdecode(path))


def _relocate(file: Path, entry: Entry, old: bytes, new: bytes, python: Python | None) -> None:
    """In a binary file the new path is padded with slashes, so that no offset changes."""
    content = file.read_bytes()
    if b"\0" in content:
        parent, _, name = new.rpartition(b"/")
        new = parent + name.rjust(len(old) - len(parent), b"/")
        assert len(new) == len(old), "a result is accepted only if its path is long enough"
    content = content.replace(old, new)
    if python is not None and file.name == "pyvenv.cfg":
        home = b"home = " + os.fsencode(Path(python.path).parent)
        content = _HOME.sub(lambda _: home, content)
    file.chmod(0o600)
    file.write_bytes(content)
    file.chmod(entry.mode & 0o777)
