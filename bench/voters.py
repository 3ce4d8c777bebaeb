"""Voters for benchmarks that use the test suite's nodes, and a keep-alive client for them."""

from __future__ import annotations

import contextlib
import http.client
import json
import secrets
import shutil
from collections.abc import Iterator
from typing import Any

from bench.harness import new_folder
from tests.support.nodes import UNKNOWN, ClusterProcesses, NodeProcess

NOOP = {"command": ["true"], "requires": {"cpus": 900}}


@contextlib.contextmanager
def voters(
    n: int = 3, *flags: str, settings: dict[str, Any] | None = None, tls: bool = False
) -> Iterator[ClusterProcesses]:
    """A cluster of `n` nodes without workers or populators."""
    folder = new_folder()
    cluster = ClusterProcesses(folder, n, flags=["--no-populate", "--no-worker", *flags], settings=settings)
    try:
        if tls:
            cluster.use_token(secrets.token_hex(32))
        cluster.start(voters=n if n > 2 else 1)
        yield cluster
    finally:
        cluster.destroy()
        shutil.rmtree(folder, ignore_errors=True)


class Caller:
    """Sends requests to one node over a persistent connection."""

    def __init__(self, node: NodeProcess, *, timeout: float = 5.0) -> None:
        self.node, self._timeout = node, timeout
        self._connection: http.client.HTTPConnection | None = None

    def submit(self, key: str) -> int:
        """Submits a job, and returns the HTTP status, or 0 if there was no response."""
        if self._connection is None:
            self._connection = http.client.HTTPConnection(self.node.host, self.node.port, timeout=self._timeout)
        headers = {"Content-Type": "application/json", "Idempotency-Key": key}
        if self.node.token:
            headers["Authorization"] = f"Bearer {self.node.token}"
        try:
            self._connection.request("POST", "/jobs", body=json.dumps(NOOP), headers=headers)
            answer = self._connection.getresponse()
            answer.read()
        except UNKNOWN:
            self.close()
            return 0
        return answer.status

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
