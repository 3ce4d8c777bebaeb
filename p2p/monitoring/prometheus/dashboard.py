"""The Grafana dashboard (config/monitoring/grafana-dashboard.json) as rows of panels.
`p2p.monitoring.prometheus.document` writes it.

It has three variables: the data source, the cluster, and the nodes of the cluster. Metrics that all voters share are
shown once, as the leader reports it (the `p2p:…` sums of the rules).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

WIDTH, HEIGHT = 24, 8
CLUSTER = 'cluster=~"$cluster"'
NODE = 'cluster=~"$cluster", instance=~"$instance"'
RATE = "$__rate_interval"
LEADS = "and on (cluster, instance) (p2p_is_leader == 1)"


class Panel(NamedTuple):
    """A graph, or one number. `queries` are (PromQL, legend); `unit` is Grafana's."""

    title: str
    unit: str
    queries: tuple[tuple[str, str], ...]
    kind: str = "timeseries"
    width: int = 8
    about: str = ""


def _quantiles(name: str, scope: str, *by: str, q: tuple[float, ...] = (0.5, 0.99)) -> tuple[tuple[str, str], ...]:
    legend = " ".join(f"{{{{{label}}}}}" for label in by)
    sums = ", ".join(("le", *by))
    return tuple(
        (f"histogram_quantile({x}, sum by ({sums}) (rate({name}_bucket{{{scope}}}[{RATE}])))", f"p{x * 100:g} {legend}")
        for x in q
    )


def _leader_rate(name: str, by: str) -> str:
    """A rate of a counter that all voters share, as the leader reports it."""
    return f"max by ({by}) (sum by (cluster, instance, {by}) (rate({name}{{{CLUSTER}}}[{RATE}])) {LEADS})"


ROWS: tuple[tuple[str, tuple[Panel, ...]], ...] = (
    (
        "At a glance",
        (
            Panel("Leaders", "none", ((f"sum(p2p_is_leader{{{CLUSTER}}})", ""),), "stat", 4),
            Panel("Nodes up", "none", ((f'sum(up{{job="p2p", {CLUSTER}}})', ""),), "stat", 4),
            Panel("Pending", "none", ((f'sum(p2p:jobs{{state="pending", {CLUSTER}}})', ""),), "stat", 4),
            Panel("Running", "none", ((f'sum(p2p:jobs{{state="running", {CLUSTER}}})', ""),), "stat", 4),
            Panel("Stuck", "none", ((f"sum(p2p_stuck_jobs{{{CLUSTER}}})", ""),), "stat", 4),
            Panel("Active alerts", "none", ((f"sum(p2p_alerts{{{CLUSTER}}})", ""),), "stat", 4),
        ),
    ),
    (
        "The queue",
        (
            Panel("Jobs by state", "none", ((f"p2p:jobs{{{CLUSTER}}}", "{{state}}"),)),
            Panel("Jobs per second", "ops", ((_leader_rate("p2p_job_events_total", "event"), "{{event}}"),)),
            Panel(
                "Age of the oldest pending job",
                "s",
                ((f"max by (kind) (p2p_oldest_pending_job_age_seconds{{{CLUSTER}}})", "{{kind}}"),),
            ),
            Panel(
                "Wait time",
                "s",
                _quantiles("p2p_job_wait_seconds", CLUSTER, "kind", q=(0.5, 0.9)),
                about="Time from a job becoming pending to its claim",
            ),
            Panel("Run time", "s", _quantiles("p2p_job_run_seconds", CLUSTER, "kind", q=(0.5, 0.9))),
            Panel(
                "Failed attempts per second, by reason",
                "ops",
                ((_leader_rate("p2p_attempts_failed_total", "reason"), "{{reason}}"),),
            ),
            Panel(
                "Claims",
                "none",
                (
                    (f"sum(p2p_parked_claims{{{CLUSTER}}})", "waiting"),
                    (f"sum(p2p_leases{{{CLUSTER}}})", "leases"),
                    (f"sum by (state) (p2p_workers{{{CLUSTER}}})", "workers {{state}}"),
                ),
            ),
            Panel(
                "Leases lost and reaped per hour",
                "none",
                (
                    (f"sum(increase(p2p_leases_lost_total{{{CLUSTER}}}[1h]))", "leases lost"),
                    (f"sum by (reason) (increase(p2p_attempts_reaped_total{{{CLUSTER}}}[1h]))", "reaped: {{reason}}"),
                ),
            ),
            Panel(
                "Claims granted per second",
                "ops",
                ((_leader_rate("p2p_claims_granted_total", "kind"), "{{kind}}"),),
            ),
        ),
    ),
    (
        "Leadership and the journal",
        (
            Panel("Leader", "none", ((f"p2p_is_leader{{{NODE}}}", "{{instance}}"),)),
            Panel(
                "Term, and leader changes per hour",
                "none",
                (
                    (f"max by (cluster) (p2p_journal_term{{{CLUSTER}}})", "term"),
                    (f"max by (cluster) (increase(p2p_leader_changes_total{{{CLUSTER}}}[1h]))", "changes"),
                    (f"sum by (cluster) (increase(p2p_elections_started_total{{{CLUSTER}}}[1h]))", "elections"),
                ),
            ),
            Panel(
                "Voters",
                "none",
                (
                    (f"max by (state) (p2p_voters{{{CLUSTER}}})", "{{state}}"),
                    (f"max(p2p_quorum{{{CLUSTER}}})", "quorum"),
                ),
            ),
            Panel("Commit latency", "s", _quantiles("p2p_journal_commit_seconds", NODE, "instance")),
            Panel("fsync latency", "s", _quantiles("p2p_journal_fsync_seconds", NODE, "instance")),
            Panel("Waiting proposals", "none", ((f"p2p_journal_waiting_proposals{{{NODE}}}", "{{instance}}"),)),
            Panel(
                "Entries behind",
                "none",
                (
                    (f"p2p_journal_unapplied_entries{{{NODE}}}", "unapplied {{instance}}"),
                    (f"p2p_journal_follower_lag_entries{{{CLUSTER}}}", "slowest follower"),
                ),
            ),
            Panel(
                "Entries since the latest snapshot",
                "none",
                ((f"p2p_journal_entries_since_snapshot{{{NODE}}}", "{{instance}}"),),
            ),
            Panel("Database size", "bytes", ((f"p2p_journal_store_bytes{{{NODE}}}", "{{store}} {{instance}}"),)),
        ),
    ),
    (
        "Nodes",
        (
            Panel("Nodes by state", "none", ((f"max by (state) (p2p_members{{{CLUSTER}}})", "{{state}}"),)),
            Panel("Gossip health (0 is best)", "none", ((f"p2p_gossip_health_score{{{NODE}}}", "{{instance}}"),)),
            Panel("Probe round trips", "s", _quantiles("p2p_gossip_probe_seconds", NODE, "instance")),
            Panel(
                "Event loop lag, one-minute maximum",
                "s",
                ((f"p2p_event_loop_lag_max_seconds{{{NODE}}}", "{{instance}}"),),
            ),
            Panel(
                "Requests per second",
                "reqps",
                ((f"sum by (status) (rate(p2p_http_requests_total{{{NODE}}}[{RATE}]))", "{{status}}"),),
            ),
            Panel("Response time", "s", _quantiles("p2p_http_request_seconds", NODE, "route", q=(0.99,))),
            Panel("CPU", "percentunit", ((f"rate(process_cpu_seconds_total{{{NODE}}}[{RATE}])", "{{instance}}"),)),
            Panel("Memory", "bytes", ((f"process_resident_memory_bytes{{{NODE}}}", "{{instance}}"),)),
            Panel(
                "Free disk",
                "percentunit",
                ((f"p2p_disk_free_bytes{{{NODE}}} / p2p_disk_size_bytes{{{NODE}}}", "{{instance}}"),),
            ),
            Panel("Attempts running", "none", ((f"p2p_worker_running_attempts{{{NODE}}}", "{{instance}}"),)),
            Panel("Undelivered results", "none", ((f"p2p_worker_outbox_ends{{{NODE}}}", "{{instance}}"),)),
            Panel(
                "Connection failures per second",
                "ops",
                (
                    (f"sum by (what) (rate(p2p_link_failures_total{{{NODE}}}[{RATE}]))", "{{what}}"),
                    (f"sum by (reason) (rate(p2p_peer_request_failures_total{{{NODE}}}[{RATE}]))", "HTTP {{reason}}"),
                ),
            ),
        ),
    ),
    (
        "Files",
        (
            Panel(
                "File store usage",
                "percentunit",
                ((f"p2p_file_store_bytes{{{NODE}}} / p2p_file_store_limit_bytes{{{NODE}}}", "{{instance}}"),),
            ),
            Panel(
                "Fetched from other nodes",
                "Bps",
                ((f"rate(p2p_file_fetched_bytes_total{{{NODE}}}[{RATE}])", "{{instance}}"),),
            ),
            Panel(
                "Downloads in progress, and under-replicated files",
                "none",
                (
                    (f"p2p_file_fetches{{{NODE}}}", "{{instance}}"),
                    (f"max(p2p_file_versions_short{{{CLUSTER}}})", "too few copies"),
                ),
            ),
        ),
    ),
    (
        "GPUs",
        (
            Panel("Utilisation", "percentunit", ((f"p2p_gpu_utilization_ratio{{{NODE}}}", "{{instance}} {{gpu}}"),)),
            Panel(
                "Memory in use",
                "percentunit",
                (
                    (
                        f"p2p_gpu_memory_used_bytes{{{NODE}}} / p2p_gpu_memory_size_bytes{{{NODE}}}",
                        "{{instance}} {{gpu}}",
                    ),
                ),
            ),
            Panel("Memory free for jobs", "bytes", ((f"p2p_gpu_memory_free_bytes{{{NODE}}}", "{{instance}} {{gpu}}"),)),
            Panel("Temperature", "celsius", ((f"p2p_gpu_temperature_celsius{{{NODE}}}", "{{instance}} {{gpu}}"),)),
            Panel("Offered to jobs", "none", ((f"p2p_gpu_healthy{{{NODE}}}", "{{instance}} {{gpu}} {{model}}"),)),
            Panel(
                "Uncorrected ECC errors",
                "none",
                ((f"p2p_gpu_ecc_uncorrected_errors{{{NODE}}}", "{{instance}} {{gpu}}"),),
            ),
        ),
    ),
)

_SOURCE = {"type": "prometheus", "uid": "${datasource}"}


def _panel(panel: Panel, number: int, x: int, y: int) -> dict[str, Any]:
    height = HEIGHT // 2 if panel.kind == "stat" else HEIGHT
    return {
        "id": number,
        "type": panel.kind,
        "title": panel.title,
        "description": panel.about,
        "datasource": _SOURCE,
        "gridPos": {"x": x, "y": y, "w": panel.width, "h": height},
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "options": {"legend": {"displayMode": "list", "placement": "bottom"}} if panel.kind == "timeseries" else {},
        "targets": [
            {"refId": chr(ord("A") + n), "datasource": _SOURCE, "expr": expr, "legendFormat": legend}
            for n, (expr, legend) in enumerate(panel.queries)
        ],
    }


def _panels() -> Iterator[dict[str, Any]]:
    """Lays out the rows from top to bottom, and their panels from left to right."""
    number = y = 0
    for title, panels in ROWS:
        number += 1
        place = {"x": 0, "y": y, "w": WIDTH, "h": 1}
        yield {"id": number, "type": "row", "title": title, "collapsed": False, "gridPos": place, "panels": []}
        y, x, tallest = y + 1, 0, 0
        for panel in panels:
            if x + panel.width > WIDTH:
                x, y, tallest = 0, y + tallest, 0
            number += 1
            made = _panel(panel, number, x, y)
            yield made
            x, tallest = x + panel.width, max(tallest, made["gridPos"]["h"])
        y += tallest


def _variable(name: str, label: str, query: str) -> dict[str, Any]:
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": _SOURCE,
        "query": {"query": query, "refId": name},
        "refresh": 2,
        "includeAll": True,
        "multi": True,
        "allValue": ".*",
        "current": {"selected": True, "text": ["All"], "value": ["$__all"]},
    }


def dashboard() -> dict[str, Any]:
    """Returns the dashboard in Grafana's JSON model."""
    return {
        "uid": "p2p-orchestrator",
        "title": "P2P orchestrator",
        "tags": ["p2p"],
        "schemaVersion": 38,
        "version": 1,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {
            "list": [
                {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"},
                _variable("cluster", "Cluster", "label_values(p2p_node_info, cluster)"),
                _variable("instance", "Node", 'label_values(p2p_node_info{cluster=~"$cluster"}, instance)'),
            ]
        },
        "panels": list(_panels()),
    }
