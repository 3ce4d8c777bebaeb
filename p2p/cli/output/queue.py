"""Turns the queue, nodes, alerts, daemons, schedules and events into lines and tables."""

from __future__ import annotations

import re
from typing import Any

from coordination.http.endpoint import JsonObject
from coordination.job_warnings import MAY_HANG
from coordination.jobs import outcome
from coordination.removal import departures, is_released, is_removed, removed_lines
from coordination.troubles import worst_first
from coordination.wording import clock, count, few, span
from p2p.cli.output.cluster import age, copy_age, gone_for
from p2p.cli.output.links import link_notes
from p2p.cli.output.terminal import Table, plain

Shown = list[str | Table]
_STATES = ("waiting", "pending", "claimed", "running", "completed", "failed", "cancelled")


def stats(data: JsonObject) -> Shown:
    oldest = f"; the oldest for {span(data['oldest_item_age_seconds'])}" if data["pending"] else ""
    to_come = f", {data['array_members_to_come']} runs of arrays to come" if data.get("array_members_to_come") else ""
    shown: Shown = [
        f"{data['pending']} pending{oldest}; {data['in_progress']} in progress; {data['waiting']} waiting{to_come}",
        f"in the last hour {data['completed_hour']} completed and {data['failed_hour']} failed",
        f"{count(data['active_workers'], 'active worker')}; {count(data['stalled'], 'stalled job')}",
        plain(f"health: {data['health']['message']}"),
        *_copy(data),
    ]
    rows = [[kind, *(str(by.get(state, 0)) for state in _STATES)] for kind, by in sorted(data["by_kind"].items())]
    if rows:
        shown += ["", Table(("KIND", *(state.upper() for state in _STATES)), rows)]
    if data.get("alerts"):
        shown += ["", *alerts({"alerts": data["alerts"]})]
    return shown


def _copy(data: JsonObject) -> list[str]:
    """A note if the data comes from a stale copy."""
    old = copy_age(data)
    return [f"this is {old}: no leader has responded since"] if old else []


def stuck(data: JsonObject) -> Shown:
    if not data["jobs"]:
        return ["no job is stuck"]
    rows = [
        [row["id"], row["kind"], row["worker"], span(row["seconds_in_progress"]), row["reason"]] for row in data["jobs"]
    ]
    return [Table(("ID", "KIND", "NODE", "FOR", "WHY"), rows, wide=("WHY",), spare=("KIND",))]


def may_be_hung(running: JsonObject) -> Shown:
    """A job that is suspected to hang counts as stuck much later, if ever."""
    ids = [job["id"] for job in running["jobs"] if any(map(MAY_HANG.matches, outcome.warning_details(job)))]
    if not ids:
        return []
    return [plain(f"{count(len(ids), 'job')} may be hung ({few(ids)}); for the evidence: p2pctl why {ids[0]}")]


def _cause_line(row: JsonObject) -> str:
    return outcome.cause_line({"failure": row.get("failure", row["error"])}) or "-"  # 0.6.0 sends no `failure`


def failures(data: JsonObject, now: float) -> Shown:
    """Members of one array with the same error share a row, which shows the newest and a count."""
    if not data["jobs"]:
        return ["no job has failed permanently"]
    alike: dict[tuple[str, str], list[JsonObject]] = {}
    for row in data["jobs"]:
        array, _, member = row["id"].partition(".")
        alike.setdefault((array if member else row["id"], _cause_line(row)), []).append(row)
    rows = [
        [
            row["id"] + (f" and {len(same) - 1} more" if len(same) > 1 else ""),
            row["kind"],
            row["worker"] or "-",
            age(now - row["failed_at"]) if row["failed_at"] else "-",
            "-" if row["exit_code"] is None else str(row["exit_code"]),
            _cause_line(row),
        ]
        for same in alike.values()
        for row in same[:1]
    ]
    head = ("ID", "KIND", "NODE", "WHEN", "EXIT", "ERROR")
    return [Table(head, rows, wide=("ERROR",), spare=("EXIT", "KIND", "NODE", "WHEN"), least={"ERROR": 40})]


def populator(data: JsonObject, now: float) -> Shown:
    details = data["details"]
    last = details.get("last_populate_time")
    shown: Shown = [
        plain(f"{'healthy: ' if data['is_healthy'] else 'unhealthy: ' * details['enabled']}{data['message']}"),
        f"last filled {age(now - last) if last else 'never'}; {details.get('items_added_hour', 0)} added in the hour",
    ]
    shown = [*shown, *(plain(text) for text in details.get("problems", ()) if text not in data["message"])]
    if definition := details.get("definition"):
        shown = [*shown, plain(f"it follows {definition}")]
    rows = [[kind, str(why)] for kind, why in sorted((details.get("kinds") or {}).items())]
    return [*shown, "", Table(("KIND", "WHY"), rows)] if rows else shown


def workers(data: JsonObject, now: float) -> Shown:
    if not data:
        return ["no node has asked for work yet"]
    rows = [
        [
            name,
            str(row["assigned"]),
            str(row["completed"]),
            str(row["failed"]),
            age(now - row["last_heartbeat"]) if row["last_heartbeat"] else "-",
        ]
        for name, row in data.items()
    ]
    return [Table(("NODE", "ASSIGNED", "COMPLETED", "FAILED", "HEARD"), rows)]


def alerts(data: JsonObject) -> Shown:
    """Each alert, with its full message on a separate line because the message ends with the remedy."""
    shown: Shown = []
    for row in worst_first({"severity": "warning", **row} for row in data["alerts"]):
        where = f", on {row['node']}" if row.get("node") else ""
        if row.get("over"):  # its message describes the problem in the present tense
            shown.append(plain(f"cleared: {row['alert']}{where}, raised {clock(row['since'])}; no action is needed"))
            continue
        severity = row["severity"] or "warning"
        shown += [
            plain(f"{severity}: {row['alert']}{where}, since {clock(row['since'])}"),
            f"  {plain(row['message'])}",
        ]
    if not shown:
        shown.append("no alert is active")
    if data.get("unreachable"):
        shown.append(plain(f"did not respond: {', '.join(data['unreachable'])}"))
    return shown


def daemons(data: JsonObject) -> Shown:
    rows = [
        [name, row["state"], clock(row["since"]), str(row["restarts"]), row["last_error"] or "-"]
        for name, row in data.items()
    ]
    return [
        Table(("DAEMON", "STATE", "SINCE", "RESTARTS", "LAST ERROR"), rows, wide=("LAST ERROR",), spare=("RESTARTS",))
    ]


def schedules(data: JsonObject) -> Shown:
    if not data["schedules"]:
        return ["there are no schedules"]
    rows = []
    for row in data["schedules"]:
        body = row["schedule"]
        due = row["next_due_at"]
        rows.append(
            [
                row["name"],
                body["cron"],
                body.get("timezone", "UTC"),
                clock(due) if due else "never",
                str(row["runs"]),
                row["last_job"] or "-",
                row.get("last_state") or ("deleted" if row["last_job"] and "last_state" in row else "-"),
                row["origin"],
                body["job"].get("user") or "-",
                row["note"] or "-",
            ]
        )
    head = ("NAME", "CRON", "ZONE", "NEXT", "RUNS", "LAST JOB", "STATE", "FROM", "USER", "NOTE")
    table = Table(head, rows, wide=("NOTE",), spare=("FROM", "RUNS", "ZONE", "NOTE"))
    return [table if any(row["schedule"]["job"].get("user") for row in data["schedules"]) else table.without({"USER"})]


def nodes(data: JsonObject) -> Shown:
    rows = []
    listed = {name: node for name, node in data["nodes"].items() if not is_released(node)}
    members = {name: node for name, node in listed.items() if not is_removed(node)}
    for name, node in sorted(members.items(), key=lambda item: by_number(item[0])):
        has = node.get("resources") or {}
        rows.append(
            [
                name,
                node["role"],
                _state(node),
                str(node["running_jobs"]) if node["state"] in ("alive", "suspect") else "-",
                f"{has['cpus']:g}" if has.get("cpus") is not None else "-",
                _gib(has.get("memory_mb")),
                _gib(has.get("disk_mb")),
                _gpus(has.get("gpus") or []),
                _labels(has),
                str(node["alerts"]) if node.get("alerts") is not None else "-",
                node.get("address") or "-",
            ]
        )
    head = ("NODE", "ROLE", "STATE", "JOBS", "CPUS", "MEMORY", "DISK", "GPUS", "LABELS", "ALERTS", "ADDRESS")
    spare = ("ADDRESS", "LABELS", "DISK", "ALERTS", "ROLE", "MEMORY", "CPUS")
    table = Table(head, rows, wide=("LABELS", "GPUS"), spare=spare, least={"GPUS": 24})
    leaving = departures({name: node.get("departure") for name, node in members.items()})
    links = link_notes({name: node.get("network") or {} for name, node in members.items() if node["state"] == "alive"})
    return [table, *map(plain, links), *removed_lines(listed.keys() - members.keys()), *leaving, *_copy(data)]


def _labels(resources: JsonObject) -> str:
    labels = dict(sorted((resources.get("labels") or {}).items()))
    if "arch" in resources:
        labels.setdefault("arch", resources["arch"])
    return " ".join(f"{name}={value}" for name, value in labels.items()) or "-"


def by_number(name: str) -> list[tuple[int, str]]:
    """A natural sort key, so that n2 comes before n10."""
    return [(int(part), "") if part.isascii() and part.isdigit() else (-1, part) for part in re.split(r"(\d+)", name)]


def _state(node: JsonObject) -> str:
    words = [gone_for(node) or str(node["state"])]
    if node.get("departure"):
        words.append("safe to stop" if node["departure"]["safe_to_stop"] else "leaving")
    elif node.get("draining"):
        left = node.get("jobs_left")
        words.append("drained" if node.get("drained") else f"draining ({left} left)" if left else "draining")
    if node.get("cordoned"):
        words.append("cordoned")
    words += [word for word in ("spot", "untrusted") if node.get(word)]
    return ", ".join(words)


def _gib(mb: float | None) -> str:
    return "-" if mb is None else f"{mb / 1024:.0f}G" if mb >= 10_240 else f"{mb:.0f}M"


def _gpus(gpus: list[JsonObject]) -> str:
    """``4x A100 (80G)``."""
    kinds: dict[tuple[str, Any], int] = {}
    for gpu in gpus:
        key = (str(gpu.get("model") or "?").removeprefix("NVIDIA "), gpu.get("memory_mb"))
        kinds[key] = kinds.get(key, 0) + 1
    return ", ".join(f"{n}x {model} ({_gib(memory)})" for (model, memory), n in kinds.items()) or "-"


def marked(data: JsonObject) -> str:
    """The state of a node after drain, undrain, cordon or uncordon."""
    name = data["node"]
    if data.get("draining") and data.get("departure"):
        return departures({name: data["departure"]})[0]
    if data.get("draining"):
        left = data.get("jobs_left")
        return plain(
            f"{name} is drained: it may be restarted. Before removing it: p2pctl nodes drain {name} --remove"
            if data.get("drained")
            else f"{name} is draining: {count(left or 0, 'job')} left"
        )
    return plain(f"{name} is cordoned: nothing new is placed there" if data.get("cordoned") else f"{name} takes work")
