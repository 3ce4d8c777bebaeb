"""Reads a jobs.yaml that is the body of a request, alone or in a tar archive with the folders of its kinds. Blocks."""

from __future__ import annotations

import os
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any

from config import documents
from config.documents import Unreadable
from coordination.errors import InvalidInput, Refused
from coordination.http.link import LinkBroken, LinkRefused
from coordination.jobs.kinds import FILE_NAME, MAX_APPLIED_BYTES, Kinds
from p2p.system import temporary
from p2p.transfer.sending import tar_archive
from p2p.transfer.sending.archived import ArchivedDir, UnpackedArchive
from p2p.transfer.sending.sender import Sender
from p2p.transfer.tree import BadTree


def read(raw: bytes, sender: Sender) -> Kinds:
    """Uploads the folders of an archive, and warns of all that it leaves out. Raises InvalidInput and Refused."""
    try:
        return _from_archive(raw, sender) if tar_archive.is_archive(raw) else _from_text(raw)
    except InvalidInput as error:
        if raw and b"\n" not in raw and b"\0" not in raw:
            raise InvalidInput("", f"{error} (curl -d removes line breaks; use --data-binary)") from None
        raise
    except (LinkBroken, LinkRefused) as error:
        raise Refused(507, f"the folders cannot be stored: {error}; nothing was done") from None


def _from_text(raw: bytes) -> Kinds:
    if len(raw) > MAX_APPLIED_BYTES:
        raise InvalidInput("", f"{FILE_NAME} has at most {MAX_APPLIED_BYTES >> 10} KiB")
    try:
        return Kinds.parse(documents.decode(raw))
    except Unreadable as error:
        raise InvalidInput("", error.at(FILE_NAME)) from None


def _from_archive(raw: bytes, sender: Sender) -> Kinds:
    with tempfile.TemporaryDirectory(prefix="p2p-", dir=temporary.folder()) as place:
        try:
            archive = UnpackedArchive(raw, Path(place).resolve())
        except BadTree as error:
            raise InvalidInput("", str(error)) from None
        file = _jobs_file_in(archive.top)
        with file.open("rb") as stream:
            kinds = _from_text(stream.read(MAX_APPLIED_BYTES + 1))
        directories, folders = {}, {}
        try:
            for folder in kinds.named_folders:  # all of them first, because they share the archive's limits
                directories[folder] = archive.working_dir(folder, file)
            for folder, directory in directories.items():
                folders[folder] = _send(directory, folder, sender)
        except BadTree as error:
            raise kinds.error_at(("kinds", kinds.named_folders[folder]), "working_dir", str(error)) from None
        for line in archive.left_out(file):
            sender.warn(line)
        return kinds.with_folders(folders)


def _send(directory: ArchivedDir, name: str, sender: Sender) -> dict[str, Any]:
    named = replace(sender, warn=lambda text: sender.warn(f"the folder {name}: {text}"))
    fields = named.send_working_dir(directory, _reject_large)
    for line in directory.left_out():
        named.warn(line)
    return fields


def _jobs_file_in(top: Path) -> Path:
    """The one that is nearest to the top."""
    found = [Path(folder, FILE_NAME) for folder, _, names in os.walk(top) if FILE_NAME in names]
    found = sorted((path for path in found if not path.is_symlink()), key=lambda path: (len(path.parts), path))
    if not found:
        raise InvalidInput("", f"the archive has no file named {FILE_NAME}")
    if len(found) > 1 and len(found[0].parts) == len(found[1].parts):
        raise InvalidInput("", f"the archive has both {found[0].relative_to(top)} and {found[1].relative_to(top)}")
    return found[0]


def _reject_large(size: int) -> None:
    raise BadTree("the folder is too large for an archive; use p2pctl jobs apply")
