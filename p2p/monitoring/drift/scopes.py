"""Which settings and environment variables would change the cluster's behaviour when the leader changes.

A test fails for a setting that is not listed here, and for a variable that the leader's code reads.
"""

from __future__ import annotations


def _section(section: str, *names: str) -> set[str]:
    return {f"{section}.{name}" for name in names}


# fmt: off
# Compared, but never shown: these can contain credentials or personal addresses.
SECRET_SETTINGS = frozenset({
    *_section("alerts", "webhooks", "command", "emails"),
    *_section("smtp", "username", "password"),
    "tracing.otlp_endpoint", "archive.url",
})
# The leader's value applies to the whole cluster.
LEADER_SETTINGS = SECRET_SETTINGS | {
    *_section("cluster", "voter_target", "standbys", "profile", "preempt", "preempt_after_seconds", "steady_seconds",
              "young_steady_seconds", "replace_dead_after_seconds"),
    *_section("queue", "lease_seconds", "heartbeat_seconds", "max_unfinished", "keep_finished", "keep_finished_hours"),
    *_section("reaper", "interval_seconds", "stale_job_threshold_seconds", "stuck_job_threshold_seconds",
              "gpu_idle_seconds", "max_jobs_to_reap_per_cycle"),
    *_section("placement", "group_weights", "preempt_gap", "preempt_after_seconds"),
    *_section("populator", "enabled", "interval_seconds", "totals"),
    *_section("health", "interval_seconds", "queue_depth", "queue_depth_seconds", "stuck_jobs", "failure_rate",
              "failure_rate_least", "idle_seconds"),
    *_section("alerts", "job_channels", "min_severity", "timeout_seconds", "give_up_seconds", "repeat_seconds",
              "calm_seconds"),
    *_section("smtp", "host", "port", "security", "sender", "user_domain", "allowed_domains"),
    *_section("files", "copies", "replace_after_seconds"),
    *_section("archive", "interval_seconds", "keep_hours"),
    "tracing.sample",
}
# Local, except that the leader passes its values on to the machines of pools. They are compared if there is a pool.
POOL_SETTINGS = frozenset({"cluster.max_clock_skew_seconds", "files.undeclared_outputs_mb", "files.share_urls"})
LOCAL_SETTINGS = frozenset({
    "node_id", "host", "port", "advertise", "peers", "voter", "priority", "spot", "pool", "adopt", "data_dir",
    "log_dir", "resources", "worker", "local_reads", "plain_http_networks", "start_wait_seconds",
    "auth_token", "auth_token_file", "tls_cert", "tls_key", "tls_ca",  # a node with the wrong ones cannot join
    "jobs_file", "alerts.webhook_file", "smtp.password_file",  # the content is compared, and the path is not
    "smtp.ca_file", "alerts.no_leader_seconds",
    "queue.min_free_disk_mb",  # the leader applies it to submissions, but it describes the node's own disk
    *_section("cluster", "lost_seconds", "snapshot_entries", "keep_entries"),
    *_section("files", "capacity_mb", "disk_share", "keep_unused_hours", "bandwidth_mb", "cache_disk_share"),
    *_section("spot_notices", "provider", "endpoint", "notice_seconds"),
    *_section("work", "max_jobs", "job_user", "shared_paths", "claim_wait_seconds", "log_cap_mb", "drain_on_sigterm",
              "notice_seconds", "ends_at", "memory_policy", "memory_headroom", "memory_cgroup", "container_engine",
              "keep_folders", "keep_folders_hours", "keep_folders_disk_share", "gpu_sample_seconds",
              "gpu_deadline_seconds", "gpu_memory_policy", "avoid_occupied_gpus"),
})

TIMEOUT_VARIABLES = "RINGRIFT_*_TIMEOUT"
# OpenTelemetry's library reads these. They are compared as secrets if tracing is on.
TRACING_VARIABLES = ("OTEL_SERVICE_NAME", "OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_TRACES_HEADERS")
LEADER_VARIABLES = (
    TIMEOUT_VARIABLES, *TRACING_VARIABLES,
    "OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_SDK_DISABLED",  # compared as tracing.otlp_endpoint
)
LOCAL_VARIABLES = (
    "P2P_NODE_ID", "P2P_CONTAINER_ENGINE", "RINGRIFT_CLUSTER_AUTH_TOKEN", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE",
    "OTEL_RESOURCE_ATTRIBUTES",  # usually names the host
    # How a machine reaches webhooks, the archive and the providers of pools. Each may have its own route and login,
    # and a failure has its own alert.
    "PATH", "HOME", "*_PROXY", "SSL_CERT_*", "AWS_*", "GOOGLE_*", "AZURE_*", "FSSPEC_*", "KUBECONFIG",
)
# fmt: on
