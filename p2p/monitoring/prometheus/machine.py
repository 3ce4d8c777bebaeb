"""Metrics about this node: its process, GPUs, disk, files, loops, daemons and HTTP requests."""

from __future__ import annotations

from collections import Counter

from coordination.alert_catalogue import SEVERITIES
from coordination.daemon_types import DaemonState
from p2p.loops.file_alerts import FileAlertsLoop
from p2p.monitoring.prometheus.catalogue import NOTICES, TRACES
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.prometheus.renderer import Renderer
from p2p.system import disk_space

MIB = 1 << 20


def add_node(parts: MeasuredParts, page: Renderer) -> None:
    settings = parts.node.settings
    page.add("p2p_node_info", 1, settings.node_id, parts.node.cluster.cluster, parts.node.version)
    page.add("p2p_ready", parts.node.not_ready() is None)
    standing = Counter(str(alert["severity"]) for alert in parts.node.alerts.standing())
    page.add_all("p2p_alerts", ((severity, standing[severity]) for severity in SEVERITIES))
    notices, waiting = parts.notices()
    page.add_all("p2p_alert_notices_total", ((outcome, notices.get(f"alerts_{outcome}", 0)) for outcome in NOTICES))
    page.add("p2p_alert_notices_waiting", waiting)
    page.add("p2p_event_log_dropped_total", parts.event_log.dropped)
    traces = parts.node.traces or {}
    page.add_all("p2p_traces_total", ((outcome, traces.get(outcome, 0)) for outcome in TRACES))
    page.add_histogram("p2p_event_loop_lag_seconds", parts.lag.lags.look())
    page.add("p2p_event_loop_lag_max_seconds", parts.lag.worst_seconds())


def add_gpus(parts: MeasuredParts, page: Renderer) -> None:
    """The newest GPU reading; nothing on a node without GPUs. Figures that NVML does not report are left out."""
    reading = parts.node.node_info.gpu_reading()
    if not reading.sampled or not (reading.gpus or reading.error):
        return
    page.add("p2p_gpu_reading_up", reading.error is None)
    free = parts.node.node_info.gpu_free(reading)
    for index, gpu in enumerate(reading.gpus):
        labels = (str(index), gpu.uuid, gpu.model)
        page.add("p2p_gpu_healthy", gpu.healthy, *labels)
        page.add("p2p_gpu_memory_size_bytes", gpu.memory_mb * MIB, *labels)
        page.add("p2p_gpu_memory_used_bytes", gpu.used_mb * MIB, *labels)
        page.add("p2p_gpu_memory_free_bytes", free.get(gpu.uuid, 0) * MIB, *labels)
        page.add("p2p_gpu_processes", gpu.processes, *labels)
        if gpu.utilization is not None:
            page.add("p2p_gpu_utilization_ratio", gpu.utilization / 100, *labels)
        if gpu.temperature is not None:
            page.add("p2p_gpu_temperature_celsius", gpu.temperature, *labels)
        if gpu.uncorrected is not None:
            page.add("p2p_gpu_ecc_uncorrected_errors", gpu.uncorrected, *labels)


def add_loops(parts: MeasuredParts, page: Renderer) -> None:
    for name, loop in parts.node.loops.items():
        page.add("p2p_loop_turns_total", loop.runs, name)
        page.add("p2p_loop_errors_total", loop.errors, name)
        if loop.last_run_time is not None:
            page.add("p2p_loop_last_turn_timestamp_seconds", loop.last_run_time, name)
    for daemon in parts.supervisor.daemons.values():
        page.add("p2p_daemon_restarts_total", daemon.restarts, str(daemon.type))
        for state in DaemonState:
            page.add("p2p_daemon_state", daemon.state is state, str(daemon.type), str(state))


def add_http(parts: MeasuredParts, page: Renderer) -> None:
    traffic = parts.traffic
    for labels, n in traffic.requests.items():
        page.add("p2p_http_requests_total", n, *labels)
    for route, durations in traffic.durations.items():
        page.add_histogram("p2p_http_request_seconds", durations.look(), route)
    page.add("p2p_http_requests_in_progress", traffic.in_progress)
    page.add("p2p_event_listeners", traffic.listeners())


def add_disk(parts: MeasuredParts, page: Renderer) -> None:
    """Calls the file system, so it must not run on the event loop."""
    disk = disk_space.usage(parts.node.settings.data_dir)
    page.add("p2p_disk_free_bytes", disk.free)
    page.add("p2p_disk_size_bytes", disk.total)
    page.add("p2p_disk_low", parts.node.dispatcher.submitter.disk_low)
    page.add("p2p_file_store_limit_bytes", parts.node.settings.files.disk_share * disk.total)


def add_files(parts: MeasuredParts, page: Renderer) -> None:
    files = parts.files
    page.add("p2p_file_trees", files.store.count)
    page.add("p2p_file_store_bytes", files.store.used_bytes)
    page.add("p2p_file_fetches", len(files.fetches.left))
    page.add("p2p_file_fetched_bytes_total", files.fetches.bytes_fetched)
    watch = parts.node.loops.get(FileAlertsLoop.name)
    if isinstance(watch, FileAlertsLoop) and watch.short is not None and parts.node.dispatcher.leads:
        page.add("p2p_file_versions_short", watch.short)
