"""Declares every metric: its name, type, labels, description, and which nodes report it. Tests compare ``/metrics``,
the table in docs/reference/metrics.md, the alert rules and the dashboard with this list.

Names follow https://prometheus.io/docs/practices/naming/: base units, `_total` for counters, `_ratio` for fractions.
Label values are a fixed set, except for job kinds (the first `MAX_KINDS` are named, the rest share `OTHER`), route
templates, pools and this node's GPUs. No label contains an id that a client can choose.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

MAX_KINDS = 64
OTHER = "other"

Sort = Literal["gauge", "counter", "histogram"]
# Which nodes report a metric. "copy" means voters and learners. All voters report the same queue metrics, so use the
# leader's value or the maximum, never the sum. Learners omit them, because their counters jump while they catch up.
ReportedBy = Literal["node", "copy", "voter", "leader", "worker", "gpu"]

# Why an attempt failed. External workers may report any reason, and an unlisted one counts as OTHER.
REASONS = (
    "exit", "timeout", "cuda_oom", "memory_limit", "out_of_memory", "gpu_memory", "spawn_failed", "runner_lost",
    "runner_stopped", "machine_restarted", "lease_lapsed", "lease_lost", "never_started", "no_sign_of_life",
    "preempted", "drained", "cancelled", "stale", "files_missing", "setup_failed", "outputs_not_stored",
    "secret_missing", "image_missing", "idle", "gpu_failed", "hung", "gpu_uuids", "hub_cache_miss", "input_not_found",
    "disk_quota", "needs_log_files", "after_pause", "incomplete_result", OTHER,
)  # fmt: skip
# Reasons that occur in every cluster are initialized to 0, because `rate` and `increase` miss the start of a series.
FORESEEN_REASONS = ("exit", "timeout", "lease_lapsed")
TRACES = ("sent", "dropped", "failed")
NOTICES = ("told", "put_off", "given_up", "dropped")
LAPSES = ("lease_lapsed", "timeout", "never_started", "no_sign_of_life")


class Family(NamedTuple):
    """One metric. `name` is its PromQL name, without ``_bucket`` for a histogram."""

    name: str
    sort: Sort
    help: str
    labels: tuple[str, ...] = ()
    teller: ReportedBy = "node"


def _family(name: str, sort: Sort, help: str, *labels: str, by: ReportedBy = "node") -> Family:
    assert (sort == "counter") == name.endswith("_total"), name
    return Family(name, sort, help, labels, by)


_GPU = ("gpu", "uuid", "model")

FAMILIES: tuple[Family, ...] = (
    # -- the node
    _family("p2p_node_info", "gauge", "Identity and version of this node; always 1", "node", "cluster_id", "version"),
    _family("p2p_ready", "gauge", "1 if GET /ready returns 200"),
    _family("p2p_scrape_errors_total", "counter", "Groups of metrics that were omitted from a scrape", "part"),
    _family("p2p_alerts", "gauge", "Active alerts on this node", "severity"),
    _family("p2p_alert_notices_total", "counter",
            "Alert notifications by outcome: told (delivered), put_off (deferred), given_up (rejected by the "
            "receiver) or dropped (queue full)", "outcome"),
    _family("p2p_alert_notices_waiting", "gauge", "Alert notifications waiting for delivery"),
    # -- the queue
    _family("p2p_jobs", "gauge", "Jobs by state", "state", "kind", by="voter"),
    _family("p2p_oldest_pending_job_age_seconds", "gauge",
            "Age of the oldest pending job of each kind, among the 20,000 oldest pending jobs", "kind", by="voter"),
    _family("p2p_job_events_total", "counter",
            "Jobs submitted, completed, failed, cancelled or retried since the cluster was created", "kind", "event",
            by="voter"),
    _family("p2p_last_completion_timestamp_seconds", "gauge", "Unix time of the latest job completion", by="voter"),
    _family("p2p_array_members_to_come", "gauge", "Runs of arrays that have not been created yet", by="voter"),
    _family("p2p_claims_granted_total", "counter", "Attempts assigned to a worker", "kind", by="voter"),
    _family("p2p_attempts_started_total", "counter", "Attempts whose process started", "kind", by="voter"),
    _family("p2p_attempts_failed_total", "counter", "Failed attempts, including those that were retried", "kind",
            "reason", by="voter"),
    _family("p2p_attempts_released_total", "counter", "Attempts requeued without counting as a failure", "kind",
            by="voter"),
    _family("p2p_job_wait_seconds", "histogram", "Time from a job becoming pending to its claim", "kind", by="voter"),
    _family("p2p_job_run_seconds", "histogram", "Running time of attempts' processes, whatever their outcome", "kind",
            by="voter"),
    _family("p2p_job_time_seconds", "gauge",
            "Time of unfinished jobs and of those that finished in the last day (500 at most), by part of their "
            "timelines", "kind", "part", by="voter"),
    # -- the dispatcher
    _family("p2p_leases", "gauge", "Attempts in progress, each under a lease", by="leader"),
    _family("p2p_jobs_over_quota", "gauge", "Pending jobs that wait for their user's quota", by="leader"),
    _family("p2p_parked_claims", "gauge", "Claims waiting for a job", by="leader"),
    _family("p2p_stuck_jobs", "gauge", "Attempts that count as stuck, such as those inactive for an hour", by="leader"),
    _family("p2p_hung_jobs", "gauge", "Running jobs that are suspected to hang", by="leader"),
    _family("p2p_workers", "gauge", "Workers that were in contact within one lease (heard), or not (silent)", "state",
            by="leader"),
    _family("p2p_marked_nodes", "gauge", "Nodes that are cordoned or draining", "mark", by="leader"),
    _family("p2p_claims_answered_total", "counter",
            "Claims that this node responded to as leader, with jobs or with nothing", "answer"),
    _family("p2p_claimed_jobs_total", "counter", "Jobs that this node assigned as leader"),
    _family("p2p_leases_lost_total", "counter",
            "Attempts that this node abandoned as leader because their lease expired"),
    _family("p2p_attempts_reaped_total", "counter", "Attempts that this node's reaper abandoned", "reason"),
    # -- pools
    _family("p2p_pool_machines", "gauge", "Machines of each pool that are not released", "pool", "state", by="leader"),
    _family("p2p_pool_max_machines", "gauge", "Maximum number of machines of each pool", "pool", by="leader"),
    _family("p2p_pool_failing", "gauge", "1 if the pool's last machine or its provider's list has failed", "pool",
            by="leader"),
    _family("p2p_pool_spent", "gauge", "Money that each pool has spent since it was added", "pool", by="leader"),
    _family("p2p_pool_budget", "gauge", "Budget of each pool that has one", "pool", by="leader"),
    # -- leadership
    _family("p2p_is_leader", "gauge", "1 if this node is the leader and serves requests"),
    _family("p2p_has_leader", "gauge", "1 if this node knows the leader"),
    _family("p2p_is_voter", "gauge", "1 if this node is a voter"),
    _family("p2p_leader_changes_total", "counter", "Changes of leader or of the leader's term seen by this node"),
    _family("p2p_elections_started_total", "counter", "Elections that this node started"),
    _family("p2p_elections_won_total", "counter", "Elections that this node won"),
    _family("p2p_elections_lost_total", "counter", "Elections that this node lost or abandoned"),
    _family("p2p_leaderships_lost_total", "counter", "Times that this node lost the leadership"),
    _family("p2p_voters", "gauge", "Voters by their gossip state, as seen by this node", "state", by="copy"),
    _family("p2p_learners", "gauge", "Standbys, and nodes that are catching up to vote", by="copy"),
    _family("p2p_quorum", "gauge", "Number of voters needed to commit a write", by="copy"),
    # -- the journal
    _family("p2p_journal_term", "gauge", "Latest term known to this node"),
    _family("p2p_journal_last_index", "gauge", "Index of the last entry in this node's log", by="copy"),
    _family("p2p_journal_commit_index", "gauge", "Highest index that this node knows to be committed", by="copy"),
    _family("p2p_journal_applied_index", "gauge", "Highest index applied to this node's queue", by="copy"),
    _family("p2p_journal_unapplied_entries", "gauge", "Committed entries that this node has not applied yet",
            by="copy"),
    _family("p2p_journal_follower_lag_entries", "gauge", "Entries by which the slowest follower is behind",
            by="leader"),
    _family("p2p_journal_log_entries", "gauge", "Entries in this node's log", by="copy"),
    _family("p2p_journal_entries_since_snapshot", "gauge", "Entries applied since the latest snapshot", by="copy"),
    _family("p2p_journal_bytes_since_snapshot", "gauge", "Bytes applied since the latest snapshot or the node's start",
            by="copy"),
    _family("p2p_journal_snapshot_index", "gauge", "Last index in the latest snapshot, or 0 if there is none",
            by="copy"),
    _family("p2p_journal_snapshot_timestamp_seconds", "gauge", "Unix time of the latest snapshot", by="copy"),
    _family("p2p_journal_snapshot_bytes", "gauge", "Size of the latest snapshot", by="copy"),
    _family("p2p_journal_store_bytes", "gauge", "Size of the journal and queue databases, with their write-ahead logs",
            "store"),
    _family("p2p_journal_commit_seconds", "histogram", "Time from a proposal on the leader to its result"),
    _family("p2p_journal_fsync_seconds", "histogram", "Duration of durable writes to this node's journal"),
    _family("p2p_journal_waiting_proposals", "gauge", "Proposals waiting for the previous write"),
    _family("p2p_journal_waiting_bytes", "gauge", "Total size of the waiting proposals"),
    _family("p2p_journal_refused_proposals_total", "counter", "Proposals rejected because too many were waiting"),
    _family("p2p_journal_messages_dropped_total", "counter", "Raft messages dropped because too many were waiting"),
    _family("p2p_journal_unfit", "gauge", "1 if this node cannot be the leader, for example because its disk is full"),
    # -- links and requests between nodes
    _family("p2p_links", "gauge", "Open WebSocket links to other nodes", "channel"),
    _family("p2p_link_messages_total", "counter", "Messages sent or received over links", "direction"),
    _family("p2p_link_messages_dropped_total", "counter", "Messages dropped because a link was full or closed"),
    _family("p2p_link_dials_total", "counter", "Attempts by this node to open a link"),
    _family("p2p_link_failures_total", "counter", "Failed connection attempts, broken links and rejected handshakes",
            "what"),
    _family("p2p_peer_requests_total", "counter", "HTTP requests to other nodes"),
    _family("p2p_peer_request_failures_total", "counter", "Failed HTTP requests to other nodes", "reason"),
    _family("p2p_clock_skew_seconds", "gauge", "Largest clock difference to a linked node, measured when linking"),
    # -- gossip
    _family("p2p_members", "gauge", "Nodes by their gossip state, including this node", "state"),
    _family("p2p_gossip_health_score", "gauge", "Lifeguard's local health score, from 0 (healthy) to 8 (very slow)"),
    _family("p2p_gossip_probes_total", "counter", "Probes sent by this node"),
    _family("p2p_gossip_probe_failures_total", "counter", "Probes with no direct or indirect response"),
    _family("p2p_gossip_probe_seconds", "histogram", "Round-trip time of successful direct probes"),
    _family("p2p_gossip_suspicions_total", "counter", "Times that this node marked a node as suspect"),
    _family("p2p_gossip_deaths_total", "counter", "Times that this node marked a node as dead"),
    _family("p2p_gossip_refutations_total", "counter", "Claims of its own failure that this node refuted"),
    _family("p2p_gossip_malformed_total", "counter", "Malformed gossip messages received"),
    # -- the worker
    _family("p2p_worker_running_attempts", "gauge", "Attempts running on this node", by="worker"),
    _family("p2p_worker_outbox_ends", "gauge", "Results that the leader has not accepted yet", by="worker"),
    _family("p2p_worker_runner_up", "gauge", "1 if the runner responds", by="worker"),
    _family("p2p_worker_jobs_pulled_total", "counter", "Jobs assigned to this worker", by="worker"),
    _family("p2p_worker_pull_failures_total", "counter", "Claims by this worker that got no response", by="worker"),
    _family("p2p_worker_attempts_started_total", "counter", "Job processes started on this worker", by="worker"),
    _family("p2p_worker_attempts_ended_total", "counter",
            "Results that the leader accepted from this worker, by outcome", "reason", by="worker"),
    _family("p2p_worker_reports_refused_total", "counter", "Results rejected because the job had been reassigned",
            by="worker"),
    # -- files
    _family("p2p_file_trees", "gauge", "Complete file trees stored on this node"),
    _family("p2p_file_store_bytes", "gauge", "Disk space used by stored files, counting shared content once"),
    _family("p2p_file_store_limit_bytes", "gauge", "Disk space allowed for stored files by files.disk_share"),
    _family("p2p_file_fetches", "gauge", "File trees that this node is downloading from other nodes"),
    _family("p2p_file_fetched_bytes_total", "counter", "Bytes downloaded from other nodes"),
    _family("p2p_file_versions_short", "gauge", "Versions of named files with too few copies", by="leader"),
    # -- GPUs of this node
    _family("p2p_gpu_reading_up", "gauge", "1 if NVML responds", by="gpu"),
    _family("p2p_gpu_healthy", "gauge", "1 if the GPU is offered to jobs", *_GPU, by="gpu"),
    _family("p2p_gpu_utilization_ratio", "gauge", "GPU utilization in the latest sample", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_size_bytes", "gauge", "Total GPU memory", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_used_bytes", "gauge", "GPU memory used by all processes", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_free_bytes", "gauge", "GPU memory available to new jobs", *_GPU, by="gpu"),
    _family("p2p_gpu_temperature_celsius", "gauge", "GPU temperature", *_GPU, by="gpu"),
    _family("p2p_gpu_ecc_uncorrected_errors", "gauge", "Uncorrected ECC errors since the last reset", *_GPU, by="gpu"),
    _family("p2p_gpu_processes", "gauge", "Processes that hold memory on the GPU", *_GPU, by="gpu"),
    # -- the process and its machine
    _family("p2p_loop_turns_total", "counter", "Iterations of a background loop", "loop"),
    _family("p2p_loop_errors_total", "counter", "Failed iterations of a background loop", "loop"),
    _family("p2p_loop_last_turn_timestamp_seconds", "gauge", "Unix time of a background loop's latest iteration",
            "loop"),
    _family("p2p_daemon_state", "gauge", "1 for the daemon's current state", "daemon", "state"),
    _family("p2p_daemon_restarts_total", "counter", "Restarts of a daemon", "daemon"),
    _family("p2p_event_loop_lag_seconds", "histogram", "Lateness of an event loop timer, sampled five times a second"),
    _family("p2p_event_loop_lag_max_seconds", "gauge", "Largest event loop lag in the last minute"),
    _family("p2p_http_requests_total", "counter", "HTTP requests served, by route template", "route", "method",
            "status"),
    _family("p2p_http_request_seconds", "histogram", "HTTP response time, excluding long polls and streams", "route"),
    _family("p2p_http_requests_in_progress", "gauge", "HTTP requests in progress, including long polls and streams"),
    _family("p2p_event_listeners", "gauge", "Open connections to GET /events"),
    _family("p2p_event_log_dropped_total", "counter", "Events not written to the logs because the disk was too slow"),
    _family("p2p_traces_total", "counter", "Traces of finished jobs: sent, dropped (queue full) or failed", "outcome"),
    _family("p2p_disk_free_bytes", "gauge", "Free space on the data directory's file system"),
    _family("p2p_disk_size_bytes", "gauge", "Size of the data directory's file system"),
    _family("p2p_disk_low", "gauge", "1 if submissions are rejected for lack of disk space"),
)  # fmt: skip

CATALOGUE: dict[str, Family] = {family.name: family for family in FAMILIES}
