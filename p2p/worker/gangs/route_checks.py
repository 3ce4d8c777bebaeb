"""Measures routes to other nodes while the leader places a gang (`coordination.leader.term.route_checks`).

The node's own port cannot be used for that: it may be open on loopback only, and a firewall may treat it differently
from the ports of gangs. So the node listens on one of those ports until the leader has no more use for it.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address

from coordination.leader.term.route_checks import MOST_ADDRESSES, ProbeListener, ProbeResult, RouteProbe
from p2p.system.tasks import cancel_all, spawn
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.gangs import gang_ports
from p2p.worker.launch import gang_interface
from p2p.worker.leader_errors import NO_ANSWER

log = logging.getLogger(__name__)
PROBE_SECONDS = 3.0
OTHERS_SECONDS = 0.1  # for the less preferred addresses, once one has worked
MOST_CONNECTIONS = 256
NONCE_BYTES, PROOF_BYTES = 16, 32
OTHER_MACHINE = "another machine has that address"
TRANSLATED = "only through NAT, which Gloo and NCCL cannot use"


class RouteProber:
    def __init__(self, node: str, dispatcher: DispatcherClient, host: str, *, only_host: bool) -> None:
        """`host` is this node's preferred address. With `only_host`, the node listens on no other."""
        self._node, self._dispatcher, self._host, self._only_host = node, dispatcher, host, only_host

    async def run(self) -> None:
        while True:
            await self._dispatcher.summoned.wait()
            self._dispatcher.summoned.clear()
            try:
                await self._take_part()
            except NO_ANSWER as error:  # the leader summons this node again
                log.info("a test of routes was interrupted: %s", error)
            except OSError as error:
                log.warning("gangs avoid this node, because it cannot listen for a test of routes: %s", error)

    async def _take_part(self) -> None:
        others = [] if self._only_host else await asyncio.to_thread(gang_interface.own_addresses)
        addresses = tuple(dict.fromkeys([self._host, *others]))[:MOST_ADDRESSES]
        tasks: set[asyncio.Task[None]] = set()
        with gang_ports.one_port(self._host if self._only_host else "") as bound:
            listener = ProbeListener(bound.getsockname()[1], secrets.token_bytes(32), addresses)
            async with answering(bound, listener.key):
                try:
                    while (probes := await self._dispatcher.next_probes(self._node, listener)) is not None:
                        if probes:
                            spawn(tasks, self._measure(probes))
                finally:
                    await cancel_all(tasks)

    async def _measure(self, probes: list[RouteProbe]) -> None:
        """Reports results as they come, so that no gang waits for the timeout of a route that it does not need."""
        left = {asyncio.ensure_future(probe(target)) for target in probes}
        try:
            while left:
                done, left = await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
                await self._dispatcher.report_routes(self._node, [task.result() for task in done])
        except NO_ANSWER as error:  # the leader asks again
            log.info("the results of a test of routes were not delivered: %s", error)
        finally:
            await cancel_all(left)


async def probe(target: RouteProbe) -> ProbeResult:
    """Tests whether this node can connect to another as the members of a gang do.

    Two sites may use the same private addresses, so a connection alone proves nothing. The prober sends random bytes,
    and the listener signs them with a key that the leader has passed on. Nothing else is sent in either direction.

    The listener also signs the address at which it was reached. Gloo and NCCL tell their peers the addresses of their
    own interfaces, so they cannot use a route on which NAT changes the destination.

    Tries all addresses of the target concurrently.
    """
    addresses = target.listener.addresses
    tries = [asyncio.ensure_future(_why_not(address, target.listener)) for address in addresses]
    try:
        for task in tries:
            if not await task:
                await asyncio.wait(tries, timeout=OTHERS_SECONDS)
                break
        problems = {address: task.result() for address, task in zip(addresses, tries, strict=True) if task.done()}
    finally:
        await cancel_all(tries)
    if working := tuple(address for address, problem in problems.items() if not problem):
        return ProbeResult(target.node, working)
    return ProbeResult(target.node, (), ", ".join(f"{address}: {why}" for address, why in list(problems.items())[:2]))


async def _why_not(address: str, listener: ProbeListener) -> str:
    nonce = secrets.token_bytes(NONCE_BYTES)
    try:
        async with asyncio.timeout(PROBE_SECONDS):
            reader, writer = await asyncio.open_connection(address, listener.port)
            try:
                writer.write(nonce)
                answer = await reader.readexactly(2 * PROOF_BYTES)
            finally:
                writer.transport.abort()
    except TimeoutError:
        return "no response"
    except asyncio.IncompleteReadError:
        return OTHER_MACHINE
    except (socket.gaierror, ValueError):
        return "the name does not resolve"
    except OSError as error:
        return os.strerror(error.errno).lower() if error.errno else "no connection"
    expected = _proof(listener.key, nonce, writer.get_extra_info("peername")[0])
    if not hmac.compare_digest(answer[:PROOF_BYTES], expected[:PROOF_BYTES]):
        return OTHER_MACHINE
    return "" if answer == expected else TRANSLATED


@asynccontextmanager
async def answering(bound: socket.socket, key: bytes) -> AsyncIterator[None]:
    """Answers probes on this socket, and closes it at the end."""
    tasks: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(tasks) < MOST_CONNECTIONS:
            spawn(tasks, _answer(reader, writer, key)).add_done_callback(lambda _: writer.close())
        else:
            writer.close()

    server = await asyncio.start_server(accept, sock=bound, backlog=MOST_CONNECTIONS)
    try:
        yield
    finally:
        server.close()
        await cancel_all(tasks)


async def _answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, key: bytes) -> None:
    with suppress(OSError, asyncio.IncompleteReadError):
        async with asyncio.timeout(PROBE_SECONDS):
            writer.write(_proof(key, await reader.readexactly(NONCE_BYTES), writer.get_extra_info("sockname")[0]))
            await reader.read(1)  # the side that closes first would keep the port in TIME_WAIT


def _proof(key: bytes, nonce: bytes, address: str) -> bytes:
    parsed = ip_address(address)
    packed = (getattr(parsed, "ipv4_mapped", None) or parsed).packed
    return hmac.digest(key, nonce, "sha256") + hmac.digest(key, nonce + packed, "sha256")
