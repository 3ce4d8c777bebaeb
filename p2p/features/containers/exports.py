"""The node's cache of directories from images. Each is exported once, by a container of its own.

That container runs as root, so that it can read everything, and runs no code of the image. The node unpacks its
archive as the user of its jobs. Nothing is flushed to disk, so an entry is valid only until the machine restarts.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import shutil
import tarfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from p2p.features.containers import confined
from p2p.features.containers.engines import ContainerMount, ContainerSpec
from p2p.features.containers.in_image import export
from p2p.features.containers.in_image.export import ExportRequest, ImageDirectory
from p2p.features.containers.launch import Image
from p2p.filestore.fetching.shared_work import SharedWork
from p2p.job_folder.small_files import read_end
from p2p.runner.linux.processes import boot_id
from p2p.system.job_user import JobUser, acting
from p2p.system.tasks import in_thread
from p2p.transfer.durable import delete
from p2p.worker import side_process

FOLDER, DRAFTS = "image-files", "image-drafts"  # in the storage of jobs; only the node can enter the second
FILES, FOUND = "files", "found.json"  # in an entry
UNUSED_SECONDS = 3 * 86_400.0
ERROR_BYTES = 500


class ExportedDirectory(NamedTuple):
    path: str  # in the image; empty if it has no such directory
    files: Path | None  # on the node, if the directory was exported


class Exports:
    """Use on the event loop. Confined jobs have a cache of their own, to whose files no job has hard links."""

    def __init__(self, storage: Path, user: JobUser | None, *, for_confined: bool = False) -> None:
        self._folder = storage / ((FOLDER if user is None else f"{FOLDER}-{user.uid}") + "-confined" * for_confined)
        self._keeps_owners = user is None and not for_confined and os.geteuid() == 0
        self._drafts, self._user = storage / DRAFTS, user
        self._boot = boot_id()
        self._work = SharedWork[ExportedDirectory]()

    async def get(self, image: Image, request: ExportRequest) -> ExportedDirectory:
        """Raises OSError."""
        key = hashlib.sha256(json.dumps([image.id, request, self._boot]).encode()).hexdigest()[:32]
        return await self._work.result(key, partial(self._get, image, request, self._folder / key))

    async def _get(self, image: Image, request: ExportRequest, entry: Path) -> ExportedDirectory:
        if (known := await in_thread(self._reuse, entry)) is not None:
            return known
        draft = await in_thread(self._make_draft)
        try:
            await _export(image, request, draft)
            return await in_thread(self._unpack, draft / "archive", entry)
        finally:
            await in_thread(delete, draft)

    def _reuse(self, entry: Path) -> ExportedDirectory | None:
        """Jobs have hard links to the files of environments, and may have written to one."""
        with acting(self._user):
            with suppress(OSError, ValueError, TypeError):
                made = (entry / FOUND).stat().st_mtime_ns
                paths = (f"{folder}/{name}" for folder, _, names in os.walk(entry / FILES) for name in names)
                if all(os.lstat(path).st_mtime_ns <= made for path in paths):
                    os.utime(entry)
                    return _described(entry)
            _discard(entry)
        return None

    def _make_draft(self) -> Path:
        """Also deletes what is no longer used."""
        self._drafts.mkdir(mode=0o700, exist_ok=True)
        self._folder.mkdir(mode=0o700, exist_ok=True)
        if self._user is not None:
            self._user.make_folder(self._folder)
        for folder, user in ((self._drafts, None), (self._folder, self._user)):
            with acting(user), suppress(OSError):
                for entry in list(folder.iterdir()):
                    if time.time() - entry.lstat().st_mtime > UNUSED_SECONDS:
                        _discard(entry)
        (draft := self._drafts / secrets.token_hex(8)).mkdir()
        (draft / "archive").touch()
        return draft

    def _unpack(self, archive: Path, entry: Path) -> ExportedDirectory:
        draft = self._folder / secrets.token_hex(8)
        with archive.open("rb") as file, acting(self._user):
            try:
                draft.mkdir()
                with tarfile.open(fileobj=file, mode="r:") as members:
                    for number, member in enumerate(members):
                        path = draft / FILES / member.name if number else draft / FOUND
                        _check(member, path, draft, is_first=not number)
                        _write(members, member, path, keeps_owner=self._keeps_owners)
                os.utime(draft / FOUND)
                _described(draft)
                draft.rename(entry)
                return _described(entry)
            except (tarfile.TarError, ValueError, TypeError) as error:
                raise OSError(f"the files of its image cannot be unpacked: {error}") from None
            finally:
                delete(draft)


async def _export(image: Image, request: ExportRequest, draft: Path) -> None:
    runtime, engine, log = image.runtime, image.runtime.engine, draft / "log"
    python, mounts, options, _ = confined.for_node(engine, runtime.python, runtime.commands, image.applied.config.env)
    mounts, options = (
        [*mounts, ContainerMount(str(draft / "archive"), export.ARCHIVE)],
        [*options, *engine.gpus.options((), ())],
    )
    container = ContainerSpec(f"p2p-export-{draft.name}", "", image.source, mounts, None, options, as_root=True)
    command = engine.run_command(container, [*python.command(export.__name__), json.dumps(request)])
    if await side_process.run(command, env=engine.env, cwd=Path("/"), log=log, seconds=None):
        said = (await in_thread(read_end, log, ERROR_BYTES)).strip().rpartition("\n")[2]
        raise OSError(f"{engine.name} cannot copy {request.path} from its image: {said}")


def _check(member: tarfile.TarInfo, path: Path, top: Path, *, is_first: bool) -> None:
    """The archive was written inside the image, so it is not trusted. Raises ValueError."""
    if member.name.startswith("/") or ".." in member.name.split("/") or (is_first and not member.isreg()):
        raise ValueError(f"{member.name!r} leads out of the directory")
    below = [ancestor for ancestor in path.parents if top in ancestor.parents]
    if any(ancestor.is_symlink() for ancestor in below) or (path == top / FILES and not member.isdir()):
        raise ValueError(f"{member.name!r} leads out of the directory")


def _write(archive: tarfile.TarFile, member: tarfile.TarInfo, path: Path, *, keeps_owner: bool) -> None:
    """The owner can change everything. No file stays setuid."""
    if member.isdir():
        path.mkdir()
        path.chmod(member.mode & 0o1777 | 0o700)
    elif member.issym():
        path.symlink_to(member.linkname)
    elif (content := archive.extractfile(member)) is not None:
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
        path.chmod(member.mode & 0o777 | 0o600)
    if keeps_owner:
        os.lchown(path, member.uid, member.gid)
    os.utime(path, (moment := min(member.mtime, time.time() - 1), moment), follow_symlinks=False)


def _described(entry: Path) -> ExportedDirectory:
    found = ImageDirectory(*json.loads((entry / FOUND).read_bytes()))
    if found.path and (not str(found.path).startswith("/") or ".." in found.path.split("/")):
        raise ValueError(f"{found.path!r} is not a path of the image")
    return ExportedDirectory(found.path, entry / FILES if found.is_exported else None)


def _discard(entry: Path) -> None:
    """Renames it first, so that a job which is copying it fails instead of getting a part."""
    with suppress(FileNotFoundError):
        delete(entry.rename(entry.with_name(secrets.token_hex(8))))
