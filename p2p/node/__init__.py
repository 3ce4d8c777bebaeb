"""Assembles a node. `Node.start` lists the steps in order, and `Node.stop` undoes them in reverse order.

Each step is a function in this package that adds its parts to `parts.NodeParts` and registers how to stop them.
`leadership_change` handles the gain and loss of leadership, and `shutdown` handles requests to stop. Jobs continue
under the runner while the node is down, and the next start adopts them. `output` writes the node's log.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Sequence

from config.settings import Settings
from coordination.events import Event, EventType
from p2p.access.cluster_token import why_unfit
from p2p.node import certificates, consensus, credentials, daemons, host, lost, reporting, serving, worker
from p2p.node.feature import NodeFeature
from p2p.node.lost import ClusterLost
from p2p.node.parts import NodeParts, StartError, log, version
from p2p.node.shutdown import ShutdownRequested
from p2p.startup import allocator

__all__ = ["ClusterLost", "Node", "StartError", "version"]


class Node(NodeParts):
    """One node, from start to stop. Callers need only `run`; tests also use `start` and `stop`."""

    def __init__(self, settings: Settings, features: Sequence[NodeFeature], founding_objection: str = "") -> None:
        super().__init__(settings)
        self.founding_objection = founding_objection or why_unfit(self.token.current)
        self._features = features

    async def start(self) -> None:
        """Starts the node. Raises StartError with a message for the operator."""
        await host.lock_data_dir(self)
        self.on_stop.append(lambda: lost.stop_runner(self))
        listener = await host.bind_port(self)
        await reporting.start_events_and_alerts(self)  # early, so that a node can report why it stops
        await certificates.load(self)
        await consensus.open_queue(self)  # peer client, journal, queue state and dispatcher
        credentials.enforce_lock_out(self)
        await host.open_files(self)
        await host.watch_quota(self)
        await credentials.follow_rotations(self)
        await certificates.keep_ca_file(self)
        reporting.build_status(self, reporting.start_tracing(self))
        daemons.build(self)
        reporting.start_metrics(self)
        for feature in self._features:
            feature.register(self)
        if self.settings.worker:
            await worker.start_gpu_sampler(self)
        await serving.serve_http(self, listener, self._features)
        await consensus.join_cluster(self)  # a leader resigns before anything above is stopped
        if self.hardware is not None:  # only a worker has it
            pull_loop = worker.build(self, self.hardware, await worker.find_site(self))
            for feature in self._features:
                feature.register_worker(self, pull_loop)
        daemons.start(self)
        lost.watch(self)
        self.on_stop.append(self.shutdown.watch_wall_time())
        serving.serve_in_process(self)
        joined = {"node": self.settings.node_id, "version": version()}
        self.bus.publish([Event(EventType.NODE_JOINED, self.clock.now_ms(), joined)])
        gc.collect()
        gc.freeze()
        allocator.give_back()

    async def stop(self) -> None:
        """Undoes the steps of `start` in reverse order. Also works after a start that failed part way."""
        while self.on_stop:
            result = self.on_stop.pop()()
            if asyncio.iscoroutine(result):
                await result

    async def run(self, *, ready: Callable[[Node], None] = lambda node: None) -> None:
        """Starts the node, waits for a signal or ``/admin/shutdown``, and stops it. Raises ClusterLost."""
        self.shutdown.handle_signals()
        try:
            await self.start()
            ready(self)
            await self.shutdown.wait()
            await self.shutdown.drain(self.departure, self.poll_provider)
            if self.lost:
                raise ClusterLost(self.lost)
            log.info("stopping; running jobs continue under the runner")
            if self.rejection:
                raise StartError(self.rejection)
        except ShutdownRequested:
            pass  # requested during the start
        finally:
            await self.stop()

    async def stops_within(self, seconds: float) -> bool:
        return await self.shutdown.comes_within(seconds)
