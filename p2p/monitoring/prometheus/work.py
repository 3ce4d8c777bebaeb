"""Metrics about the queue, the leader's dispatcher and this node's worker."""

from __future__ import annotations

import time

from coordination.jobs.states import JobState
from coordination.leader.monitoring import queue_stats
from coordination.leader.monitoring.queue_stats import BOUNDS_SECONDS
from coordination.reads.reader import QueueReader
from coordination.reads.timeline.account import PARTS
from p2p.loops.job_reaper import JobReaperLoop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.monitoring.alerting.health_monitor import HealthMonitorLoop
from p2p.monitoring.prometheus.catalogue import FORESEEN_REASONS, LAPSES, OTHER
from p2p.monitoring.prometheus.parts import MeasuredParts, reason_of
from p2p.monitoring.prometheus.renderer import Renderer
from p2p.system.histograms import HistogramSnapshot

EVENTS = ("submitted", "completed", "failed", "cancelled", "retried")
OLDEST_ROWS = 20_000  # oldest pending jobs that are read to find the oldest of each kind: 20 ms at most


def add_queue(parts: MeasuredParts, reader: QueueReader, page: Renderer) -> None:
    """Runs on the reading thread, and reads one consistent state of the queue."""
    kinds, now = parts.kinds, time.time()
    counts, totals = reader.counts_by_kind(), reader.totals()
    known = {kind for _, kind, _ in counts} | {kind for kind, _ in totals}
    for kind in sorted(known):  # export zeros, so that a missing series means an error
        for job_state in JobState:
            page.add("p2p_jobs", 0, str(job_state), kinds(kind))
        for event in EVENTS:
            page.add("p2p_job_events_total", totals.get((kind, event), 0), kinds(kind), event)
    for state, kind, n in counts:
        page.add("p2p_jobs", n, state, kinds(kind))
    pending = {kind for state, kind, n in counts if state == "pending"}
    ages: dict[str, float] = {}
    for kind, created_ms in reader.oldest_pending_by_kind(pending, OLDEST_ROWS).items():
        label = kinds(kind)
        ages[label] = max(ages.get(label, 0.0), now - created_ms / 1000)
    page.add_all("p2p_oldest_pending_job_age_seconds", ages.items())
    for kind, spent in reader.timelines.totals(round(now * 1000)).items():
        for part in PARTS:
            page.add("p2p_job_time_seconds", spent[part] / 1000, kinds(kind), part)
    if (last := reader.last_completion_ms()) is not None:
        page.add("p2p_last_completion_timestamp_seconds", last / 1000)


def add_attempts(parts: MeasuredParts, page: Renderer) -> None:
    """Counters of the queue's events since this process started."""
    page.add("p2p_array_members_to_come", parts.node.dispatcher.state.array_backlog)
    names = {
        "claimed": "p2p_claims_granted_total",
        "started": "p2p_attempts_started_total",
        "released": "p2p_attempts_released_total",
    }
    for kind in parts.kinds.known():
        for name in names.values():
            page.add(name, 0, kind)
        for reason in FORESEEN_REASONS:
            page.add("p2p_attempts_failed_total", 0, kind, reason)
    for (what, kind), n in dict(parts.counts.attempts).items():
        page.add(names[what], n, kind)
    for (kind, reason), n in dict(parts.counts.failed).items():
        page.add("p2p_attempts_failed_total", n, kind, reason)
    durations = (("p2p_job_wait_seconds", parts.queue_stats.waits()), ("p2p_job_run_seconds", parts.queue_stats.runs()))
    for name, by_kind in durations:
        for kind, histogram in by_kind.items():
            label = OTHER if kind == queue_stats.OTHER else parts.kinds(kind)
            page.add_histogram(
                name, HistogramSnapshot(BOUNDS_SECONDS, histogram.cumulative, histogram.sum_seconds), label
            )


def add_dispatcher(parts: MeasuredParts, page: Renderer) -> None:
    """The leader's gauges, and this node's counters from the times when it led."""
    dispatcher = parts.node.dispatcher
    page.add_all("p2p_claims_answered_total", dispatcher.placement.claims.items())
    page.add("p2p_claimed_jobs_total", dispatcher.placement.jobs_handed_out)
    reaper = parts.node.loops.get(JobReaperLoop.name)
    reaped = reaper.stats if reaper is not None else {}
    page.add("p2p_leases_lost_total", reaped.get("lease_lapsed", 0))
    page.add_all("p2p_attempts_reaped_total", ((why, reaped.get(why, 0)) for why in LAPSES))
    if not dispatcher.leads:
        return
    leases, now = dispatcher.leases, dispatcher.mono_ms()
    page.add("p2p_leases", len(leases.by_job))
    page.add("p2p_hung_jobs", len(leases.suspected()))
    page.add("p2p_jobs_over_quota", dispatcher.rounds.planner.jobs_over_quota())
    page.add("p2p_parked_claims", dispatcher.rounds.parked_claims())
    active = sum(now - at <= leases.lease_ms for at in leases.seen_at.values())
    page.add("p2p_workers", active, "heard")
    page.add("p2p_workers", len(leases.seen_at) - active, "silent")
    for mark in ("cordoned", "draining"):
        page.add("p2p_marked_nodes", sum(given == mark for given in dispatcher.rounds.unschedulable.values()), mark)
    health = parts.node.loops.get(HealthMonitorLoop.name)
    if isinstance(health, HealthMonitorLoop) and health.stuck_jobs is not None:
        page.add("p2p_stuck_jobs", health.stuck_jobs)


def add_worker(parts: MeasuredParts, page: Renderer) -> None:
    worker = parts.node.loops.get(WorkerPullLoop.name)
    if not isinstance(worker, WorkerPullLoop):
        return
    stats = worker.stats
    page.add("p2p_worker_running_attempts", worker.running_jobs())
    page.add("p2p_worker_outbox_ends", worker.outbox_depth)
    page.add("p2p_worker_runner_up", worker.runner.connected)
    page.add("p2p_worker_jobs_pulled_total", stats["jobs_pulled"])
    page.add("p2p_worker_pull_failures_total", stats["pull_failures"])
    page.add("p2p_worker_attempts_started_total", stats["attempts_started"])
    page.add("p2p_worker_reports_refused_total", stats["reports_refused"])
    page.add("p2p_worker_attempts_ended_total", worker.ended["completed"], "completed")
    for cause, n in worker.ended.items():
        if cause != "completed":
            page.add("p2p_worker_attempts_ended_total", n, reason_of(cause))
