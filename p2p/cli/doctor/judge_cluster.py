"""Pure checks of members, addresses, clocks, versions, the token, voters and the leader.

A check returns findings only for problems. `CHECKS` has the message for a check that passes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from coordination.alert_catalogue import NODE_REFUSED
from coordination.findings import checks, readiness
from coordination.findings.finding import Finding, Level
from coordination.releases import too_old
from coordination.wording import few, span
from p2p.cli.doctor.facts import ClockOffset, ClusterFacts, ContactOutcome, ExaminedMember, SelfReport
from p2p.cli.doctor.findings import DAEMONS, FAILOVER, OPERATIONS, problem, see, warning
from p2p.cli.output.links import link_notes

SKEW_REFUSED_SECONDS, SKEW_WARNING_SECONDS = 30.0, 2.0
YOUNG_SECONDS = 60.0  # a younger cluster may still get voters: the autopilot promotes one member at a time
LAG_ENTRIES, SILENT_SECONDS = 1_000, 0.6
SILENT_ROUND_TRIPS = 8  # a far voter may be silent for this much longer, as after a lost packet
MANY_ELECTIONS = 4
THIS_MACHINE = "(this machine)"
_BACK_TO_WORK = "p2pctl nodes undrain NODE or p2pctl nodes uncordon NODE lets it accept jobs again"
_PORTS = see(OPERATIONS, "Ports")
_BEHIND_NAT = see(OPERATIONS, "Nodes behind NAT")
_CANNOT_JOIN = {
    readiness.WRONG_TOKEN: "The token",
    readiness.WRONG_CLOCK: "Clocks",
    readiness.WRONG_CLUSTER: "A node in the wrong cluster",
}


def reports_by_member(c: ClusterFacts) -> list[tuple[ExaminedMember, SelfReport]]:
    return [(m, m.visit.report) for m in c.members if m.visit is not None and m.visit.report is not None]


def ready(c: ClusterFacts) -> list[Finding] | None:
    """Whether the queried node accepts requests, and if not, why."""
    why, node = c.asked.not_ready, c.asked.node
    if why is None:
        return []
    if why.code == readiness.NO_LEADER:
        return None  # the check `leader` reports it
    says, fix = f"it is not ready: {why.says}", see(FAILOVER, "No leader")
    if why.code in readiness.OUTSIDE_CLUSTER:
        says = f"it is waiting to join a cluster: {why.says.removeprefix(readiness.WAITING)}"
        fix = see(OPERATIONS, _CANNOT_JOIN.get(why.code, "Start a cluster"))
    elif why.code == readiness.DRAINING:
        says, fix = "it is draining: no new jobs start there", _BACK_TO_WORK
    elif why.code == readiness.DISK:
        fix = see(OPERATIONS, "A full disk")
    return [Finding("ready", why.level, says, fix, node)]


def alive(c: ClusterFacts) -> list[Finding]:
    found = []
    alerts = {alert.name: alert.message for alert in c.alerts}
    for m in c.members:
        if m.state in ("dead", "left") and (name := NODE_REFUSED.about(m.node)) in alerts:
            refusal = Finding.of_alert(name, alerts[name])
            says = f"it is running, but the cluster rejects it: {refusal.says}"
            found.append(problem("alive", says, refusal.fix, m.node))
        elif m.state == "dead" and not _expected_to_vanish(m):
            since = f" for {span(m.last_seen_age)}" if m.last_seen_age is not None else ""
            says = f"the node is down: no other node has heard from it{since}"
            if m.visit is not None and m.visit.report is not None:
                says += ", although it responds to this machine"
            found.append(problem("alive", says, f"start it again: {see(DAEMONS, 'The node is down')}", m.node))
        elif m.state == "suspect":
            fix = f"wait a few seconds; if it persists: {see(OPERATIONS, 'Reading the log')}"
            found.append(
                warning("alive", "it did not respond to the other nodes, and is suspected to be dead", fix, m.node)
            )
        elif m.state == "left" and m.role != "worker":
            fix = f"start it again, or remove its vote: {see(OPERATIONS, 'Remove a node permanently')}"
            found.append(warning("alive", "it was stopped, and still has a vote", fix, m.node))
    return found


def _expected_to_vanish(m: ExaminedMember) -> bool:
    """Whether this is a spot or drained machine without a vote. Gossip lists it for a day after it is gone."""
    answers = m.visit is not None and m.visit.report is not None
    return (m.spot or m.draining) and m.role == "worker" and not answers


def address(c: ClusterFacts) -> list[Finding]:
    """Whether the advertised addresses are reachable from here. Dead members are left to the check `alive`."""
    visited = [m for m in c.members if m.visit is not None and m.state in ("alive", "suspect")]
    unreachable = [m for m in visited if m.visit is not None and m.visit.outcome is not ContactOutcome.ANSWERED]
    others = [m for m in visited if m.node != c.asked.node]
    if not c.on_member and others and all(m in unreachable for m in others) and len(others) > 1:
        says = f"none of the {len(others)} other nodes is reachable from this machine"
        fix = f"this is harmless if this machine need not reach them; run p2pctl cluster doctor on a node: {_PORTS}"
        return [warning("address", says, fix)]
    finding = problem if c.on_member else warning
    found = [finding("address", _why_unreachable(m), _address_fix(m), m.node) for m in unreachable]
    for m, report in reports_by_member(c):
        if report.node != m.node and report.node != "?":
            says = f"{report.node} responds at the address it advertises ({m.address})"
            found.append(problem("address", says, f"give each node its own `advertise`: {_BEHIND_NAT}", m.node))
    if c.not_visited:
        says = f"{c.not_visited} nodes were not checked, because the cluster is too large for one run"
        found.append(warning("address", says, "run it again through another node: p2pctl cluster doctor --url"))
    return found


def _why_unreachable(m: ExaminedMember) -> str:
    assert m.visit is not None
    meaning = {
        ContactOutcome.REFUSED: "nothing is listening",
        ContactOutcome.SILENT: "the connection times out",
        ContactOutcome.NO_ROUTE: "there is no route from here",
        ContactOutcome.HANGS: "it accepts connections but does not respond",
        ContactOutcome.NOT_A_NODE: "another program responds",
        ContactOutcome.TLS: "the TLS connection fails",
        ContactOutcome.ANSWERED: "",
    }[m.visit.outcome]
    return (
        f"the cluster lists it as {m.state}, but at the address it advertises ({m.address}) {meaning} ({m.visit.why})"
    )


def _address_fix(m: ExaminedMember) -> str:
    assert m.visit is not None
    if m.visit.outcome is ContactOutcome.HANGS:
        return see(DAEMONS, "The node hangs")
    if m.visit.outcome is ContactOutcome.TLS:
        return "give all nodes the same token, or a valid certificate from the same CA: docs/operating/tls.md"
    if m.visit.outcome in (ContactOutcome.SILENT, ContactOutcome.NO_ROUTE):
        gone = m.state == "suspect"
        return see(DAEMONS, "The node is down") if gone else f"open the port between the machines: {_PORTS}"
    # Also for a suspect: a node that advertises a closed port is suspected again and again.
    return f"start it if it has just stopped; else correct `advertise`, or set it to `none` behind NAT: {_BEHIND_NAT}"


def network(c: ClusterFacts) -> list[Finding] | None:
    networks = {m.node: m.network for m in c.members if m.state == "alive" and m.network}
    if not networks:
        return None
    fix = "none if you expect this: docs/concepts/cluster.md#machines-that-are-far-apart"
    return [warning("network", note, fix) for note in link_notes(networks)]


def clock(c: ClusterFacts) -> list[Finding] | None:
    """Compares each clock with the median of all clocks, this machine's included."""
    clocks = {m.node: report.clock for m, report in reports_by_member(c) if report.clock is not None}
    if c.asked.clock is not None:
        clocks.setdefault(c.asked.node, c.asked.clock)
    if not clocks:
        return None
    clocks[THIS_MACHINE] = ClockOffset(ahead=0.0, margin=0.0)
    aheads = sorted(found.ahead for found in clocks.values())
    middle = min(aheads[(len(aheads) - 1) // 2], aheads[len(aheads) // 2], key=abs)
    found = []
    for node, node_clock in sorted(clocks.items()):
        offset = node_clock.ahead - middle
        certain = abs(offset) - node_clock.margin
        if certain <= SKEW_WARNING_SECONDS:
            continue
        whose = "this machine's clock" if node == THIS_MACHINE else "its clock"
        says = f"{whose} is {abs(offset):.1f} s {'ahead of' if offset > 0 else 'behind'} the others'"
        fix = f"set it by NTP: timedatectl set-ntp true; {see(OPERATIONS, 'Clocks')}"
        if certain > SKEW_REFUSED_SECONDS and node != THIS_MACHINE:
            says += "; beyond 30 s a node is rejected when it joins"
            found.append(problem("clock", says, fix, node))
        else:
            found.append(warning("clock", says, fix, None if node == THIS_MACHINE else node))
    return found


def version(c: ClusterFacts) -> list[Finding]:
    reports = (c.asked, *(report for _, report in reports_by_member(c)))
    if old := sorted({report.node for report in reports if report.is_too_old}):
        return [problem("version", too_old("it"), "docs/operating/upgrade.md", node) for node in old]
    versions = {m.node: m.version for m in c.members if m.version and m.state == "alive"}
    versions |= {m.node: report.version for m, report in reports_by_member(c) if report.version}
    fix = f"finish the upgrade: {see(OPERATIONS, 'Rolling restart and upgrade')}"
    if found := _odd_ones(versions):
        return [warning("version", f"not all nodes have the same version: {found}", fix)]
    if found := _odd_ones({m.node: m.code for m in c.members if m.code and m.state == "alive"}):
        says = f"not all nodes run the same code, though they have the same version: {found}"
        return [warning("version", says, f"upgrade and restart those that differ, or {fix}")]
    return []


def _odd_ones(installed: Mapping[str, str]) -> str:
    """Describe the most common value and the nodes that differ. Empty if all are equal."""
    if not (odd := checks.odd_ones(installed)):
        return ""
    usual = next(its for node, its in installed.items() if node not in odd)
    return f"most have {usual}, {few([f'{node} has {its}' for node, its in odd.items()])}"


def token(c: ClusterFacts) -> list[Finding] | None:
    fix = see(OPERATIONS, "The token")
    if c.token is False:
        if c.token_given:
            says = "it rejects the given token"
            return [problem("token", says, f"pass the cluster's token file with --token-file: {fix}", c.asked.node)]
        says = "it requires a token, or its own user, for writes and for requests between nodes"
        return [
            warning(
                "token", says, f"--token-file FILE; without a token, run this as the node's user: {fix}", c.asked.node
            )
        ]
    if c.token is None:
        return None
    says = "it rejects the token that the other nodes accept"
    return [
        problem("token", says, f"give all nodes the same --auth-token-file and restart it: {fix}", m.node)
        for m in c.members
        if m.visit is not None and m.visit.token is False
    ]


def cluster_id(c: ClusterFacts) -> list[Finding]:
    found = []
    for m, report in reports_by_member(c):
        if report.cluster and c.asked.cluster and report.cluster != c.asked.cluster:
            says = f"it belongs to another cluster ({report.cluster}, and {c.asked.node} to {c.asked.cluster})"
            found.append(problem("cluster", says, see(OPERATIONS, "A node in the wrong cluster"), m.node))
    return found


def quorum(c: ClusterFacts) -> list[Finding] | None:
    voters = list(c.asked.voters) or [v.node for v in (c.voters.voters if c.voters else ()) if not v.learner]
    if not voters:
        return None
    members = {m.node: m for m in c.members}
    reasons = {node: _absence(c, members.get(node)) for node in voters}
    up = [node for node, why in reasons.items() if not why]
    down = [f"{node} ({why})" for node, why in reasons.items() if why]
    needed = len(voters) // 2 + 1
    if len(up) < needed:
        says = f"no quorum: {len(up)} of {len(voters)} voters are up, and {needed} are needed; down: {few(down)}"
        return [problem("quorum", says, f"start voters until {needed} run: {see(FAILOVER, 'No leader')}")]
    found = []
    if down and len(up) == needed:
        says = f"losing one more voter stops the queue: {len(up)} of {len(voters)} are up; down: {few(down)}"
        found.append(
            warning("quorum", says, f"start it, or replace it: {see(OPERATIONS, 'Remove a node permanently')}")
        )
    if len(voters) % 2 == 0:
        says = f"{len(voters)} voters survive no more failures than {len(voters) - 1}"
        found.append(warning("quorum", says, "p2pctl cluster voters add one more, or p2pctl cluster voters remove one"))
    candidates = [m for m in c.members if m.state == "alive" and m.address]
    if len(voters) == 1 and len(candidates) >= 3 and c.asked.uptime > YOUNG_SECONDS:
        says = f"only {voters[0]} votes, of {len(candidates)} nodes: its loss stops the queue"
        found.append(warning("quorum", says, f"p2pctl cluster voters add NODE; {see(OPERATIONS, 'Two-node clusters')}"))
    return found + _two_nodes(c, voters)


def _two_nodes(c: ClusterFacts, voters: list[str]) -> list[Finding]:
    """Names the node that a cluster of two cannot lose."""
    present = sorted(m.node for m in c.members if m.state in ("alive", "suspect"))
    if len(present) != 2 or not set(voters) <= set(present):
        return []
    if len(voters) == 2:
        says = f"the cluster depends on both {present[0]} and {present[1]}: the loss of either stops the queue"
    else:
        (other,) = set(present) - set(voters)
        says = f"the cluster depends on {voters[0]}, its only voter: its loss stops the queue; that of {other} does not"
    return [warning("quorum", says, f"add a third node; {see(OPERATIONS, 'Two-node clusters')}")]


def _absence(c: ClusterFacts, voter: ExaminedMember | None) -> str:
    """Why this voter does not count towards a majority; empty if it does. A closed port is noticed here before gossip
    reports the node."""
    if voter is None:
        return "not heard of"
    if voter.state not in ("alive", "suspect"):
        return voter.state
    silent = c.on_member and voter.visit is not None and voter.visit.outcome is not ContactOutcome.ANSWERED
    return "does not respond" if silent else ""


def sites(c: ClusterFacts) -> list[Finding] | None:
    """Names the sites without which the voters have no majority. It passes in two ways, so it says which."""
    if c.voters is None or not c.voters.sites:
        return None
    if len(c.voters.sites) == 1:
        return [Finding("sites", Level.OK, "all nodes are at one site")]
    fix = (
        "none with two sites; to survive the loss of either, add a node that accepts connections at a third"
        if len(c.voters.sites) == 2
        else "wait a minute; a site gets a vote only if it has a lasting node that accepts connections and may vote"
    )
    voters, found = {voter.node for voter in c.voters.voters if not voter.learner}, []
    for site, nodes in c.voters.sites.items():
        there = sorted(voters.intersection(nodes))
        if len(voters) - len(there) <= len(voters) // 2:
            says = f"losing the site {site} stops the queue: it has {len(there)} of {len(voters)} votes ({few(there)})"
            found.append(warning("sites", says, f"{fix}: docs/concepts/cluster.md#sites"))
    return found


def voters(c: ClusterFacts) -> list[Finding] | None:
    """Whether the voters' copies are up to date and correct, as the leader sees them."""
    if c.voters is None:
        return None
    found = []
    fix = see(FAILOVER, "Reading links and voters")
    round_trips = {m.node: min(m.network.get("round_trip_seconds") or 0.0, 1.0) for m in c.members}
    for v in c.voters.voters:
        kind = "learner" if v.learner else "voter"
        if v.diverged:
            says = f"this {kind}'s queue differs from the leader's, though it applied the same entries"
            found.append(problem("voters", says, fix, v.node))
        elif v.lost_entries:
            says = f"this {kind} has lost entries that it had acknowledged; the leader replaces it"
            found.append(problem("voters", says, fix, v.node))
        elif v.state == "another disk":
            says = f"this {kind}'s disk is lost: the node runs on a new disk, so its vote cannot be cast"
            found.append(warning("voters", says, see(OPERATIONS, "A lost disk"), v.node))
        elif v.state in ("alive", "suspect") and not v.leads:
            silent_seconds = SILENT_SECONDS + SILENT_ROUND_TRIPS * round_trips.get(v.node, 0.0)
            silence = v.contact_age if (v.contact_age or 0.0) > silent_seconds else None
            found += _behind(v.node, kind, v.lag, silence, v.ready, fix)
    return found


def _behind(node: str, kind: str, lag: int | None, silence: float | None, ready: bool, fix: str) -> list[Finding]:
    if lag is not None and lag > LAG_ENTRIES:
        return [warning("voters", f"this {kind} lacks {lag} entries of the journal", fix, node)]
    if silence is not None:
        says = f"this {kind} has not responded to the leader for {silence:.1f} s"
        return [warning("voters", f"{says}; it may be overloaded, or unable to write its journal", fix, node)]
    if not ready and kind == "voter":
        return [
            warning("voters", "this voter could not lead now: its disk is full, or it is being caught up", fix, node)
        ]
    return []


def has_leader(c: ClusterFacts) -> bool:
    """Whether there is a leader, according to the queried node."""
    return c.asked.leader is not None and not (c.asked.not_ready and c.asked.not_ready.code == readiness.NO_LEADER)


def leader(c: ClusterFacts) -> list[Finding] | None:
    if c.asked.not_ready is not None and c.asked.not_ready.code in readiness.OUTSIDE_CLUSTER:
        return None  # it is in no cluster: the check `ready` reports it
    if not has_leader(c):
        says = "no leader is known: nothing can be submitted, but running jobs continue"
        return [problem("leader", says, see(FAILOVER, "No leader"))]
    views: dict[tuple[int, str | None], list[str]] = {(c.asked.term, c.asked.leader): [c.asked.node]}
    for m, report in reports_by_member(c):
        if m.node != c.asked.node and report.cluster == c.asked.cluster:
            views.setdefault((report.term, report.leader), []).append(m.node)
    if len({who for _, who in views}) < 2:
        return []
    claims = [
        f"{few(sorted(nodes), 3)} say{'s' * (len(nodes) == 1)} {who or 'no leader'} (term {term})"
        for (term, who), nodes in sorted(views.items(), key=lambda pair: -len(pair[1]))
    ]
    says = f"the nodes do not agree on who leads: {'; '.join(claims[:4])}"
    return [problem("leader", says, f"try again in a moment; if it persists: {see(FAILOVER, 'Partitions')}")]


def leader_changes(c: ClusterFacts) -> list[Finding] | None:
    if c.elections is None and c.term_later is None:
        return None
    fix = see(FAILOVER, "Frequent leader changes")
    if c.term_later is not None and c.term_later > c.asked.term:
        says = f"the term went from {c.asked.term} to {c.term_later} during the check: an election is in progress"
        return [warning("leader_changes", says, fix)]
    if c.elections is not None and c.elections >= MANY_ELECTIONS:
        return [warning("leader_changes", f"{c.elections} leaders were elected within ten minutes", fix)]
    return []


Judge = Callable[[ClusterFacts], list[Finding] | None]  # None: the facts for this check are missing
# check name -> (function, message if it passes)
CHECKS: dict[str, tuple[Judge, str]] = {
    "ready": (ready, "the queried node is ready"),
    "alive": (alive, "every node is alive"),
    "address": (address, "the advertised address of every live node is reachable"),
    "network": (network, "no node is known to be far or slow"),
    "clock": (clock, "the clocks agree within 2 s"),
    "version": (version, "all nodes have the same version and run the same code"),
    "token": (token, "the nodes accept the given token"),
    "cluster": (cluster_id, "all nodes belong to the same cluster"),
    "quorum": (quorum, "the cluster can lose a voter, or has only one"),
    "sites": (sites, "no site has a majority of the votes"),
    "voters": (voters, "every copy of the queue is up to date"),
    "leader": (leader, "all nodes agree on the leader"),
    "leader_changes": (leader_changes, "the leader is stable"),
}
