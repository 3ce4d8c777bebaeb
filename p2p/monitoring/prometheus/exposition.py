"""Renders the metrics. Reads each part on the thread that owns it, omits parts that fail, and counts the failures.

A part is omitted as a whole, because half a metric family would look as if series had ended. The queue is omitted if
its reader is busy for longer than `QUEUE_SECONDS`. Concurrent requests share one rendering.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping

from prometheus_client import CollectorRegistry
from prometheus_client.core import Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.gc_collector import GCCollector
from prometheus_client.process_collector import ProcessCollector

from coordination.reads.reader import QueueReader
from p2p.monitoring.prometheus import consensus, machine, work
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.prometheus.renderer import Encoder, Renderer, text_of
from p2p.system.tasks import cancel_all

log = logging.getLogger(__name__)

QUEUE_SECONDS = 2.0  # a scrape times out after ten
LOG_AGAIN_SECONDS = 300.0

Part = Callable[[MeasuredParts, Renderer], None]

# By the name under which failures are counted. The parts of the second list read files.
ON_THE_LOOP: dict[str, Part] = {
    "node": machine.add_node,
    "leading": consensus.add_leadership,
    "journal": consensus.add_journal,
    "links": consensus.add_links,
    "gossip": consensus.add_gossip,
    "desk": work.add_dispatcher,
    "worker": work.add_worker,
    "files": machine.add_files,
    "gpus": machine.add_gpus,
    "loops": machine.add_loops,
    "http": machine.add_http,
}
IN_A_THREAD: dict[str, Part] = {"snapshots": consensus.add_snapshots, "disk": machine.add_disk}
QUEUE, ATTEMPTS = "queue", "attempts"


class Exposition:
    """`page` must be called on the event loop."""

    def __init__(self, parts: MeasuredParts, *of_features: Mapping[str, Part]) -> None:
        self._parts = parts
        self._on_the_loop = {name: part for more in (ON_THE_LOOP, *of_features) for name, part in more.items()}
        registry = CollectorRegistry(auto_describe=False)
        self._process_collectors = (ProcessCollector(registry=None), GCCollector(registry=registry))
        self.errors = dict.fromkeys((*self._on_the_loop, *IN_A_THREAD, QUEUE, ATTEMPTS), 0)
        self._logged_at: dict[str, float] = {}
        self._rendering: dict[str, asyncio.Task[bytes]] = {}  # by content type

    async def page(self, accept: str = "") -> tuple[bytes, str]:
        """(text, content type), in the first format of the ``Accept`` header that is supported."""
        encoder, kind = choose_encoder(accept)
        rendering = self._rendering.get(kind)
        if rendering is None:
            rendering = self._rendering[kind] = asyncio.create_task(self._render(encoder), name="metrics")
            rendering.add_done_callback(lambda done: self._rendering.pop(kind, None))
        return await asyncio.shield(rendering), kind

    async def _render(self, encoder: Encoder) -> bytes:
        whole_page = Renderer()
        for name, part in self._on_the_loop.items():
            self._add(whole_page, name, part)
        if self._parts.votes():
            self._add(whole_page, ATTEMPTS, work.add_attempts)
            await self._add_queue(whole_page)
        return await asyncio.to_thread(self._finish, whole_page, encoder)

    async def stop(self) -> None:
        """Cancels the pages that are being rendered."""
        await cancel_all(self._rendering.values())

    def _add(self, whole_page: Renderer, name: str, part: Part) -> None:
        page = Renderer()
        try:
            part(self._parts, page)
        except Exception as error:  # whatever the error, the rest of the page is rendered
            self._failed(name, error)
        else:
            whole_page.merge(page)

    async def _add_queue(self, whole_page: Renderer) -> None:
        def read(reader: QueueReader) -> Renderer:
            page = Renderer()
            work.add_queue(self._parts, reader, page)
            return page

        try:
            async with asyncio.timeout(QUEUE_SECONDS):
                whole_page.merge(await asyncio.wrap_future(self._parts.read(read)))
        except Exception as error:  # the reader is busy, or gone, or the file cannot be read
            self._failed(QUEUE, error)

    def _failed(self, name: str, error: Exception) -> None:
        self.errors[name] += 1
        now = time.monotonic()
        if now - self._logged_at.get(name, float("-inf")) >= LOG_AGAIN_SECONDS:
            self._logged_at[name] = now
            log.warning("the metrics omit %s: %s: %s", name, type(error).__name__, error)

    def _finish(self, whole_page: Renderer, encoder: Encoder) -> bytes:
        """Runs in a thread."""
        for name, part in IN_A_THREAD.items():
            self._add(whole_page, name, part)
        whole_page.add_all("p2p_scrape_errors_total", self.errors.items())
        metrics: list[Metric] = whole_page.families()
        for collector in self._process_collectors:
            metrics.extend(collector.collect())
        return text_of(metrics, encoder)
