"""Formats the data of ``status``, ``leader`` and ``voters`` as lines and tables."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from coordination.http.endpoint import JsonObject
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.removal import departures, removed_lines
from coordination.troubles import lasting
from coordination.wording import clock, count, few, span
from p2p.cli.job_numbers import short_id
from p2p.cli.output.terminal import Table, is_terminal, plain

MOST_TROUBLES = 3
_CLAUSE = re.compile(r"[.;] ")
FRESH_SECONDS = 1.0  # maximum age of an up-to-date follower's copy


def voters(data: JsonObject) -> list[str | Table]:
    rows = []
    for kind, key in (("voter", "voters"), ("learner", "learners")):
        for row in data.get(key, ()):
            leads = row.get("leads")
            lag = (
                0 if leads else data["last_index"] - row["match_index"] if row.get("match_index") is not None else None
            )
            rows.append(
                [
                    row["node"],
                    "leader" if leads else kind,
                    _trouble(row),
                    _number(lag),
                    "-" if leads or row.get("contact_age_seconds") is None else span(row["contact_age_seconds"]),
                    row["disk"][:8],
                ]
            )
    count = len(data.get("voters", ()))
    return [
        Table(("NODE", "ROLE", "STATE", "LAG", "HEARD", "DISK"), rows),
        f"{count} voter{'s' * (count != 1)} of {data['voter_target']} wanted; term {data['term']}; "
        f"autopilot: {data['autopilot']}",
        *(f"site {site}: {few(nodes)}" for site, nodes in data.get("sites", {}).items() if len(data["sites"]) > 1),
        *_warnings(count),
        *fault_tolerance(data),
    ]


def _trouble(row: JsonObject) -> str:
    if row.get("lost_entries"):
        return f"{row['state']}, lost entries"
    if row.get("diverged"):
        return f"{row['state']}, another queue"
    return f"{row['state']}, unfit" if row.get("ready") is False and row["state"] == "alive" else str(row["state"])


def _warnings(voters: int) -> list[str]:
    if voters and voters % 2 == 0:
        return [f"{voters} voters survive no more failures than {voters - 1}: add one, or remove one"]
    return []


def fault_tolerance(data: JsonObject) -> list[str]:
    """The leader's warning if the cluster cannot survive a failure."""
    warning = (data.get("fault_tolerance") or {}).get("warning")
    return [plain(warning)] if warning else []


def leader(data: JsonObject) -> list[str]:
    since = data.get("since")
    when = f", since {clock(since)} ({span(data['seconds'])})" if since else ""
    return [f"{data['leader']} leads term {data['term']}{when}"]


def status(data: JsonObject) -> list[str | Table]:
    rows = [
        [
            n["node"],
            n["role"],
            n["state_for"]
            + (", leaving" if n.get("departure") else ", draining" if n["draining"] else "")
            + "".join(f", {word}" for word in ("spot", "untrusted") if n.get(word)),
            _number(n["lag"]),
            _number(n["jobs"]),
            _number(n["alerts"]),
            n["address"] or "-",
            n["version"] or "-",
        ]
        for n in data["nodes"]
    ]
    leads = f"{data['leader']} leads term {data['term']}" if data["leader"] else f"no leader (term {data['term']})"
    head = ("NODE", "ROLE", "STATE", "LAG", "JOBS", "ALERTS", "ADDRESS", "VERSION")
    shown: list[str | Table] = [
        *_troubles(data["alerts"]),
        Table(head, rows, spare=("VERSION", "LAG", "ALERTS", "ADDRESS")),
    ]
    if is_terminal(sys.stdout):
        shown += map(plain, _in_plain_words(data))
    else:
        shown.append(plain(f"{leads}; cluster {data['cluster'] or '-'}; as {data['asked']} sees it"))
        if data["cut_off"]:
            shown.append(plain(f"{data['asked']} is cut off: {data['cut_off']}"))
        elif data["not_ready"]:
            shown.append(plain(f"{data['asked']} is not ready: {data['not_ready']}"))
    shown += removed_lines(data.get("removed", ()))
    shown += departures({n["node"]: n.get("departure") for n in data["nodes"]})
    shown += fault_tolerance(data)
    return [*shown, *(_queue(data["queue"]) if data["queue"] else ["queue: no data on this node"])]


def _in_plain_words(data: JsonObject) -> Iterator[str]:
    """Who leads, and what to do about nodes that are down."""
    if data["leader"]:
        yield f"{data['leader']} is the leader, which places the jobs; as {data['asked']} sees it"
    else:
        why = "most of the nodes that keep the queue are unreachable" if data["cut_off"] else "one is being elected"
        yield f"there is no leader, because {why}: no job can be submitted or started, but running jobs continue"
    if data["not_ready"] not in (None, "draining") and not data["cut_off"]:
        yield f"{data['asked']} is not ready: {data['not_ready']}"
    if down := [n["node"] for n in data["nodes"] if n["state"] == "dead" and not n.get("spot")]:
        yield f"next: start {few(down)} again, or repair the network; p2pctl cluster doctor has details"


def job_warnings(jobs: Iterable[AnyRecord], now: float) -> list[str]:
    """A line for each of the first jobs that have a warning, and are unfinished or completed in the last hour."""
    lines = [
        plain(f"warning: job {short_id(job)}: {_CLAUSE.split(warnings[0])[0]}; see p2pctl why {short_id(job)}")
        for job in jobs
        if job["state"] not in ("failed", "cancelled") and now - (job.get("finished_at") or now) < 3_600
        if (warnings := outcome.warnings(job))
    ]
    more = len(lines) - MOST_TROUBLES
    return lines if more <= 0 else [*lines[:MOST_TROUBLES], f"and {count(more, 'more job')}: p2pctl jobs"]


def _troubles(alerts: Sequence[JsonObject]) -> list[str]:
    """The worst active alerts, which are printed first."""
    standing = lasting(alerts)
    lines = [plain(f"{alert['severity']}: {alert['message']}") for alert in standing[:MOST_TROUBLES]]
    more = len(standing) - len(lines)
    return [
        *lines,
        *([f"and {count(more, 'more alert')}: p2pctl cluster alerts"] if more else []),
        *([""] if lines else []),
    ]


def _queue(queue: JsonObject) -> list[str]:
    """One line on the queue, with its age if it is a copy, and a second one if the queue is unhealthy."""
    old = copy_age(queue)
    line = (
        f"queue{f' ({old})' if old else ''}: {queue['in_progress']} in progress, {queue['pending']} pending, "
        f"{queue['waiting']} waiting; last hour: {queue['completed_hour']} completed, {queue['failed_hour']} failed"
    )
    health = queue.get("health") or {}
    breaches = health.get("details", {}).get("breaches")
    if is_terminal(sys.stdout) and breaches and all(name.startswith(("node_dead", "no_leader")) for name in breaches):
        return [line]  # the lines about the nodes say so already
    return [line] if health.get("is_healthy", True) else [line, plain(f"the queue is unhealthy: {health['message']}")]


def copy_age(data: JsonObject) -> str:
    """``a copy, 3.0 s old``; empty if the data is current."""
    as_of = data.get("as_of") or {}
    if as_of.get("consistency") != "stale":
        return ""
    old = as_of.get("age_seconds")
    if old is None:
        return "a copy of unknown age"
    return f"a copy, {span(old)} old" if old > FRESH_SECONDS else ""


def gone_for(member: JsonObject) -> str:
    """``dead for 12 s``; empty for a member that is alive or unknown."""
    if member.get("state") in (None, "alive"):
        return ""
    since = member.get("last_seen_age")
    if since is None:
        return str(member["state"])
    return (
        f"{member['state']}, heard {age(since)}"
        if member["state"] == "suspect"
        else f"{member['state']} for {span(since)}"
    )


def _number(value: Any) -> str:
    return "-" if value is None else str(value)


def age(seconds: float) -> str:
    """``3 min ago``."""
    return f"{span(max(seconds, 0.0))} ago"
