"""Downloads the files of a job that has exited, while its node makes their second copy.

The files go only into the staging folder, where each is named by its digest. `bring_back` starts from the job's real
result, and uses whichever of them that result has. It also reports any error, so errors are ignored here.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from coordination.errors import CoordinationError
from coordination.http.connection import Connection
from coordination.http.link import Address
from coordination.jobs.received import AnyRecord
from p2p.cli import transfers
from p2p.cli.client import CliClient
from p2p.cli.output.byte_bar import counting
from p2p.cli.run.bring_back import ProjectDestination
from p2p.merge.three_way import Shortcut
from p2p.system.errors import CliError

if TYPE_CHECKING:
    from coordination.jobs.records import StoringMember

LEAST_BYTES = 1 << 20  # smaller outputs are not worth a second look at the project


class EarlyDownload:
    """Pass each new record of a job to `update`, and call `close` before its files are brought back."""

    def __init__(self, client: CliClient, into: ProjectDestination) -> None:
        self._client, self._into = client, into
        self._thread: threading.Thread | None = None
        self._sources: list[transfers.DownloadSource] = []
        self._attempt = 0
        self._members: list[StoringMember] = []

    def update(self, record: AnyRecord) -> None:
        if record["attempt"] != self._attempt or record["state"] != "running":
            self.close()
        if self._thread is not None and self._thread.is_alive():
            return
        members = [
            member
            for member in record.get("storing", ())
            if member["outputs"] and member["outputs"]["size"] >= LEAST_BYTES
        ]
        if members and members != self._members:
            self._sources = [transfers.DownloadSource(self._client.address())]
            self._thread = threading.Thread(target=self._download, args=(record, members), daemon=True, name="early")
            self._thread.start()
        self._attempt, self._members = record["attempt"], members

    def close(self) -> None:
        """A thread that is slow to stop keeps the project's ledger locked, so no merge can overlap with it."""
        for source in self._sources:
            source.stop()
        if self._thread is not None:
            self._thread.join(transfers.FINISH_SECONDS)

    def _download(self, record: AnyRecord, members: list[StoringMember]) -> None:
        cluster = self._sources[0]

        def begin(size: int) -> Callable[[int], None]:
            bar.expect(size)
            return done

        def done(size: int) -> None:
            cluster.check()
            bar.add(size)

        outputs = [*record.get("outputs", ()), *(member["outputs"] for member in members if member["outputs"])]
        expected: AnyRecord = {**record, "state": "completed", "outputs": outputs}
        ignored = suppress(CliError, CoordinationError, OSError, transfers.TransferInterrupted)
        with ignored, transfers.errors(), counting("fetching", quiet=self._client.quiet) as bar:
            self._into.stage(expected, cluster.address, begin, list(self._shortcuts(record, members, cluster.address)))

    def _shortcuts(self, record: AnyRecord, members: list[StoringMember], cluster: Address) -> Iterator[Shortcut]:
        """The client's node may be receiving the second copy, and relayed files would share its link with that. So
        the job's own node comes first if the client may connect to it, and then the snapshot, which is copied
        already."""
        connection, nodes = self._client.connection, self._client.get("/nodes")["nodes"]
        for member in members:
            if member["outputs"] and (address := nodes.get(member["worker"], {}).get("address")):
                target = connection.target.at(address)
                if target.nodes[0] in connection.nodes:  # see `add_other_nodes`
                    direct = Connection(target, policy=connection.policy, pool=connection.pool)
                    self._sources.append(transfers.DownloadSource(direct.address()))
                    yield member["outputs"]["root"], self._sources[-1].address
        for saved in snapshot["members"] if (snapshot := record.get("snapshot")) else ():
            if saved["outputs"]:
                yield saved["outputs"]["root"], cluster
