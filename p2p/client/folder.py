"""Sends a program's working directory and its pickled calls. `p2p.transfer.sending.sender` does the work; this module
logs its messages and translates its errors."""

from __future__ import annotations

import logging
import tempfile
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.http.connection import Connection
from coordination.http.link import LinkBroken, LinkRefused
from coordination.wording import size_of
from p2p.client import earlier_calls
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.scan import Scanned
from p2p.transfer.sending.sender import Sender
from p2p.transfer.sending.upload import Changed
from p2p.transfer.sending.working_dir import WorkingDir
from p2p.transfer.tree import BadTree, Tree

log = logging.getLogger("p2p.client")

Revise = Callable[[Scanned], Scanned] | None


def send_folder(
    connection: Connection, folder: Path, *, warn: Callable[[str], None] = log.warning, revise: Revise = None
) -> tuple[dict[str, Any], WorkingDir]:
    """Uploads a working directory. Returns the fields of a job that runs in it, and the selection of its files. `warn`
    receives the messages about files that are left out. See `Sender` for `revise`."""
    top = folder.resolve()
    if top in (top.parent, Path.home().resolve()):
        raise InvalidInput("working_dir", f"{top} is too large to upload: name your project's directory, or pass None")
    try:
        directory = WorkingDir(folder)
        earlier_calls.add_files(top, directory.chosen)
        for warning in directory.chosen.warnings:
            warnings.warn(f"{folder}/{warning}", stacklevel=1)
            directory.chosen.notes.remove(warning)
        with _sender(connection, warn, revise) as sender:
            return sender.send_working_dir(directory, _reject_large), directory
    except Changed as error:
        raise InvalidInput("working_dir", f"{error} (to leave it out, list it in {folder / '.p2pignore'})") from None
    except BadTree as error:
        raise InvalidInput("working_dir", f"{folder}: {error}") from None


def send_times(connection: Connection, times: Mapping[bytes, int]) -> str:
    """Uploads the modification times of a working directory, and returns the job's field `project`."""
    with _sender(connection) as sender:
        return sender.send_manifest(ProjectManifest(times, only_times=True))


def send_files(connection: Connection, files: Mapping[str, bytes]) -> Tree:
    """Uploads these contents as a folder."""
    with tempfile.TemporaryDirectory(prefix="p2p-") as place, _sender(connection) as sender:
        for name, content in files.items():
            Path(place, name).write_bytes(content)
        return sender.send(Path(place)).tree


def _reject_large(size: int) -> None:
    advice = "list large files in .p2pignore, and upload them with p2pctl files put"
    raise BadTree(f"has {size_of(size)}, and a working directory may have 1 GiB: {advice}")


@contextmanager
def _sender(
    connection: Connection, warn: Callable[[str], None] = log.warning, revise: Revise = None
) -> Iterator[Sender]:
    try:
        yield Sender(address=connection.address, info=log.debug, warn=warn, revise=revise)
    except LinkRefused as error:
        raise Refused(error.status, str(error)) from None
    except LinkBroken as error:
        raise NodeUnreachable(str(error)) from None
