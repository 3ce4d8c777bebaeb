"""Writes a directory of the image into the tar archive `ARCHIVE`. Its argument is an `ExportRequest` as JSON.

The archive's first member has an `ImageDirectory` as JSON, and the others are the directory, with relative names.
"""

from __future__ import annotations

import io
import json
import os
import stat
import sys
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.runner.containers.unkept import SYSTEM

ARCHIVE = "/.p2p/archive"
# Of a directory in /, which becomes a link if it is larger. An image without a WORKDIR may have any data there.
MOST_BYTES, MOST_FILES = 64 << 20, 2_000


class ExportRequest(NamedTuple):
    path: str  # or ~USER, with a name or a number
    writer: tuple[int, int] | None = None  # a uid and a gid; a directory that they can write to is not exported


class ImageDirectory(NamedTuple):
    path: str  # empty if the image has no such directory
    is_exported: bool


def main() -> int:
    request = ExportRequest(*json.loads(sys.argv[1]))
    path = _home(request.path[1:]) if request.path.startswith("~") else request.path
    path = path if Path(path).is_dir() else ""
    found = ImageDirectory(path, bool(path) and not (request.writer and _can_write(Path(path).stat(), *request.writer)))
    with Path(ARCHIVE).open("wb") as file, tarfile.open(fileobj=file, mode="w") as archive:
        header, text = tarfile.TarInfo("found"), json.dumps(found).encode()
        header.size = len(text)
        archive.addfile(header, io.BytesIO(text))
        if found.is_exported:
            _add(archive, Path(path).resolve())
    return 0


def _home(user: str) -> str:
    with suppress(OSError):
        for fields in (line.split(":") for line in Path("/etc/passwd").read_text(errors="replace").splitlines()):
            if len(fields) > 5 and user in (fields[0], fields[2]):
                return os.path.normpath(fields[5]) if fields[5].startswith("/") and fields[5].strip("/") else ""
    return ""


def _can_write(status: os.stat_result, uid: int, gid: int) -> bool:
    shift = 6 if status.st_uid == uid else 3 if status.st_gid == gid else 0
    return uid == 0 or status.st_mode >> shift & 0o7 == 0o7


def _add(archive: tarfile.TarFile, top: Path) -> None:
    archive.addfile(_header(top, top, top.stat()))
    for child in sorted(top.iterdir()):
        if top == Path("/") and (child.name in SYSTEM or child.name.startswith(".")):
            continue
        if top == Path("/") and not _is_small(child):
            link = tarfile.TarInfo(child.name)
            link.type, link.linkname = tarfile.SYMTYPE, str(child)
            archive.addfile(link)
            continue
        for path, status in _walk(child):
            if stat.S_ISREG(status.st_mode):
                with path.open("rb") as file:
                    archive.addfile(_header(path, top, status), file)
            elif stat.S_ISDIR(status.st_mode) or stat.S_ISLNK(status.st_mode):
                archive.addfile(_header(path, top, status))


def _header(path: Path, top: Path, status: os.stat_result) -> tarfile.TarInfo:
    """`TarFile.gettarinfo` would look up users with the host's C library."""
    header = tarfile.TarInfo(str(path.relative_to(top)))
    header.mode, header.mtime = stat.S_IMODE(status.st_mode), int(status.st_mtime)
    header.uid, header.gid = status.st_uid, status.st_gid
    if stat.S_ISDIR(status.st_mode):
        header.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(status.st_mode):
        header.type, header.linkname = tarfile.SYMTYPE, str(path.readlink())
    else:
        header.size = status.st_size
    return header


def _walk(path: Path) -> Iterator[tuple[Path, os.stat_result]]:
    yield path, (status := path.lstat())
    for child in path.iterdir() if stat.S_ISDIR(status.st_mode) else ():
        yield from _walk(child)


def _is_small(path: Path) -> bool:
    size = 0
    for count, (_, status) in enumerate(_walk(path)):
        if (size := size + status.st_size) > MOST_BYTES or count > MOST_FILES:
            return False
    return True
