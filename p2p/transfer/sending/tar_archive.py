"""Unpacks a small tar archive from a client that has no other way to send a folder, such as curl. Blocks.

The unpacked links may lead anywhere, and a repository's configuration could make git run programs. Read the result only
through `p2p.transfer.sending.archived`.
"""

from __future__ import annotations

import gzip
import io
import os
import shutil
import tarfile
import zlib
from pathlib import Path, PurePosixPath

from p2p.transfer.tree import BadTree

MAX_BYTES = 128 << 20
MAX_MEMBERS = 20_000
MAX_DEPTH = 100
_GZIP = b"\x1f\x8b"
_OTHER_FORMATS = (b"PK\x03\x04", b"\xfd7zXZ", b"BZh9", b"\x28\xb5\x2f\xfd")  # zip, xz, bzip2 and zstd
_APPLE_DOUBLE = b"\x00\x05\x16\x07"
_END = bytes(tarfile.BLOCKSIZE)
_TOO_LARGE = f"it has more than {MAX_BYTES >> 20} MiB or {MAX_MEMBERS:,} files"


def is_archive(raw: bytes) -> bool:
    return raw.startswith((_GZIP, *_OTHER_FORMATS)) or raw[257:263] in (b"ustar\0", b"ustar ")


def unpack(raw: bytes, top: Path) -> list[str]:
    """Writes nothing outside the empty folder `top`. Returns the files of macOS that it left out. Raises BadTree."""
    if raw.startswith(_OTHER_FORMATS):
        raise BadTree("the archive must be a tar file, uncompressed or with gzip: tar cz")
    try:
        if raw.startswith(_GZIP):
            raw = gzip.GzipFile(fileobj=io.BytesIO(raw)).read(MAX_BYTES + 1)
        if len(raw) > MAX_BYTES:
            raise ValueError(_TOO_LARGE)
        return _unpack(raw, top.resolve())
    except (tarfile.TarError, zlib.error, EOFError, ValueError, OSError, RuntimeError) as error:
        raise BadTree(f"the archive cannot be unpacked: {error}") from None


def _unpack(raw: bytes, top: Path) -> list[str]:
    size, left_out = 0, []
    with tarfile.open(fileobj=io.BytesIO(raw), mode="r:") as archive:
        for number, member in enumerate(archive, 1):
            size += member.size  # a sparse file is larger than its archive
            if size > MAX_BYTES or number > MAX_MEMBERS:
                raise ValueError(_TOO_LARGE)
            if _is_apple_double(archive, member):
                left_out.append(str(PurePosixPath(member.name)))
            else:
                _write(archive, member, top)
        if not raw.startswith(_END, archive.offset):  # tarfile stops silently at a missing or damaged header
            raise ValueError("it is incomplete")
    return left_out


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
    relative = PurePosixPath(name)
    if len(relative.parts) > MAX_DEPTH:
        raise ValueError(f"it has more than {MAX_DEPTH} levels of folders")
    path = top / relative
    if relative.is_absolute() or ".." in relative.parts or path.parent.resolve() != path.parent:
        raise ValueError(f"{name!r} leads out of it")
    return path
