"""The client's side of a TCP connection to a job's port, through any node. See `p2p.api.routes.jobs.ports`."""

from __future__ import annotations

import secrets
from typing import NamedTuple
from urllib.parse import quote

from coordination.http.link import NOT_NOW, Address, Link

PASSING = (502, NOT_NOW, 504)  # a relaying node is down, or the job is not reading


class JobPort(NamedTuple):
    node: str
    job: str
    attempt: int
    port: int

    def path(self, connection: str) -> str:
        return f"/ports/{quote(self.node, safe='')}/{self.job}/{self.attempt}/{self.port}/{connection}"


class PortLink(Link):
    """Sends to the job. A GET of `path` opens the connection, and streams the bytes from the job."""

    def __init__(self, address: Address, to: JobPort) -> None:
        super().__init__(address)
        self.path, self._sent = to.path(secrets.token_hex(16)), 0

    def send(self, data: bytes, *, retry: bool) -> None:
        """Empty `data` ends the stream. Raises as `post` does."""
        path = f"{self.path}?at={self._sent}" + ("" if data else "&end=1")
        if retry:
            self.post_again(path, data, passing=PASSING, lasting=NOT_NOW)
        else:
            self.post(path, data)
        self._sent += len(data)
