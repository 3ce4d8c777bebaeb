"""The requests behind ``status`` and ``leader``. Each returns the data for ``--json``."""

from __future__ import annotations

import time
from collections.abc import Callable

from coordination.http.endpoint import JsonObject
from coordination.removal import is_down, is_released, is_removed
from p2p.cli.client import CliClient
from p2p.cli.output.cluster import gone_for
from p2p.cli.parallel import prefetching
from p2p.system.errors import CliError, CommandFailed

OWN_STATUS = "/status?consistency=stale"

Ask = Callable[[str], JsonObject]


def leader(node: CliClient) -> JsonObject:
    """``{"leader", "term", "since", "seconds"}``. Raises Failed, with the node's reason, if there is no leader."""
    try:
        voters_page = node.get("/admin/voters")
    except CommandFailed as error:
        if error.status != 503:
            raise
        own_status = node.get(OWN_STATUS)
        why = cut_off(own_status) or own_status.get("not_ready") or str(error)
        raise CommandFailed(
            f"there is no leader now: {own_status['node_id']} is in term {own_status['term']} ({why})", error.hint
        ) from None
    since = voters_page.get("leader_since")
    return {
        "leader": voters_page.get("leader"),
        "term": voters_page["term"],
        "since": since,
        "seconds": round(max(time.time() - since, 0.0), 1) if since else None,
    }


def cut_off(status: JsonObject) -> str:
    """A message if the node of this ``/status`` reaches too few voters for an election, otherwise empty."""
    voters, missing = status.get("voters") or (), status.get("unreached_voters") or ()
    needed, reached = len(voters) // 2 + 1, len(voters) - len(missing)
    if not missing or reached >= needed:
        return ""
    return f"it reaches {reached} of {len(voters)} voters, and needs {needed}: cannot reach {' and '.join(missing)}"


def _marked_nodes(ask: Ask, members: JsonObject, *, has_leader: bool) -> JsonObject:
    """The rows of ``/nodes``. They need the leader, so they are requested only while a node is leaving or down."""
    if not any(member.get("leaving") or (has_leader and is_down(member)) for member in members.values()):
        return {}
    try:
        return dict(ask("/nodes")["nodes"])
    except CliError:
        return {}


def status(ask: Ask, node_status: JsonObject) -> JsonObject:
    """``{"asked", "leader", "term", "cluster", "nodes": [{node, role, state, lag, …}], …}``. Without a leader, the lags
    are None. `node_status` is the response to `OWN_STATUS`."""
    ask = prefetching(ask, ["/alerts"])
    voters_page: JsonObject = {}
    if node_status.get("leader_id") is not None:
        try:
            voters_page = ask("/admin/voters")
        except CliError:
            pass  # the lags remain unknown
    try:
        alerts = ask("/alerts")["alerts"]
    except CliError:
        alerts = (node_status.get("work_queue") or {}).get("alerts") or []  # only the leader's alerts
    rows = {row["node"]: row for key in ("voters", "learners") for row in voters_page.get(key, ())}
    peers = {name: member for name, member in (node_status.get("peers") or {}).items() if not is_released(member)}
    marked = _marked_nodes(ask, peers, has_leader=bool(voters_page))
    removed = sorted(
        name for name, row in marked.items() if is_removed(row) and not is_released(row) and name not in rows
    )
    learners = node_status.get("learners") or ()
    members = {name: member for name, member in sorted(peers.items()) if name not in removed}
    for name in sorted({*rows, *(node_status.get("voters") or ()), *learners} - {*members, *removed}):
        # A voter that is missing from the gossip membership.
        members[name] = {"role": "voter", "state": rows[name]["state"] if name in rows else "not heard of"}
    nodes = [
        {
            "node": name,
            "role": "learner" if name in learners else member["role"],
            "state": member["state"],
            "state_for": gone_for(member) or member["state"],
            "lag": _lag(voters_page, rows.get(name)),
            "jobs": member["running_jobs"] if name in peers and member["state"] in ("alive", "suspect") else None,
            "alerts": member.get("alerts"),
            "address": member["address"] if name in peers else None,
            "version": member["version"] if name in peers else None,
            "draining": bool(member.get("draining")),
            "spot": bool(member.get("spot")),
            "untrusted": bool(member.get("untrusted")),
            "departure": marked.get(name, {}).get("departure") if name in peers else None,
        }
        for name, member in members.items()
    ]
    queue = node_status.get("work_queue") or {}
    return {
        "asked": node_status["node_id"],
        "cluster": node_status.get("cluster_id"),
        "leader": node_status.get("leader_id"),
        "term": node_status["term"],
        "voters": node_status.get("voters") or [],
        "fault_tolerance": voters_page.get("fault_tolerance"),
        "not_ready": node_status.get("not_ready"),
        "cut_off": cut_off(node_status) or None,
        "alerts": alerts,
        "nodes": nodes,
        "removed": removed,
        "queue": {"as_of": node_status.get("as_of"), **queue} if queue else None,
    }


def _lag(voters_page: JsonObject, row: JsonObject | None) -> int | None:
    """The number of journal entries that a voter is behind. None if unknown, or if the node has no replica."""
    if row is None:
        return None
    if row.get("leads"):
        return 0
    match = row.get("match_index")
    return max(int(voters_page["last_index"]) - int(match), 0) if match is not None else None
