"""Builds a node's reporting: the event log, alert notifications, status, traces and metrics."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence

from coordination.event_log import EventLog
from coordination.jobs.records import JobRecord
from p2p.access import untrusted
from p2p.monitoring.alerting import alert_watch
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.status.node_status import NodeStatus
from p2p.node.parts import NodeParts, StartError, log, version


async def start_events_and_alerts(node: NodeParts) -> None:
    settings = node.settings
    node.event_log = EventLog(settings.log_dir, node.cluster_id)
    node.on_stop.append(node.event_log.close)
    node.bus.subscribe(node.event_log.on_events, joined=True)
    node.notifier = AlertNotifier(
        settings.alerts,
        settings.node_id,
        on_settled=node.alerts.mark_notified,
        standing=node.alerts.standing,
        smtp=settings.smtp,
    )
    await node.notifier.start()
    node.on_stop.append(lambda: _stop_alerts(node))
    node.bus.subscribe(node.notifier.on_events, joined=True)
    saved, received_ms = await asyncio.to_thread(alert_watch.load, settings.data_dir)
    # A node that starts for the first time needs no earlier events.
    node.leader_events.begin_at(node.clock.now_ms() if received_ms is None else received_ms)
    node.bus.subscribe(node.leader_events.on_events, joined=True)
    node.alerts.restore(saved, node.clock.now_ms())


async def _stop_alerts(node: NodeParts) -> None:
    await node.notifier.stop()
    if isinstance(watch := node.loops.get(alert_watch.AlertWatchLoop.name), alert_watch.AlertWatchLoop):
        await watch.save()


def build_status(node: NodeParts, traces: dict[str, int] | None) -> None:
    node.status = NodeStatus(
        node.settings,
        version(),
        node.info,
        cluster=node.cluster,
        driver=node.driver,
        leadership=node.leadership,
        peers=node.peers,
        dispatcher=node.dispatcher,
        alerts=node.alerts,
        history=node.history,
        loops=node.loops,
        queue_status=lambda: node.operations.queue_status(),  # noqa: PLW0108 - it is created later
        traces=traces,
        stopping=lambda: node.shutdown.requested,
        is_untrusted=lambda name: untrusted.is_untrusted(node.access, name),
    )


def start_tracing(node: NodeParts) -> dict[str, int] | None:
    """Starts the export of traces if it is configured, and returns their counts by outcome. Raises StartError if the
    required package is missing."""
    tracing = node.settings.tracing
    if tracing.otlp_endpoint is None:
        return None
    try:
        from p2p.monitoring.tracing import TraceExporter
    except ImportError:
        install = "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http"
        if tracing.otlp_endpoint == os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
            # Machines often set this standard variable for every program.
            log.warning("OTEL_EXPORTER_OTLP_ENDPOINT is set, and no traces are written: %s", install)
            return None
        raise StartError(
            f"tracing.otlp_endpoint: traces need a package that is not installed: {install}, or leave it out"
        ) from None

    def records(jobs: Sequence[str]) -> list[JobRecord]:
        return node.read(lambda reader: [record for job in jobs if (record := reader.job(job)) is not None]).result()

    tracer = TraceExporter(
        tracing, node.settings.node_id, version(), leads=lambda: node.dispatcher.leads, records=records
    )
    node.on_stop.append(lambda: asyncio.to_thread(tracer.stop))
    node.bus.subscribe(tracer.on_events, joined=True)
    tracer.start()
    return tracer.ends


def start_metrics(node: NodeParts) -> None:
    node.metrics = MeasuredParts(
        node=node.status,
        read=node.read,
        store=node.journal,
        files=node.files,
        supervisor=node.supervisor,
        queue_stats=node.queue_stats,
        event_log=node.event_log,
        notices=lambda: (node.notifier.stats, node.notifier.waiting()),
    )
    node.bus.subscribe(node.metrics.counts.on_events, joined=True)
    node.metrics.lag.start()
    node.on_stop.append(node.metrics.lag.stop)
