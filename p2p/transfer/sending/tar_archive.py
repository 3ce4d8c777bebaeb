"""Unpacks a small tar archive from a client that has no other way to send a folder, such as curl. Blocks.

The unpacked links may lead anywhere, and a repository's configuration could make git run programs. Read the result only
through `p2p.transfer.sending.archived`.
"""

from __future__ import annotations

import gzip
import io
import math
import os
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import IO, cast

from p2p.transfer.tree import MAX_PATH, BadTree

MAX_BYTES = 128 << 20
MAX_MEMBERS = 20_000
MAX_DEPTH = 100
MAX_HEADER_BYTES = 1 << 20  # of one member: its name, attributes and list of holes, which tarfile keeps in memory
MEAN_HEADER_BYTES = 4 << 10
MAX_SHARED_ATTRIBUTES = 100  # tarfile copies them to each member
_BLOCK_BYTES = 1 << 20
_GZIP = b"\x1f\x8b"
_OTHER_FORMATS = (b"PK\x03\x04", b"\xfd7zXZ", b"BZh9", b"\x28\xb5\x2f\xfd")  # zip, xz, bzip2 and zstd
_APPLE_DOUBLE = b"\x00\x05\x16\x07"
_END = bytes(tarfile.BLOCKSIZE)
_TOO_LARGE = f"it has more than {MAX_BYTES >> 20} MiB or {MAX_MEMBERS:,} files"
_LONG_HEADERS = "the names and attributes of its files are too long; pack it with tar --no-xattrs"


def is_archive(raw: bytes) -> bool:
    return raw.startswith((_GZIP, *_OTHER_FORMATS)) or raw[257:263] in (b"ustar\0", b"ustar ")


def unpack(raw: bytes, top: Path) -> list[str]:
    """Writes nothing outside the empty folder `top`. Returns the files of macOS that it left out. Raises BadTree."""
    if raw.startswith(_OTHER_FORMATS):
        raise BadTree("the archive must be a tar file, uncompressed or with gzip: tar cz")
    try:
        with tempfile.TemporaryFile(dir=top) as file:
            _decompress(raw, file)
            return _unpack(file, top.resolve())
    except (tarfile.TarError, zlib.error, EOFError, ValueError, OSError, RuntimeError) as error:
        raise BadTree(f"the archive cannot be unpacked: {error}") from None


def _decompress(raw: bytes, file: IO[bytes]) -> None:
    source = gzip.GzipFile(fileobj=io.BytesIO(raw)) if raw.startswith(_GZIP) else io.BytesIO(raw)
    while block := source.read(_BLOCK_BYTES):
        if file.tell() + len(block) > MAX_BYTES:
            raise ValueError(_TOO_LARGE)
        file.write(block)
    file.seek(0)


def _unpack(file: IO[bytes], top: Path) -> list[str]:
    size, left_out, metered = 0, [], _MeteredFile(file)
    paths: set[str] = set()  # with the folders that are no members
    with tarfile.open(fileobj=cast("IO[bytes]", metered), mode="r:") as archive:
        for number, member in enumerate(_members(archive, metered), 1):
            size += abs(member.size)  # a sparse file is larger than its archive
            name = _relative(member.name).as_posix()
            while name and name not in paths:
                paths.add(name)
                name = name.rpartition("/")[0]
            if size > MAX_BYTES or max(number, len(paths)) > MAX_MEMBERS:
                raise ValueError(_TOO_LARGE)
            if _is_apple_double(archive, member):
                left_out.append(str(PurePosixPath(member.name)))
            else:
                _write(archive, member, top)
        file.seek(archive.offset)
        if file.read(len(_END)) != _END:  # tarfile stops silently at a missing or damaged header
            raise ValueError("it is incomplete")
    return left_out


class _MeteredFile:
    """Raises ValueError instead of reading more than `allowance` bytes."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self.seek, self.tell, self.seekable = file, file.seek, file.tell, file.seekable
        self.allowance: float = MAX_HEADER_BYTES

    def read(self, size: int) -> bytes:
        if not 0 <= size <= self.allowance:
            raise ValueError(_LONG_HEADERS)
        self.allowance -= size
        return self._file.read(size)


def _members(archive: tarfile.TarFile, file: _MeteredFile) -> Iterator[tarfile.TarInfo]:
    """Only what tarfile reads between two members counts as headers."""
    for member in archive:
        if len(archive.pax_headers) > MAX_SHARED_ATTRIBUTES:
            raise ValueError(_LONG_HEADERS)
        left, file.allowance = file.allowance, math.inf
        yield member
        file.allowance = min(left + MEAN_HEADER_BYTES, MAX_HEADER_BYTES)
        member.pax_headers, member.sparse = {}, None  # tarfile keeps every member


def _is_apple_double(archive: tarfile.TarFile, member: tarfile.TarInfo) -> bool:
    """The tar of macOS adds a ``._`` file for the attributes of another file."""
    content = archive.extractfile(member) if member.isreg() and PurePosixPath(member.name).name[:2] == "._" else None
    return content is not None and content.read(len(_APPLE_DOUBLE)) == _APPLE_DOUBLE


def _write(archive: tarfile.TarFile, member: tarfile.TarInfo, top: Path) -> None:
    path = _inside(top, member.name)
    if member.isdir():
        path.mkdir(parents=True, exist_ok=True)
        return
    if member.islnk() and _inside(top, member.linkname) == path:
        return  # tar was given the file twice
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    if member.issym():
        path.symlink_to(member.linkname)
    elif member.islnk():
        os.link(_inside(top, member.linkname), path, follow_symlinks=False)
    elif (content := archive.extractfile(member)) is not None:
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
        path.chmod(member.mode & 0o777 | 0o400)
    else:
        raise ValueError(f"{member.name!r} is neither a file, a folder nor a link")


def _inside(top: Path, name: str) -> Path:
    """The path of a member, which no link is on the way to. Raises ValueError."""
    path = top / _relative(name)
    if path.parent.resolve() != path.parent:
        raise ValueError(f"{name!r} leads out of it")
    return path


def _relative(name: str) -> PurePosixPath:
    """Raises ValueError."""
    if len(name) > MAX_PATH:
        raise ValueError(f"{name[:80]!r} is too long a name")
    relative = PurePosixPath(name)
    if len(relative.parts) > MAX_DEPTH:
        raise ValueError(f"it has more than {MAX_DEPTH} levels of folders")
    if relative.is_absolute() or ".." in relative.parts:
        raise ValueError(f"{name!r} leads out of it")
    return relative
