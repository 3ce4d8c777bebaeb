"""Downloads one URL into the store, in a separate process."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from p2p.filestore import remote_fetch
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.remote_fetch import ANSWER, CONTENT, ORDER, WAITING, shown
from p2p.filestore.storing.store import Store
from p2p.startup import import_path
from p2p.system import disk_space
from p2p.system.tasks import run_periodically
from p2p.transfer.download import Unavailable
from p2p.transfer.durable import delete
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import BadTree
from p2p.worker import side_process
from p2p.worker.inputs import confined_fetch
from p2p.worker.inputs.url_access import OF_NODE, UrlAccess
from p2p.worker.machine import job_environment

LOG = "log"
MAX_MARK_CHARS = 4_000  # a longer mark is ignored
POLL_SECONDS = 1.0


class DownloadFailed(Unavailable):
    """`cause` is one of those in `remote_fetch`, `confined_fetch.DENIED` or ""."""

    def __init__(self, message: str, cause: str = "") -> None:
        super().__init__(message)
        self.cause = cause


async def download(
    files: NodeFiles, url: str, mark: str, *, probe: bool, report: Callable[[str], None], access: UrlAccess = OF_NODE
) -> tuple[str | None, str]:
    """Downloads a URL into the store, by running `remote_fetch` in a separate process. Returns the root of the content,
    or None if it is that of `mark`, and the new mark. With `probe`, a server that accepts no connection is not tried
    again. `report` gets what the node is doing. Raises DownloadFailed."""
    async with scratch_folder(files) as folder:
        reporting = asyncio.create_task(_report_activity(files, url, folder, report))
        try:
            answer = await run_fetcher(files, remote_fetch.__name__, folder / ORDER, [url, mark, probe], url, access)
        finally:
            reporting.cancel()
        new_mark = answer["mark"] if len(answer["mark"]) <= MAX_MARK_CHARS else ""
        if not answer["changed"]:
            return None, new_mark
        report(f"storing its input {shown(url)}")
        return await files.run(_take, files.store, url, folder), new_mark


@asynccontextmanager
async def scratch_folder(files: NodeFiles) -> AsyncIterator[Path]:
    folder = files.store.downloads / secrets.token_hex(8)
    try:
        await files.run(folder.mkdir, 0o700)
        yield folder
    finally:
        await files.run(delete, folder)


async def run_fetcher(
    files: NodeFiles, program: str, order_file: Path, order: object, url: str, access: UrlAccess
) -> dict[str, Any]:
    """Runs `remote_fetch` or `hub_fetch` beside `order_file`, and returns its answer. Raises DownloadFailed."""
    folder = order_file.parent
    env = job_environment.environment(os.environ)
    if access != OF_NODE:
        program = confined_fetch.__name__
        env = access.environment(env) | {"HOME": str(folder)}
    env = {"HF_XET_CACHE": str(folder / "xet")} | env  # the driver's scratch files go with the folder
    command = [*import_path.isolated_command(program), str(folder)]
    await files.run(_write_order, order_file, order, access)
    await side_process.run(command, env=env, cwd=folder, log=folder / LOG, seconds=None)
    return await files.run(_read_answer, url, folder)


async def _report_activity(files: NodeFiles, url: str, folder: Path, report: Callable[[str], None]) -> None:
    async def report_once() -> None:
        report(await files.run(_activity, url, folder))

    await run_periodically(report_once, POLL_SECONDS, wait_first=True)


def _activity(url: str, folder: Path) -> str:
    with suppress(OSError):
        return f"waiting for its input {shown(url)} ({(folder / WAITING).read_text()})"
    with suppress(OSError):
        if (folder / CONTENT).is_dir() or (folder / CONTENT).stat().st_size:
            return f"downloading {shown(url)}"
    return f"checking its input {shown(url)}"


def _write_order(order_file: Path, order: object, access: UrlAccess) -> None:
    order_file.write_text(json.dumps(order), encoding="utf-8")
    if access.reach is not None:
        readable = [*access.reach.read, *access.reach.write]
        order_file.with_name(confined_fetch.REACH).write_text(json.dumps(readable), encoding="utf-8")


def _read_answer(url: str, folder: Path) -> dict[str, Any]:
    try:
        answer: dict[str, Any] = json.loads((folder / ANSWER).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        raise DownloadFailed(f"{shown(url)}: the download was interrupted") from None
    if "problem" in answer:
        if any(os.strerror(code) in answer["problem"] for code in (errno.EDQUOT, errno.ENOSPC)):
            disk_space.check_quota()  # the drivers wrap these errors in their own
        raise DownloadFailed(answer["problem"], answer.get("cause", ""))
    return answer


def _take(store: Store, url: str, folder: Path) -> str:
    try:
        scanned = scan(folder / CONTENT)
    except BadTree as error:
        raise DownloadFailed(f"{shown(url)}: {error}") from None
    store.add(scanned.tree, scanned.files, link=True)
    return scanned.tree.root
