"""The names of the daemons a node supervises."""

from __future__ import annotations

from enum import StrEnum


class DaemonType(StrEnum):
    """A background loop by name; the value is what ``/daemons/{type}`` and the logs use. A node starts
    and lists its loops in this order, and stops them in reverse."""

    QUEUE_POPULATOR = "queue_populator"
    JOB_REAPER = "job_reaper"
    QUEUE_MAINTENANCE = "queue_maintenance"
    SERVICE_PROBES = "service_probes"
    SCHEDULER = "scheduler"
    HEALTH_MONITOR = "health_monitor"
    NODE_HISTORY = "node_history"
    FLEET_HISTORY = "fleet_history"
    ALERT_WATCH = "alert_watch"
    JOB_NOTIFICATIONS = "job_notifications"
    FILE_REPORT = "file_report"
    FILE_KEEPER = "file_keeper"
    FILE_COPIES = "file_copies"
    FILE_ALERTS = "file_alerts"
    POOLS = "pools"
    AUDIT_LOG = "audit_log"
    ACCESS_SYNC = "access_sync"
    LOCK_OUT = "lock_out"
    DEPARTURE = "departure"
    SPOT_NOTICES = "spot_notices"
    ARCHIVE = "archive"
    TOKEN_WATCH = "token_watch"  # noqa: S105 - a name
    TLS_WATCH = "tls_watch"
    WORKER_PULL = "worker_pull"
    GPU_RECORDER = "gpu_recorder"
    PROCESS_WATCH = "process_watch"
    HANG_WATCH = "hang_watch"
    GPU_WATCH = "gpu_watch"


class DaemonState(StrEnum):
    """stopped -> running <-> backoff -> failed. An operator can stop or start a daemon in any state."""

    STOPPED = "stopped"
    RUNNING = "running"
    BACKOFF = "backoff"
    FAILED = "failed"
