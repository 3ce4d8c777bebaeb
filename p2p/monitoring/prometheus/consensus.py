"""Metrics about leadership, the journal, links and gossip."""

from __future__ import annotations

from collections import Counter

from p2p.cluster.membership.member import State
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.prometheus.renderer import Renderer
from p2p.raft.journal import snapshot
from p2p.raft.quorum import majority
from p2p.system.ids import disk_of, node_of

STATES = tuple(str(state) for state in State)


def add_leadership(parts: MeasuredParts, page: Renderer) -> None:
    view, leader = parts.node.driver.view, parts.node.leadership.leader
    page.add("p2p_is_leader", parts.node.dispatcher.leads)
    page.add("p2p_has_leader", leader.node is not None)
    page.add("p2p_is_voter", parts.votes())
    page.add("p2p_journal_term", max(view.term, leader.term))
    page.add("p2p_leader_changes_total", parts.node.leadership.changes)


def add_journal(parts: MeasuredParts, page: Renderer) -> None:
    """Figures that every node has, and those that only a node with a copy has."""
    driver, view, figures = parts.node.driver, parts.node.driver.view, parts.node.driver.figures()
    for what in ("started", "won", "lost"):
        page.add(f"p2p_elections_{what}_total", figures.elections[what])
    page.add("p2p_leaderships_lost_total", figures.elections["deposed"])
    page.add_histogram("p2p_journal_commit_seconds", figures.commits)
    page.add_histogram("p2p_journal_fsync_seconds", parts.store.syncs.look())
    page.add("p2p_journal_waiting_proposals", figures.waiting_proposals)
    page.add("p2p_journal_waiting_bytes", figures.waiting_bytes)
    page.add("p2p_journal_refused_proposals_total", figures.refused_proposals)
    page.add("p2p_journal_messages_dropped_total", figures.messages_dropped)
    page.add("p2p_journal_unfit", bool(view.unfit))
    if not parts.node.cluster.has_copy():
        return
    applied = driver.applied_index
    page.add("p2p_journal_last_index", view.last_index)
    page.add("p2p_journal_commit_index", view.commit_index)
    page.add("p2p_journal_applied_index", applied)
    page.add("p2p_journal_unapplied_entries", max(view.commit_index - applied, 0))
    page.add("p2p_journal_log_entries", max(view.last_index - figures.base_index, 0))
    page.add("p2p_journal_entries_since_snapshot", max(applied - figures.snapshot_index, 0))
    page.add("p2p_journal_snapshot_index", figures.snapshot_index)
    page.add("p2p_journal_bytes_since_snapshot", figures.bytes_since_snapshot)
    page.add("p2p_learners", len(view.config.learners))
    page.add("p2p_quorum", majority(len(view.config.voters)))
    behind = [view.last_index - f.match for f in view.followers if f.voter in view.config.voters]
    if parts.node.dispatcher.leads:
        page.add("p2p_journal_follower_lag_entries", max(behind, default=0))
    states = Counter(_state_of(parts, voter) for voter in view.config.voters)
    page.add_all("p2p_voters", ((state, states[state]) for state in (*STATES, "unknown")))


def _state_of(parts: MeasuredParts, voter: str) -> str:
    """The state that gossip gives a voter. A voter is one disk of a node, so a node that came back with another disk is
    no longer that voter."""
    if voter == parts.node.cluster.me:
        return str(State.ALIVE)
    member = parts.node.cluster.gossip.member(node_of(voter))  # type: ignore[arg-type]
    known = member is not None and member.disk == disk_of(voter)  # type: ignore[arg-type]
    return str(member.state) if known and member is not None else "unknown"


def add_snapshots(parts: MeasuredParts, page: Renderer) -> None:
    """Reads files, so it must not run on the event loop."""
    folder = parts.node.settings.data_dir
    for store, name in (("journal", "raft.db"), ("queue", "state.db")):
        sizes = [path.stat().st_size for path in (folder / name, folder / f"{name}-wal") if path.exists()]
        page.add("p2p_journal_store_bytes", sum(sizes), store)
    made = snapshot.listed(parts.node.cluster.snapshots)
    if made:
        about = made[0].path.stat()
        page.add("p2p_journal_snapshot_timestamp_seconds", about.st_mtime)
        page.add("p2p_journal_snapshot_bytes", about.st_size)


def add_links(parts: MeasuredParts, page: Renderer) -> None:
    links = parts.node.cluster.links
    totals, standing = links.totals(), links.peers()
    by_channel = Counter(link["channel"] for link in standing)
    page.add_all("p2p_links", ((channel, by_channel[channel]) for channel in ("control", "log", "tunnel")))
    page.add_all("p2p_link_messages_total", ((way, totals[way]) for way in ("sent", "received")))
    page.add("p2p_link_messages_dropped_total", totals["dropped"])
    page.add("p2p_link_dials_total", totals["dials"])
    failures = {"dial": totals["dial_failures"], "broken": totals["broken"], "refused": totals["refused"]}
    page.add_all("p2p_link_failures_total", failures.items())
    page.add("p2p_clock_skew_seconds", max((abs(link["clock_ahead_ms"]) / 1000 for link in standing), default=0.0))
    page.add("p2p_peer_requests_total", parts.node.peers.requests)
    page.add_all("p2p_peer_request_failures_total", parts.node.peers.failures.items())


def add_gossip(parts: MeasuredParts, page: Renderer) -> None:
    gossip = parts.node.cluster.gossip
    states = Counter(str(member.state) for member in parts.node.cluster.members())
    page.add_all("p2p_members", ((state, states[state]) for state in STATES))
    health, stats, trips = gossip.metrics()
    page.add("p2p_gossip_health_score", health)
    for name in ("probes", "probe_failures", "suspicions", "deaths", "refutations", "malformed"):
        page.add(f"p2p_gossip_{name}_total", stats[name])
    page.add_histogram("p2p_gossip_probe_seconds", trips)
