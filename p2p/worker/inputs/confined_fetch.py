"""Runs `remote_fetch` or `hub_fetch` for a confined job, in its process. `url_access` has chosen the variables.

Addresses are checked when a socket connects, which covers every driver, redirect and DNS record. The proxies and
endpoints that the node's operator has named may be on any address.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from p2p.filestore import remote_fetch
from p2p.filestore.remote_fetch import CannotFetch
from p2p.runner.confinement import behalf
from p2p.system.reach import Reach
from p2p.worker.inputs import hub_fetch, url_scope
from p2p.worker.inputs.hub_listing import HUB_ORDER

REACH = "reach.json"  # beside the order, for a file of the host
DENIED = "denied"  # the cause of a failure


def _named_servers() -> Iterator[tuple[str, int]]:
    for name, value in os.environ.items():
        if url_scope.SERVER_VARIABLES.fullmatch(name):
            with suppress(OSError, ValueError):
                server = urlsplit(value if "://" in value else f"http://{value}")
                port = server.port or (443 if server.scheme == "https" else 80)
                yield from ((str(found[4][0]), port) for found in socket.getaddrinfo(server.hostname, port))


def _check(named: set[tuple[str, int]], event: str, arguments: tuple[Any, ...]) -> None:
    """A proxy on this machine would connect for the download, so the URLs of requests are checked too."""
    if event == "socket.connect" and isinstance(address := arguments[1], tuple) and address[:2] not in named:
        host = address[0]
    elif event == "urllib.Request":
        host = urlsplit(arguments[0]).hostname or ""
    else:
        return
    if url_scope.is_own(f"[{host}]" if ":" in host else host):
        raise CannotFetch(f"it leads to {host}, an address of the node itself or of its metadata service", DENIED)


def main() -> int:
    folder = Path(sys.argv[1])
    sys.addaudithook(partial(_check, set(_named_servers())))
    if (folder / REACH).exists():
        readable = json.loads((folder / REACH).read_bytes())
        behalf.restrict(Reach(tuple(readable), (str(folder.resolve()),)))
    return hub_fetch.main() if (folder / HUB_ORDER).exists() else remote_fetch.main()
