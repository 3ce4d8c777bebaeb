"""Finding the ports of a job reads all processes, so a burst of connections must not do it once for each."""

from __future__ import annotations

import asyncio
import os
import socket
from types import SimpleNamespace

from p2p.api.routes.jobs.ports import local_ports
from p2p.filestore.fetching.shared_work import SharedWork


async def test_simultaneous_connections_share_one_lookup_and_later_ones_look_again():
    asked = []

    async def pids(job, attempt):
        asked.append(attempt)
        return [os.getpid()] if attempt == 1 else []

    context = SimpleNamespace(attempt_pids=pids, port_lookups=SharedWork())
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        *found, other = await asyncio.gather(*(local_ports(context, "j", n) for n in [1] * 20 + [2]))
    assert (asked, other) == ([1, 2], [])
    assert all(port in [listener.port for listener in ports] for ports in found)
    assert port not in [listener.port for listener in await local_ports(context, "j", 1)]
