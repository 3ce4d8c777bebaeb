"""Makes working directories of the folders of a tar archive. Blocks.

A job finds in its folder what it would find there after ``tar x``, also behind links. Every exception is named: in the
messages of the upload, or by a `left_out` method. The upload reads no file outside the archive.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import count
from pathlib import Path, PurePosixPath

from coordination.job_warnings import MAX_LISTED
from coordination.wording import few
from p2p.transfer.sending import archive_links, credentials, left_out, outside_links, tar_archive
from p2p.transfer.sending.archive_links import SelfContainedFolder
from p2p.transfer.sending.omitted import JOB_FILE
from p2p.transfer.sending.working_dir import WorkingDir
from p2p.transfer.tree import BadTree, shown


class UnpackedArchive:
    """An archive that is unpacked in `top`, below the empty folder `scratch`. Raises BadTree."""

    def __init__(self, raw: bytes, scratch: Path) -> None:
        self.top = scratch / "archive"
        self.top.mkdir()
        self._of_macos = tar_archive.unpack(raw, self.top)
        self._destinations = (scratch / str(number) for number in count())
        self._budget = archive_links.Budget()
        self._used: set[PurePosixPath] = set()

    def working_dir(self, name: str, jobs_file: Path) -> ArchivedDir:
        """The folder that `jobs_file` calls `name`, without that file. Raises BadTree."""
        file = PurePosixPath(jobs_file.relative_to(self.top))
        folder = archive_links.resolve(self.top, file.parent / name, self._used, self._budget)
        if folder is None or folder.is_absolute() or not os.path.isdir(self.top / folder):  # noqa: PTH112 - long names
            raise BadTree(f"the archive has no folder {name}, relative to {file}; if it is a link, pack its target too")
        copy = archive_links.copy_folder(self.top, folder, next(self._destinations), self._budget)
        self._used.update(copy.origins.values(), copy.followed)
        directory = ArchivedDir(copy, self.top)
        if file.is_relative_to(folder):
            directory.leave_out(copy.top / file.relative_to(folder), JOB_FILE)
        return directory

    def left_out(self, jobs_file: Path) -> list[str]:
        """Messages about the files that belong to none of the working directories so far."""
        used = self._used | {PurePosixPath(jobs_file.relative_to(self.top))}
        lines = []
        if unused := sorted(self._unused(used)):
            lines.append(f"no job gets these, because they are in no kind's working_dir: {left_out.listed(unused)}")
        if self._of_macos:
            lines.append(f"file attributes of macOS not sent: {left_out.listed(self._of_macos)}")
        return lines

    def _unused(self, used: set[PurePosixPath]) -> Iterator[str]:
        above = {parent for path in used for parent in path.parents}
        for folder in above - used:
            with os.scandir(self.top / folder) as entries:
                for entry in entries:
                    if (path := folder / entry.name) not in used and path not in above:
                        yield f"{path}{'/' * entry.is_dir(follow_symlinks=False)}"


class ArchivedDir(WorkingDir):
    """A copy of a folder of the unpacked `archive`. Raises BadTree."""

    is_archived = True

    def __init__(self, copy: SelfContainedFolder, archive: Path) -> None:
        super().__init__(copy.top)
        self._copy, self._archive = copy, archive
        self.links, self._broken = self._chosen_among(copy.absolute), self._chosen_among(copy.broken)
        outside_links.check_number(self.links)
        self._remove([*map(os.fsencode, self._broken)])

    def _chosen_among(self, links: dict[str, str]) -> dict[str, str]:
        return {path: target for path, target in sorted(links.items()) if os.fsencode(path) in self.chosen.sizes}

    def _credentials(self, token: str | None) -> list[bytes]:
        """A link to a login file must not hide it under another name."""
        sizes = self.chosen.sizes
        origins = {path: os.fsencode(self._copy.origins[os.fsdecode(path)]) for path, size in sizes.items() if size}
        found = set(credentials.find(self._archive, {origin: sizes[path] for path, origin in origins.items()}, token))
        return sorted({*super()._credentials(token), *(path for path, origin in origins.items() if origin in found)})

    def left_out(self) -> list[str]:
        lines = super().left_out()
        if self._broken:
            named = [f"{shown(os.fsencode(path))} -> {shown(os.fsencode(to))}" for path, to in self._broken.items()]
            lines.append(
                f"links not sent, because the archive does not provide their targets: {few(named, MAX_LISTED)} "
                "(pack the targets too, or use tar -h)"
            )
        return lines
