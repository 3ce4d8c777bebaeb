"""The readiness probe of a service, which runs on the service's node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import aiohttp
from yarl import URL

from coordination.jobs.values.services import Probe, Readiness
from p2p.worker.inspection.ports import Port

PROBE_SECONDS = 3.0
MOST_READ = 64 << 10  # bytes of a response; a server may log an error if a small one is left unread
MOST_NAMED = 10  # ports


async def readiness(probe: Probe, ports: Sequence[Port]) -> Readiness:
    """Probes a service that listens on these ports. It connects to no other port, and follows no redirect."""
    by_number = {one.port: one for one in ports}
    known = ", ".join(map(str, list(by_number)[:MOST_NAMED]))
    if probe.port is None and len(by_number) > 1:
        return Readiness(problem=f"it listens on several ports ({known}); submit it with --port")
    port = by_number.get(probe.port or next(iter(by_number), 0))
    if port is None:
        what = f"port {probe.port}{f', but on {known}' if known else ''}" if probe.port else "any port"
        return Readiness(problem=f"it does not listen on {what}")
    problem = None if probe.path is None else await _problem(port, probe.path)
    return Readiness(port.port) if problem is None else Readiness(problem=f"GET {probe.path} {problem}")


async def _problem(port: Port, path: str) -> str | None:
    try:
        async with asyncio.timeout(PROBE_SECONDS), aiohttp.ClientSession(auto_decompress=False) as session:
            for host in port.hosts:
                url = URL(f"{URL.build(scheme='http', host=host, port=port.port)}{path}", encoded=True)
                try:
                    async with session.get(url, allow_redirects=False) as response:
                        await response.content.read(MOST_READ)
                        return None if 200 <= response.status < 400 else f"returned {response.status}"
                except aiohttp.ClientConnectorError:
                    continue  # with the next address
    except TimeoutError:
        return f"got no response within {PROBE_SECONDS:g} s"
    except aiohttp.ClientError:
        return "got no valid HTTP response"
    return f"could not connect to port {port.port}"
