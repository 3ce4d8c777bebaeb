"""The working folder of a program, as it travels with its jobs."""

from __future__ import annotations

import tempfile
import warnings
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from coordination.errors import InvalidInput, NodeUnreachable, Refused
from p2p.client.connection import Connection
from p2p.files.choose import choose
from p2p.files.link import Link, LinkBroken, LinkRefused
from p2p.files.remembered import RememberedFolder, usual_place
from p2p.files.scan import Scanned, scan
from p2p.files.tree import BadTree, Tree
from p2p.files.upload import READS, Changed, await_copies, upload

MOST_BYTES = 1 << 30


def send_folder(connection: Connection, folder: Path) -> str:
    """Brings what travels of a folder to the cluster, which takes only what it lacks. Returns the root of its tree."""
    if folder.resolve() in (Path("/"), Path.home().resolve()):
        raise InvalidInput(
            "working_dir",
            f"{folder.resolve()} is too much to travel: go to the folder of your work, name it, or give None",
        )
    try:
        for _ in range(READS - 1):
            with suppress(Changed):
                return _send(connection, _read(folder)).root
        return _send(connection, _read(folder)).root
    except Changed as error:
        raise InvalidInput("working_dir", f"{error} (what a file .p2pignore in {folder} names stays here)") from None
    except BadTree as error:
        raise InvalidInput("working_dir", f"{folder}: {error}") from None


def _read(folder: Path) -> Scanned:
    chosen = choose(folder)
    for warning in chosen.warnings:
        warnings.warn(f"{folder}/{warning}", stacklevel=1)
    if chosen.size > MOST_BYTES:
        raise BadTree(
            f"has {chosen.size / (1 << 30):.1f} GiB, and at most 1 travels by itself: a file .p2pignore there "
            "names what stays; p2pctl files put takes large data"
        )
    return scan(folder, chosen.sizes, remembered=RememberedFolder(folder, usual_place()))


def send_files(connection: Connection, files: Mapping[str, bytes]) -> Tree:
    """Brings these contents to the cluster, as a folder."""
    with tempfile.TemporaryDirectory(prefix="p2p-") as place:
        for name, content in files.items():
            Path(place, name).write_bytes(content)
        return _send(connection, scan(Path(place)))


def _send(connection: Connection, folder: Scanned) -> Tree:
    link = Link(connection.address())
    try:
        upload(link, folder)
        await_copies(link, folder.tree.root)
        return folder.tree
    except LinkRefused as error:
        raise Refused(error.status, str(error)) from None
    except LinkBroken as error:
        raise NodeUnreachable(str(error)) from None
    finally:
        link.close()
