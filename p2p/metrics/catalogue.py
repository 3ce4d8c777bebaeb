"""Every metric of this project: its name, kind, labels, who reports it, and what it means. Tests compare the page, the
table in docs/monitoring.md, the alert rules and the dashboard with this list.

Names follow https://prometheus.io/docs/practices/naming/: base units, `_total` for counters, `_ratio` for shares. No
label holds an id that anybody could make up. The values of a label are a fixed set, except for kinds of jobs (the first
`MAX_KINDS` get a name, the rest share `OTHER`), routes (as templates) and the GPUs of this node.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

MAX_KINDS = 64
OTHER = "other"

Sort = Literal["gauge", "counter", "histogram"]
# Which nodes report it: every node; one with a copy of the journal (a voter or a learner); a voter; the leader alone; a
# node that runs jobs; one that has GPUs. All voters report the same figures of the queue, so use the leader's or the
# largest, never the sum. A learner does not, since its counters would jump while it catches up.
ReportedBy = Literal["node", "copy", "voter", "leader", "worker", "gpu"]

# Why an attempt failed. Outside workers may report any cause: one that is not listed here counts as OTHER.
REASONS = (
    "exit", "timeout", "cuda_oom", "memory_limit", "out_of_memory", "gpu_memory", "spawn_failed", "runner_lost",
    "runner_stopped", "machine_restarted", "lease_lapsed", "lease_lost", "never_started", "no_sign_of_life",
    "preempted", "drained", "cancelled", "stale", "files_missing", "setup_failed", "outputs_not_stored", OTHER,
)  # fmt: skip
# Causes that every cluster meets sooner or later start as 0, because `rate` and `increase` miss the start of a series.
FORESEEN_REASONS = ("exit", "timeout", "lease_lapsed")
TRACES = ("sent", "dropped", "failed")
NOTICES = ("told", "put_off", "given_up", "dropped")
LAPSES = ("lease_lapsed", "timeout", "never_started", "no_sign_of_life")


class Family(NamedTuple):
    """One metric. `name` is the one used in PromQL; that of a histogram has no ``_bucket``."""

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
    _family("p2p_node_info", "gauge", "Who this is; always 1", "node", "cluster_id", "version"),
    _family("p2p_ready", "gauge", "1 if GET /ready answers 200"),
    _family("p2p_scrape_errors_total", "counter", "Parts of this page that were left out, by part", "part"),
    _family("p2p_alerts", "gauge", "Alerts that stand on this node", "severity"),
    _family("p2p_alert_notices_total", "counter",
            "What this node had to say of alerts to webhooks and the command: told, put off until one answers, given "
            "up because one refused it, or dropped because too much waited", "outcome"),
    _family("p2p_alert_notices_waiting", "gauge", "What it has still to say to them"),
    # -- the queue
    _family("p2p_jobs", "gauge", "Jobs by state", "state", "kind", by="voter"),
    _family("p2p_oldest_pending_job_age_seconds", "gauge",
            "Age of the oldest pending job; a kind whose oldest is not among the 20,000 oldest of all is left out",
            "kind", by="voter"),
    _family("p2p_job_events_total", "counter",
            "Jobs submitted, completed, failed, cancelled or retried since the queue was made", "kind", "event",
            by="voter"),
    _family("p2p_last_completion_timestamp_seconds", "gauge", "When a job last completed, in unix seconds",
            by="voter"),
    _family("p2p_array_members_to_come", "gauge", "Members of job arrays that are not made yet", by="voter"),
    _family("p2p_claims_granted_total", "counter", "Attempts that were given to a worker", "kind", by="voter"),
    _family("p2p_attempts_started_total", "counter", "Attempts whose process started", "kind", by="voter"),
    _family("p2p_attempts_failed_total", "counter", "Attempts that failed, whether or not another follows",
            "kind", "reason", by="voter"),
    _family("p2p_attempts_released_total", "counter", "Attempts that went back to pending unspent", "kind", by="voter"),
    _family("p2p_job_wait_seconds", "histogram",
            "From the moment a job could have been placed to its claim, since this process started", "kind",
            by="voter"),
    _family("p2p_job_run_seconds", "histogram",
            "From the start of an attempt's process to its end, however it ended, since this process started", "kind",
            by="voter"),
    # -- the leader's desk
    _family("p2p_leases", "gauge", "Attempts in progress, each under a lease", by="leader"),
    _family("p2p_parked_claims", "gauge", "Claims of workers that wait for work", by="leader"),
    _family("p2p_stuck_jobs", "gauge", "Attempts in progress for an hour without a sign of life, or otherwise stuck",
            by="leader"),
    _family("p2p_workers", "gauge", "Workers by whether they were heard of within a lease", "state", by="leader"),
    _family("p2p_marked_nodes", "gauge", "Nodes that get nothing new", "mark", by="leader"),
    _family("p2p_claims_answered_total", "counter", "Claims of workers that this leader answered", "answer"),
    _family("p2p_claimed_jobs_total", "counter", "Jobs that this leader handed out with those answers"),
    _family("p2p_leases_lost_total", "counter", "Attempts that this leader gave up because their lease had lapsed"),
    _family("p2p_attempts_reaped_total", "counter", "Attempts that this leader's reaper gave up", "reason"),
    # -- leading
    _family("p2p_is_leader", "gauge", "1 on the node that leads and answers"),
    _family("p2p_has_leader", "gauge", "1 if this node knows who leads"),
    _family("p2p_is_voter", "gauge", "1 if this node votes"),
    _family("p2p_leader_changes_total", "counter", "Other leaders, or other terms of one, that became known here"),
    _family("p2p_elections_started_total", "counter", "Candidacies of this node"),
    _family("p2p_elections_won_total", "counter", "Candidacies of this node that won"),
    _family("p2p_elections_lost_total", "counter", "Candidacies of this node that were lost or given up"),
    _family("p2p_leaderships_lost_total", "counter", "How often this node led and had to stop"),
    _family("p2p_voters", "gauge", "Voters by what gossip says of them here", "state", by="copy"),
    _family("p2p_learners", "gauge", "Standbys, and members that are catching up to vote", by="copy"),
    _family("p2p_quorum", "gauge", "How many voters must answer for anything to be written", by="copy"),
    # -- the journal
    _family("p2p_journal_term", "gauge", "The newest term this node knows"),
    _family("p2p_journal_last_index", "gauge", "Newest entry in this node's log", by="copy"),
    _family("p2p_journal_commit_index", "gauge", "Newest entry known here to be on a majority's disks", by="copy"),
    _family("p2p_journal_applied_index", "gauge", "Newest entry that is applied to the queue here", by="copy"),
    _family("p2p_journal_unapplied_entries", "gauge", "Committed entries that are not applied here yet", by="copy"),
    _family("p2p_journal_follower_lag_entries", "gauge", "How far the slowest follower is behind", by="leader"),
    _family("p2p_journal_log_entries", "gauge", "Entries this node keeps in its log", by="copy"),
    _family("p2p_journal_entries_since_snapshot", "gauge", "Entries applied behind the newest snapshot", by="copy"),
    _family("p2p_journal_bytes_since_snapshot", "gauge", "Bytes of entries applied since the newest snapshot, or start",
            by="copy"),
    _family("p2p_journal_snapshot_index", "gauge", "Entry up to which the newest snapshot reaches; 0: there is none",
            by="copy"),
    _family("p2p_journal_snapshot_timestamp_seconds", "gauge", "When the newest snapshot was made, in unix seconds",
            by="copy"),
    _family("p2p_journal_snapshot_bytes", "gauge", "Size of the newest snapshot", by="copy"),
    _family("p2p_journal_store_bytes", "gauge", "Size of the journal's and the queue's files with their write-ahead "
            "logs", "store"),
    _family("p2p_journal_commit_seconds", "histogram", "From a proposal on this leader to its answer"),
    _family("p2p_journal_fsync_seconds", "histogram", "One durable write to this node's journal"),
    _family("p2p_journal_waiting_proposals", "gauge", "Proposals that wait for the write before them"),
    _family("p2p_journal_waiting_bytes", "gauge", "Their size"),
    _family("p2p_journal_refused_proposals_total", "counter", "Proposals refused because too many waited"),
    _family("p2p_journal_messages_dropped_total", "counter", "Messages of voters dropped because too many waited"),
    _family("p2p_journal_unfit", "gauge", "1 if this node must not lead, say because its disk is full"),
    # -- links and requests between nodes
    _family("p2p_links", "gauge", "Links that stand with other nodes", "channel"),
    _family("p2p_link_messages_total", "counter", "Messages over links", "direction"),
    _family("p2p_link_messages_dropped_total", "counter", "Messages given up because a link was full or gone"),
    _family("p2p_link_dials_total", "counter", "Links this node tried to open"),
    _family("p2p_link_failures_total", "counter", "Dials that failed, links that broke, and refused greetings", "what"),
    _family("p2p_peer_requests_total", "counter", "HTTP requests to other nodes"),
    _family("p2p_peer_request_failures_total", "counter", "Those without a good answer", "reason"),
    _family("p2p_clock_skew_seconds", "gauge", "Largest difference to the clock of a linked node, when its link began"),
    # -- gossip
    _family("p2p_members", "gauge", "Members as this node sees them, itself among them", "state"),
    _family("p2p_gossip_health_score", "gauge",
            "Lifeguard's local health: 0 is well, 8 is a node that hears nothing in time"),
    _family("p2p_gossip_probes_total", "counter", "Members this node probed"),
    _family("p2p_gossip_probe_failures_total", "counter", "Probes that nobody answered, directly or through others"),
    _family("p2p_gossip_probe_seconds", "histogram", "Round trip of direct probes that were answered"),
    _family("p2p_gossip_suspicions_total", "counter", "Suspicions of a member that this node believed"),
    _family("p2p_gossip_deaths_total", "counter", "Members that this node came to take for dead"),
    _family("p2p_gossip_refutations_total", "counter", "Rumours of its own death that this node refuted"),
    _family("p2p_gossip_malformed_total", "counter", "Gossip messages that made no sense"),
    # -- the worker
    _family("p2p_worker_running_attempts", "gauge", "Attempts that run here now", by="worker"),
    _family("p2p_worker_outbox_ends", "gauge", "Ends of attempts that no leader has taken yet", by="worker"),
    _family("p2p_worker_runner_up", "gauge", "1 while the runner answers", by="worker"),
    _family("p2p_worker_jobs_pulled_total", "counter", "Jobs this worker was given", by="worker"),
    _family("p2p_worker_pull_failures_total", "counter", "Claims of this worker without an answer", by="worker"),
    _family("p2p_worker_attempts_started_total", "counter", "Processes that this worker saw start", by="worker"),
    _family("p2p_worker_attempts_ended_total", "counter",
            "Attempts of this worker whose end a leader has taken: completed, or why not", "reason", by="worker"),
    _family("p2p_worker_reports_refused_total", "counter", "Ends that the leader refused: others had the job by then",
            by="worker"),
    # -- files
    _family("p2p_file_trees", "gauge", "Folders of files that are complete on this node"),
    _family("p2p_file_store_bytes", "gauge", "Space that files take on its disk; what several folders share is there "
            "once"),
    _family("p2p_file_store_limit_bytes", "gauge", "Space that they may take: the setting files.disk_share"),
    _family("p2p_file_fetches", "gauge", "Folders that this node is fetching from others"),
    _family("p2p_file_fetched_bytes_total", "counter", "Bytes that it has fetched from them"),
    _family("p2p_file_versions_short", "gauge", "Versions of names that fewer nodes have than asked", by="leader"),
    # -- GPUs of this node
    _family("p2p_gpu_reading_up", "gauge", "1 while NVML answers", by="gpu"),
    _family("p2p_gpu_healthy", "gauge", "1 if the GPU is offered to jobs", *_GPU, by="gpu"),
    _family("p2p_gpu_utilization_ratio", "gauge", "Share of the last moment in which it computed", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_size_bytes", "gauge", "Its memory", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_used_bytes", "gauge", "Memory in use, by whomever", *_GPU, by="gpu"),
    _family("p2p_gpu_memory_free_bytes", "gauge", "Memory that a further job could get", *_GPU, by="gpu"),
    _family("p2p_gpu_temperature_celsius", "gauge", "Its temperature", *_GPU, by="gpu"),
    _family("p2p_gpu_ecc_uncorrected_errors", "gauge", "Uncorrected ECC errors since its last reset", *_GPU, by="gpu"),
    _family("p2p_gpu_processes", "gauge", "Processes that hold some of its memory", *_GPU, by="gpu"),
    # -- the process and its machine
    _family("p2p_loop_turns_total", "counter", "Turns of a background loop", "loop"),
    _family("p2p_loop_errors_total", "counter", "Failed turns of a background loop", "loop"),
    _family("p2p_loop_last_turn_timestamp_seconds", "gauge", "When it last took a turn, in unix seconds", "loop"),
    _family("p2p_daemon_state", "gauge", "1 for the state the daemon is in", "daemon", "state"),
    _family("p2p_daemon_restarts_total", "counter", "Restarts of a daemon", "daemon"),
    _family("p2p_event_loop_lag_seconds", "histogram", "How late a timer of the event loop rang, five times a second"),
    _family("p2p_event_loop_lag_max_seconds", "gauge", "The worst of the last minute"),
    _family("p2p_http_requests_total", "counter", "Requests answered, by route template",
            "route", "method", "status"),
    _family("p2p_http_request_seconds", "histogram", "Time to answer; not of what is held open on purpose", "route"),
    _family("p2p_http_requests_in_progress", "gauge", "Requests being answered now, held ones among them"),
    _family("p2p_event_listeners", "gauge", "Connections to GET /events"),
    _family("p2p_event_log_dropped_total", "counter", "Events not written to the logs because the disk was too slow"),
    _family("p2p_traces_total", "counter",
            "Traces of ended jobs: sent to the collector, dropped because too many waited, or failed", "outcome"),
    _family("p2p_disk_free_bytes", "gauge", "Free space under the data directory"),
    _family("p2p_disk_size_bytes", "gauge", "Size of that file system"),
    _family("p2p_disk_low", "gauge", "1 while submits are refused for want of disk space"),
)  # fmt: skip

CATALOGUE: dict[str, Family] = {family.name: family for family in FAMILIES}
