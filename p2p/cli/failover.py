"""A client that turns to another node when its own stops responding, for commands that read for hours."""

from __future__ import annotations

import socket
import threading
from collections import deque
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from p2p.cli.client import Client, CliError, Unreachable


class FailoverClient(Client):
    """After a failed `get`, all later requests and downloads go to the next node. The caller repeats the request."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._nodes: deque[tuple[str, int]] = deque()
        self._turning = threading.Lock()

    def find_other_nodes(self) -> None:
        """The addresses that the nodes advertise are used only if this client reaches its node at one of them. Behind a
        tunnel or a proxy they may belong to unrelated machines, which must not be sent the token."""
        with suppress(CliError, OSError):
            advertised = [node["address"] for node in self.get("/nodes")["nodes"].values() if node["state"] == "alive"]
            urls = [urlsplit(f"//{address}") for address in advertised if address]
            nodes = [(url.hostname, url.port) for url in urls if url.hostname and url.port]
            own = {(host, self._port) for host in (self._host, socket.gethostbyname(str(self._host)))}
            if own.intersection(nodes):
                self._nodes = deque([(str(self._host), self._port), *(node for node in nodes if node not in own)])

    def get(self, path: str) -> dict[str, Any]:
        url = self.url
        try:
            return super().get(path)
        except Unreachable:
            with self._turning:
                if len(self._nodes) > 1 and self.url == url:
                    self._nodes.rotate(-1)
                    self._host, self._port = host, port = self._nodes[0]
                    self.url = f"{self.scheme}://{f'[{host}]' if ':' in host else host}:{port}"
                    self._say(f"p2pctl: the node at {url} does not respond; trying {self.url}")
            raise
