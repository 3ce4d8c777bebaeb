"""Brings back the files of calls that ran as a job, and have left them in its outputs (`CallFiles.stash`)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import quote

from coordination.errors import CoordinationError
from coordination.http.connection import Connection
from coordination.http.endpoint import NETWORK_ERRORS
from coordination.jobs.received import AnyRecord
from p2p.client.call_files import FILE, Change
from p2p.client.pinned_folder import FolderVersion
from p2p.client.returning.returned_files import Download, JobCopy
from p2p.client.run_calls import FILES, NOT_RETURNED

CHUNK_BYTES = 1 << 20


def bring_back(outcomes: list[dict[str, Any]], record: AnyRecord, version: FolderVersion, link: Connection) -> None:
    """Adds NOT_RETURNED to the outcome of each call whose files did not arrive."""
    copy, files = JobCopy(version, record["id"]), 0
    for outcome in outcomes:
        if changes := json.loads(outcome.get(FILES, "[]")):
            if problem := copy.apply(Download(changes, partial(_read, link, record["id"]))):
                outcome[NOT_RETURNED] = problem
            else:
                files += sum(change["kind"] == FILE for change in changes)
    if files and files == sum(output["files"] for output in record["outputs"]):
        link.notify("/retention/fetched", {"ids": [record["id"]]})


def _read(connection: Connection, job: str, change: Change) -> Iterator[bytes]:
    path = quote(change["source"], errors="surrogateescape")
    try:
        with connection.stream(f"/jobs/{quote(job, safe='')}/files/{path}", silence=60.0) as response:
            yield from iter(partial(response.read, CHUNK_BYTES), b"")
    except (CoordinationError, *NETWORK_ERRORS) as error:
        raise OSError(f"{change['source']} of job {job}: {error}") from None
