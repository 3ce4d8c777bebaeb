"""The working folder of a program, as it travels with its jobs."""

from __future__ import annotations

import logging
import tempfile
import warnings
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.wording import size_of
from p2p.client.connection import Connection
from p2p.files.link import Link, LinkBroken, LinkRefused
from p2p.files.remembered import RememberedFolder, usual_place
from p2p.files.scan import Scanned, scan
from p2p.files.tree import BadTree, Tree
from p2p.files.upload import READS, Changed, await_copies, upload
from p2p.files.working_dir import WorkingDir

log = logging.getLogger("p2p.client")

MOST_BYTES = 1 << 30


def send_folder(connection: Connection, folder: Path, *, quiet: bool = False) -> dict[str, Any]:
    """Uploads the files of a folder to the cluster, which takes only what it lacks. Returns the fields of a job that
    runs in it. Unless `quiet`, large ignored files, Git LFS pointers and links are logged as warnings."""
    if folder.resolve() in (Path("/"), Path.home().resolve()):
        raise InvalidInput(
            "working_dir",
            f"{folder.resolve()} is too much to travel: go to the folder of your work, name it, or give None",
        )
    try:
        directory = _choose(folder)
        for notice in () if quiet else directory.notices(size_of):
            log.warning("%s: %s", folder.resolve(), notice)
        for _ in range(READS - 1):
            with suppress(Changed):
                return _send_directory(connection, folder, directory)
        return _send_directory(connection, folder, directory)
    except Changed as error:
        raise InvalidInput("working_dir", f"{error} (what a file .p2pignore in {folder} names stays here)") from None
    except BadTree as error:
        raise InvalidInput("working_dir", f"{folder}: {error}") from None


def _choose(folder: Path) -> WorkingDir:
    directory = WorkingDir(folder)
    chosen = directory.chosen
    for warning in chosen.warnings:
        warnings.warn(f"{folder}/{warning}", stacklevel=1)
    if chosen.size > MOST_BYTES:
        raise BadTree(
            f"has {chosen.size / (1 << 30):.1f} GiB, and at most 1 travels by itself: a file .p2pignore there "
            "names what stays; p2pctl files put takes large data"
        )
    return directory


def _send_directory(connection: Connection, folder: Path, directory: WorkingDir) -> dict[str, Any]:
    scanned = scan(folder, directory.paths, remembered=RememberedFolder(folder, usual_place()))
    return directory.job_fields(scanned.tree.root, _send(connection, scanned))


def send_files(connection: Connection, files: Mapping[str, bytes]) -> Tree:
    """Brings these contents to the cluster, as a folder."""
    with tempfile.TemporaryDirectory(prefix="p2p-") as place:
        for name, content in files.items():
            Path(place, name).write_bytes(content)
        scanned = scan(Path(place))
        _send(connection, scanned)
        return scanned.tree


def _send(connection: Connection, folder: Scanned) -> dict[str, Any]:
    """Returns the response of `await_copies`."""
    link = Link(connection.address())
    try:
        upload(link, folder)
        return await_copies(link, folder.tree.root)
    except LinkRefused as error:
        raise Refused(error.status, str(error)) from None
    except LinkBroken as error:
        raise NodeUnreachable(str(error)) from None
    finally:
        link.close()
