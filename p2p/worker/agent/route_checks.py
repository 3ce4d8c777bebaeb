"""Measures routes to other nodes while the leader places a gang (`coordination.leader.route_checks`).

The node's own port cannot be used for that: it may be open on loopback only, and a firewall may treat it differently
from the ports of gangs. So the node listens on one of those ports until the leader has no more use for it.
"""

from __future__ import annotations

import asyncio
import logging
import secrets

from coordination.leader.route_checks import MOST_ADDRESSES, Listener, Probe
from p2p.system.tasks import cancel_all, spawn
from p2p.worker import gang_interface, route_probe
from p2p.worker.agent import gang_ports
from p2p.worker.agent.dispatcher_client import NO_ANSWER, DispatcherClient

log = logging.getLogger(__name__)


class RouteChecks:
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
            listener = Listener(bound.getsockname()[1], secrets.token_bytes(32), addresses)
            async with route_probe.answering(bound, listener.key):
                try:
                    while (probes := await self._dispatcher.next_probes(self._node, listener)) is not None:
                        if probes:
                            spawn(tasks, self._measure(probes))
                finally:
                    await cancel_all(tasks)

    async def _measure(self, probes: list[Probe]) -> None:
        """Reports results as they come, so that no gang waits for the timeout of a route that it does not need."""
        left = {asyncio.ensure_future(route_probe.probe(probe)) for probe in probes}
        try:
            while left:
                done, left = await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
                await self._dispatcher.report_routes(self._node, [one.result() for one in done])
        except NO_ANSWER as error:  # the leader asks again
            log.info("the results of a test of routes were not delivered: %s", error)
        finally:
            await cancel_all(left)
