"""Downloads one URL into the store, in a separate process."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
from collections.abc import Callable
from pathlib import Path

from p2p.filestore.node_files import NodeFiles
from p2p.filestore.remote_fetch import ANSWER, CONTENT, ORDER, WAITING, shown
from p2p.filestore.store import Store
from p2p.startup import import_path
from p2p.transfer.download import Unavailable
from p2p.transfer.durable import delete
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import BadTree
from p2p.worker import job_environment, side_process
from p2p.worker.agent.inputs import confined_fetch
from p2p.worker.agent.inputs.url_access import OF_NODE, Access

LOG = "log"
MAX_MARK_CHARS = 4_000  # a longer mark is ignored
POLL_SECONDS = 1.0


class DownloadFailed(Unavailable):
    """`cause` is one of those in `remote_fetch`, `confined_fetch.DENIED` or ""."""

    def __init__(self, message: str, cause: str = "") -> None:
        super().__init__(message)
        self.cause = cause


async def download(
    files: NodeFiles, url: str, mark: str, *, probe: bool, on_wait: Callable[[str], None], access: Access = OF_NODE
) -> tuple[str | None, str]:
    """Downloads a URL into the store, by running `remote_fetch` in a separate process. Returns the root of the content,
    or None if it is that of `mark`, and the new mark. With `probe`, a server that accepts no connection is not tried
    again. `on_wait` gets the reason for a pause, and "" afterwards. Raises DownloadFailed."""
    folder = files.store.downloads / secrets.token_hex(8)
    program, env = "p2p.filestore.remote_fetch", job_environment.environment(os.environ)
    if access != OF_NODE:
        program, env = confined_fetch.__name__, access.environment(env) | {"HOME": str(folder)}
    env = {"HF_XET_CACHE": str(folder / "xet")} | env  # the driver's scratch files go with the folder
    command = [*import_path.isolated_command(program), str(folder)]
    reporting = asyncio.create_task(_report_pauses(files, folder / WAITING, on_wait))
    try:
        await files.run(_order, folder, [url, mark, probe], access)
        await side_process.run(command, env=env, cwd=folder, log=folder / LOG, seconds=None)
        return await files.run(_take, files.store, url, folder)
    finally:
        reporting.cancel()
        await files.run(delete, folder)


async def _report_pauses(files: NodeFiles, note: Path, on_wait: Callable[[str], None]) -> None:
    while True:
        await asyncio.sleep(POLL_SECONDS)
        try:
            on_wait(await files.run(note.read_text))
        except OSError:
            on_wait("")


def _order(folder: Path, order: list[object], access: Access) -> None:
    folder.mkdir(mode=0o700)
    (folder / ORDER).write_text(json.dumps(order), encoding="utf-8")
    if access.reach is not None:
        readable = [*access.reach.read, *access.reach.write]
        (folder / confined_fetch.REACH).write_text(json.dumps(readable), encoding="utf-8")


def _take(store: Store, url: str, folder: Path) -> tuple[str | None, str]:
    try:
        answer = json.loads((folder / ANSWER).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        raise DownloadFailed(f"{shown(url)}: the download was interrupted") from None
    if "problem" in answer:
        raise DownloadFailed(answer["problem"], answer.get("cause", ""))
    mark = answer["mark"] if len(answer["mark"]) <= MAX_MARK_CHARS else ""
    if not answer["changed"]:
        return None, mark
    try:
        scanned = scan(folder / CONTENT)
    except BadTree as error:
        raise DownloadFailed(f"{shown(url)}: {error}") from None
    store.add(scanned.tree, scanned.files, link=True)
    return scanned.tree.root, mark
