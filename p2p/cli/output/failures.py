"""Formats failed attempts by node, and points out suspect nodes."""

from __future__ import annotations

from coordination.http.endpoint import JsonObject
from coordination.wording import count
from p2p.cli.output.cluster import age
from p2p.cli.output.terminal import Table, plain

MOST_NODES = 10


def by_node(data: JsonObject) -> list[str | Table]:
    """One line for each node on which attempts failed in the last day."""
    nodes = data["nodes"]
    if not nodes:
        return []
    shown: list[str | Table] = ["", *(_sentence(node) for node in nodes[:MOST_NODES])]
    if len(nodes) > MOST_NODES:
        shown.append(f"and {count(len(nodes) - MOST_NODES, 'more node')}")
    return [*shown, *_not_all(data)]


def of_node(node: str, data: JsonObject, now: float) -> list[str | Table]:
    """The attempts that failed on one node."""
    if not data["attempts"]:
        return [plain(f"{node}: no attempt has failed there in the last day"), *_not_all(data)]
    rows = [
        [attempt["job"], str(attempt["attempt"]), age(now - attempt["at"]), _then(attempt), attempt["cause"]]
        for attempt in data["attempts"]
    ]
    table = Table(("ID", "TRY", "WHEN", "JOB NOW", "WHY"), rows, wide=("WHY",), spare=("TRY",))
    return [*(_sentence(found) for found in data["nodes"]), *_not_all(data), "", table]


def _sentence(node: JsonObject) -> str:
    """``n3: 14 failed attempts of 12 jobs in the last day; 11 of them succeeded on another node: look at n3``"""
    text = (
        f"{node['node']}: {count(node['attempts'], 'failed attempt')} of {count(node['jobs'], 'job')} in the last day"
    )
    if node["succeeded_elsewhere"]:
        text += f"; {node['succeeded_elsewhere']} of the jobs succeeded on another node"
    return plain(text + (f": look at {node['node']}" if node["suspect"] else ""))


def _not_all(data: JsonObject) -> list[str]:
    return [] if data["whole"] else ["only the newest jobs were counted, because there are too many"]


def _then(attempt: JsonObject) -> str:
    """The job's current state."""
    return (
        f"{attempt['state']} on {attempt['worker']}"
        if attempt["worker"] not in (None, attempt["node"])
        else str(attempt["state"])
    )
