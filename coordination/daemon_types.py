"""The names of the daemons a node supervises."""

from __future__ import annotations

from enum import StrEnum


class DaemonType(StrEnum):
    """A background loop by name; the value is what ``/daemons/{type}`` and the logs use."""

    QUEUE_POPULATOR = "queue_populator"
    JOB_REAPER = "job_reaper"
    WORKER_PULL = "worker_pull"
    QUEUE_MAINTENANCE = "queue_maintenance"
    SCHEDULER = "scheduler"
    HEALTH_MONITOR = "health_monitor"
    GPU_WATCH = "gpu_watch"
    GPU_RECORDER = "gpu_recorder"
    PROCESS_WATCH = "process_watch"
    NODE_HISTORY = "node_history"
    ALERT_WATCH = "alert_watch"
    TLS_WATCH = "tls_watch"
    SPOT_NOTICES = "spot_notices"
    FILE_REPORT = "file_report"
    FILE_KEEPER = "file_keeper"
    FILE_COPIES = "file_copies"
    FILE_ALERTS = "file_alerts"
    ARCHIVE = "archive"
    DEPARTURE = "departure"
    ACCESS_SYNC = "access_sync"
    AUDIT_LOG = "audit_log"
    LOCK_OUT = "lock_out"
    JOB_NOTIFICATIONS = "job_notifications"
    SERVICE_PROBES = "service_probes"
    POOLS = "pools"
    TOKEN_WATCH = "token_watch"  # noqa: S105 - a name


class DaemonState(StrEnum):
    """stopped -> running <-> backoff -> failed. An operator can stop or start a daemon in any state."""

    STOPPED = "stopped"
    RUNNING = "running"
    BACKOFF = "backoff"
    FAILED = "failed"
