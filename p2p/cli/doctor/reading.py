"""Turns a node's responses into facts. A value of an unexpected type counts as missing (`shapes`)."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from coordination.findings import received
from coordination.findings.finding import Finding
from coordination.http.node_release import is_too_old
from p2p.cli.doctor.facts import (
    ArchiveFacts,
    ClusterFacts,
    ConfinementFacts,
    DaemonFacts,
    DriftFacts,
    ExaminedMember,
    LoopFacts,
    PendingJob,
    PopulatorFacts,
    QueueFacts,
    ReportedDifference,
    SelfReport,
    VoterFacts,
    VotersFacts,
)
from p2p.cli.output import archive_status, status_rows
from p2p.cli.output.shapes import MAX_ITEMS, name, names, number, plain, rows, table, whole, whole_or_none

ELECTIONS_SECONDS = 600.0

Pages = Mapping[str, dict[str, Any]]


def self_report(status: dict[str, Any], daemons: dict[str, Any]) -> SelfReport:
    """A node's report about itself, from its ``/status`` and ``/daemons``."""
    now = number(status.get("time")) or time.time()
    return SelfReport(
        node=name(status.get("node_id")) or "?",
        cluster=name(status.get("cluster_id")),
        leader=name(status.get("leader_id")),
        term=whole(status.get("term")),
        voters=names(status.get("voters")),
        version=name(status.get("version")),
        is_too_old=is_too_old(status),
        uptime=number(status.get("uptime_seconds")) or 0.0,
        not_ready=received.not_ready(plain(status.get("not_ready"), 300), status.get("not_ready_code")),
        disk_free_mb=whole_or_none(status.get("disk_free_mb")),
        loops={plain(key, 60): _loop(table(row), now) for key, row in list(table(status.get("loops")).items())[:50]},
        daemons={plain(key, 60): _daemon(table(row)) for key, row in list(daemons.items())[:50]},
    )


def _loop(row: dict[str, Any], now: float) -> LoopFacts:
    turned, failed = number(row.get("last_run_time")), number(row.get("last_error_at"))
    return LoopFacts(
        running=row.get("running") is True,
        since_turn=None if turned is None else now - turned,
        interval=number(row.get("interval_seconds")),
        errors=whole(row.get("errors")),
        last_error=plain(row.get("last_error")) or None,
        since_error=None if failed is None else now - failed,
    )


def _daemon(row: dict[str, Any]) -> DaemonFacts:
    return DaemonFacts(state=plain(row.get("state"), 20), last_error=plain(row.get("last_error")) or None)


def cluster(asked: SelfReport, status: dict[str, Any], pages: Pages) -> ClusterFacts:
    """What the `asked` node reports about the cluster. `pages`: path -> response."""
    marks = table(pages.get("/nodes", {}).get("nodes"))
    queue = pages.get("/work_queue_status") or table(status.get("work_queue"))
    peers = list(table(status.get("peers")).items())[:MAX_ITEMS]
    return ClusterFacts(
        on_member=False,
        asked=asked,
        members=tuple(_member(plain(key, 80), table(row), table(marks.get(key))) for key, row in peers),
        voters=_voters(pages["/admin/voters"]) if "/admin/voters" in pages else None,
        queue=_queue(queue) if queue else None,
        pending=_pending(pages["/jobs"]) if "/jobs" in pages else None,
        alerts=status_rows.alerts(pages.get("/alerts", queue)),  # the queue's status has only the leader's alerts
        archive=_archive(pages.get("/admin/archive", {})),
        confinement=_confinement(pages["/confinement"]) if "/confinement" in pages else None,
        populator=_populator(table(pages["/populator"].get("details"))) if "/populator" in pages else None,
        drift=_drift(pages["/config_drift"]) if "/config_drift" in pages else None,
        slow_nodes={
            plain(row.get("node"), 80): plain(row.get("says"), 400)
            for row in rows(pages.get("/work_queue/slow_nodes", {}).get("nodes"))
        },
    )


def _archive(page: dict[str, Any]) -> ArchiveFacts | None:
    description = archive_status.describe(page).removeprefix("archive ")
    return (
        ArchiveFacts(description=description, behind_seconds=number(page.get("behind_seconds")))
        if description
        else None
    )


def _drift(page: dict[str, Any]) -> DriftFacts:
    differences = (
        ReportedDifference(
            says=plain(row.get("says"), 1_000), fix=plain(row.get("fix"), 400), alert=name(row.get("alert"))
        )
        for row in rows(page.get("differences"))
    )
    return DriftFacts(differences=tuple(differences), not_compared=names(page.get("not_compared")))


def _sentences(value: Any) -> tuple[str, ...]:
    return tuple(plain(sentence, 500) for sentence in value[:20]) if isinstance(value, list) else ()


def _populator(details: dict[str, Any]) -> PopulatorFacts:
    reasons = list(table(details.get("kinds")).items())[:MAX_ITEMS]
    return PopulatorFacts(
        reasons={plain(kind, 80): plain(reason, 500) for kind, reason in reasons},
        problems=_sentences(details.get("problems")),
    )


def _confinement(page: dict[str, Any]) -> ConfinementFacts:
    return ConfinementFacts(
        is_on=page.get("enabled") is True,
        members=whole(page.get("members")),
        trusted_pools=names(page.get("trusted_pools")),
        unconfined_jobs=len(rows(page.get("unconfined_jobs"))),
    )


def _pending(page: dict[str, Any]) -> tuple[PendingJob, ...]:
    return tuple(PendingJob(id=plain(row.get("id"), 80), why=_why_pending(row)) for row in rows(page.get("jobs")))


def _why_pending(row: dict[str, Any]) -> Finding:
    found = received.why_pending({**row, "why_pending": plain(row.get("why_pending"), 400)})
    return replace(found, details=_sentences(list(found.details)))


def _member(node: str, row: dict[str, Any], mark: dict[str, Any]) -> ExaminedMember:
    resources = table(row.get("resources"))
    confines = table(resources.get("confinement"))
    return ExaminedMember(
        node=node,
        state=plain(row.get("state"), 20),
        role=plain(row.get("role"), 20),
        address=name(row.get("address")),
        last_seen_age=number(row.get("last_seen_age")),
        version=name(row.get("version")),
        code=name(row.get("code")),
        works=bool(resources),
        gpus=status_rows.gpus(resources),
        gpu_error=plain(resources.get("gpu_error")) or None,
        gpus_left_out=plain(resources.get("gpus_left_out"), 500) or None,
        cannot_confine=plain(confines.get("obstacle"), 500),
        confinement_gaps=_sentences(confines.get("gaps")),
        confinement_problems=_sentences(confines.get("problems")),
        runner_differences=_sentences(resources.get("runner_differences")),
        draining=bool(row.get("draining") or mark.get("draining")),
        spot=row.get("spot") is True,
        in_pool=bool(row.get("pool")),
        cordoned=bool(mark.get("cordoned")),
        network={key: number(value) for key, value in table(row.get("network")).items()},
        mark_reason=plain(mark.get("mark_reason")) or None,
    )


def _voters(page: dict[str, Any]) -> VotersFacts:
    last = whole(page.get("last_index"))
    since = number(page.get("leader_since"))

    def voter_facts(row: dict[str, Any], *, learner: bool) -> VoterFacts:
        match = number(row.get("match_index"))
        return VoterFacts(
            node=plain(row.get("node"), 80),
            state=plain(row.get("state"), 40),
            leads=row.get("leads") is True,
            learner=learner,
            lag=None if match is None else max(last - int(match), 0),
            contact_age=number(row.get("contact_age_seconds")),
            ready=row.get("ready") is not False,
            lost_entries=row.get("lost_entries") is True,
            diverged=row.get("diverged") is True,
        )

    return VotersFacts(
        voters=(
            *(voter_facts(row, learner=False) for row in rows(page.get("voters"))),
            *(voter_facts(row, learner=True) for row in rows(page.get("learners"))),
        ),
        leader_for=None if since is None else time.time() - since,
        sites={plain(site, 140): names(nodes) for site, nodes in table(page.get("sites")).items()},
    )


def _queue(page: dict[str, Any]) -> QueueFacts:
    health, as_of = table(page.get("health")), table(page.get("as_of"))
    breaches = table(table(health.get("details")).get("breaches"))
    return QueueFacts(
        pending=whole(page.get("pending")),
        active_workers=whole(page.get("active_workers")),
        stalled=whole(page.get("stalled")),
        healthy=health.get("is_healthy") is not False,
        message=plain(health.get("message"), 300),
        breaches=tuple(plain(key, 60) for key in list(breaches)[:20]),
        consistency=plain(as_of.get("consistency"), 20),
        age=number(as_of.get("age_seconds")),
    )


def elections(events: Iterable[dict[str, Any]], now: float) -> int:
    """The number of terms that had a leader in the last ten minutes."""
    recent = (event for event in events if now - (number(event.get("at")) or now) <= ELECTIONS_SECONDS)
    return len({whole(event.get("term")) for event in recent if event["event"] == "LEADER_ELECTED"})
