"""The part of `Client` that its futures and its executor use. `Client` creates them, so they cannot import it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Protocol

from coordination.http.connection import Connection
from coordination.jobs.received import AnyRecord
from p2p.client.calls import PackedCall
from p2p.client.fields import Fields
from p2p.client.pinned_folder import ExecutorFolder, FolderVersion
from p2p.client.watcher import JobWatcher

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted
Record = dict[str, Any]


class JobClient(Protocol):
    connection: Connection
    watcher: JobWatcher

    def folder_version(
        self, fields: Fields, of_executor: ExecutorFolder, *, follows: bool = False
    ) -> FolderVersion: ...
    def send(
        self,
        jobs: Sequence[Sequence[PackedCall]],
        folder: FolderVersion,
        fields: Fields,
        /,
        *,
        array: bool,
        returns_files: bool,
    ) -> Submitted: ...
    def in_folder(self, folder: Record) -> Record: ...
    def job_fields(self, fields: Fields) -> Record: ...
    def requires(self, fields: Fields) -> Record: ...
    def places(self, wanted: Record) -> int: ...
    def has_started(self, job: str, *, fresh: bool = False) -> bool: ...
    def members(self, array: str) -> Iterator[AnyRecord]: ...
    def showing(self, waited: Sequence[Future[Any]]) -> Iterator[Any]: ...
    def wait(self, jobs: Any, timeout: float | None) -> None: ...
    def cancel(self, job: Any, reason: str = ...) -> bool: ...
    def reports(self, job: str, after: float | None) -> list[Record]: ...
    def file(self, job: str, path: str) -> bytes: ...
