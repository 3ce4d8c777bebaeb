"""Pure checks of loops, daemons, disks, workers, GPUs, the queue and alerts. See `judge_cluster` for the
conventions."""

from __future__ import annotations

import re

from coordination.alert_catalogue import (
    CONFINEMENT_OPEN,
    DAEMON_STOPPED,
    DISK_LOW,
    GPU_ERROR,
    NODE_DEAD,
    POPULATOR_STALLED,
)
from coordination.findings import checks
from coordination.findings.finding import Finding, Level
from coordination.wording import few, span
from p2p.cli.doctor import judge_drift
from p2p.cli.doctor.facts import ClusterFacts, ExaminedMember, LoopFacts, SelfReport
from p2p.cli.doctor.findings import DAEMONS, FAILOVER, GPUS, OPERATIONS, STALLS, problem, see, warning
from p2p.cli.doctor.judge_cluster import Judge, has_leader, reports_by_member
from p2p.cli.doctor.judge_populator import populator

STUCK_TURNS, STUCK_SECONDS = 10.0, 120.0  # stuck after this many intervals without an iteration, and this long
STARTING_SECONDS = 10.0
DISK_LOW_MB, DISK_SCARCE_MB = 256, 1024  # the default of queue.min_free_disk_mb, and four times that
DISK_IMPLAUSIBLE_MB = 100 << 20  # few machines have 100 TB to themselves
ARCHIVE_BEHIND_SECONDS = 600.0
MAX_LISTED = 5
FAILING, FAILED_SECONDS = 5, 30.0  # total failed iterations, and the maximum age of the last failure
SETTLED_SECONDS = 60.0  # loops often fail briefly after a leader change


def _reports(c: ClusterFacts) -> list[SelfReport]:
    """The report of each node that responded."""
    by_node = {report.node: report for _, report in reports_by_member(c)}
    return list(({c.asked.node: c.asked} | by_node).values())


def daemons(c: ClusterFacts) -> list[Finding]:
    """Daemons and loops that have stopped, are stuck or keep failing, on any node."""
    found = []
    for report in _reports(c):
        for name, daemon in report.daemons.items():
            why = f": {daemon.last_error}" if daemon.last_error else ""
            if daemon.state == "failed":
                fix = see(DAEMONS, "A daemon has failed")
                found.append(problem("daemons", f"its daemon {name} has failed{why}", fix, report.node))
            elif daemon.state == "backoff":
                fix = see(DAEMONS, "A daemon crashes repeatedly")
                found.append(
                    warning("daemons", f"its daemon {name} died and is started again soon{why}", fix, report.node)
                )
            elif daemon.state == "stopped":
                fix = (
                    f"p2pctl nodes daemons start {name}, with --url set to that node; "
                    f"{see(DAEMONS, 'A daemon was stopped')}"
                )
                found.append(problem("daemons", f"its daemon {name} was stopped", fix, report.node))
        settled = has_leader(c) and (c.voters is None or (c.voters.leader_for or 0.0) > SETTLED_SECONDS)
        known_dead = any(daemon.state != "running" for daemon in report.daemons.values())
        for name, loop in report.loops.items():
            found += _loop(_in_words(name), loop, report, known_dead=known_dead, settled=settled)
    return found


def _in_words(loop: str) -> str:
    """``JobReaperLoop`` -> ``job_reaper``, the daemon name that ``p2pctl nodes daemons`` accepts."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", loop.removesuffix("Loop")).lower()


def _loop(name: str, loop: LoopFacts, report: SelfReport, *, known_dead: bool, settled: bool) -> list[Finding]:
    fix = see(DAEMONS, "A daemon makes no progress")
    if not loop.running:
        if known_dead or report.uptime < STARTING_SECONDS:
            return []
        return [problem("daemons", f"its loop {name} does not run", see(DAEMONS, "A daemon has failed"), report.node)]
    patience = max(STUCK_SECONDS, STUCK_TURNS * (loop.interval or 0.0))
    if loop.since_turn is not None and loop.since_turn > patience:
        says = f"its loop {name} is stuck: its last iteration started {span(loop.since_turn)} ago"
        return [problem("daemons", says, fix, report.node)]
    fails = loop.errors >= FAILING and loop.since_error is not None and loop.since_error < FAILED_SECONDS
    if fails and settled:
        says = f"its loop {name} fails repeatedly ({loop.errors} iterations); last error: {loop.last_error}"
        return [warning("daemons", says, fix, report.node)]
    return []


def disk(c: ClusterFacts) -> list[Finding]:
    """Disks that are implausibly large, or nearly full: by the node's own alert, or else by the free space."""
    fix = see(OPERATIONS, "A full disk")
    found, reported = [], set()
    for alert in c.alerts:
        if alert.name == DISK_LOW.name:
            reported.add(alert.node)
            found.append(problem("disk", alert.message, fix, alert.node))
    for report in _reports(c):
        free = report.disk_free_mb
        if free is not None and free >= DISK_IMPLAUSIBLE_MB:
            says = f"its disk reports {free >> 20:,} TB free, as a shared volume does that hides your quota"
            found.append(warning("disk", says, "set files.capacity_mb to the space that the node may use", report.node))
        if free is None or report.node in reported or free >= DISK_SCARCE_MB:
            continue
        finding = problem if free < DISK_LOW_MB else warning
        found.append(finding("disk", f"{free} MB are free on its disk", fix, report.node))
    return found


def workers(c: ClusterFacts) -> list[Finding]:
    available = [m for m in c.members if m.works and m.state == "alive" and not (m.in_pool and m.draining)]
    marked = [m for m in available if m.draining or m.cordoned]
    found = []
    if not [m for m in available if m not in marked]:
        why = f"all {len(marked)} are cordoned or draining" if marked else "no live node offers resources"
        says = f"there is no worker that takes jobs: {why}"
        fix = _unmark(marked[0]) if marked else "start a node without --no-worker; " + see(OPERATIONS, "Add a node")
        waiting = c.queue is not None and c.queue.pending > 0
        found.append((problem if waiting else warning)("workers", says, fix))
    elif _nobody_asks(c):
        says = "no worker requests jobs, although worker nodes are alive"
        found.append(problem("workers", says, see(STALLS, "Pattern 1: no worker claims")))
    for m in marked:
        doing = "is draining" if m.draining else "is cordoned"
        reason = f" ({m.mark_reason})" if m.mark_reason else ""
        found.append(warning("workers", f"it {doing}{reason}: no new jobs start there", _unmark(m), m.node))
    return found


def _nobody_asks(c: ClusterFacts) -> bool:
    """Whether no worker requests jobs. This is known only if there is a leader."""
    known = c.queue is not None and has_leader(c) and c.asked.uptime > STARTING_SECONDS
    return known and c.queue is not None and not c.queue.active_workers


def _unmark(m: ExaminedMember) -> str:
    return f"p2pctl nodes {'undrain' if m.draining else 'uncordon'} {m.node}, when it is ready for jobs"


def gpus(c: ClusterFacts) -> list[Finding]:
    found = []
    for m in c.members:
        if m.state != "alive":
            continue
        if m.node in c.slow_nodes:
            fix = f"check its cooling, power limit and load; to keep jobs off it: p2pctl nodes cordon {m.node}"
            found.append(warning("gpus", c.slow_nodes[m.node], fix, m.node))
        if m.gpus_left_out:
            fix = "if that is not intended, restart the node with another value, or without the variable"
            found.append(warning("gpus", f"it {m.gpus_left_out}", fix, m.node))
        if m.gpu_error:
            says = f"none of its GPUs is offered, because its driver does not work: {m.gpu_error}"
            found.append(problem("gpus", says, see(GPUS, "NVML does not respond"), m.node))
            continue
        unhealthy = [gpu for gpu in m.gpus if not gpu.healthy]
        for gpu in unhealthy[:MAX_LISTED]:
            says = f"its GPU {gpu.uuid} ({gpu.model}) is not offered: {gpu.why or 'it is not healthy'}"
            found.append(problem("gpus", says, see(GPUS, "An unhealthy GPU"), m.node))
        if len(unhealthy) > MAX_LISTED:
            says = f"{len(unhealthy) - MAX_LISTED} more of its GPUs are not offered"
            found.append(problem("gpus", says, see(GPUS, "An unhealthy GPU"), m.node))
    return found


def pending(c: ClusterFacts) -> list[Finding] | None:
    """Jobs that would not fit even if every node were idle, and so never start."""
    if c.pending is None:
        return None
    groups: dict[str, checks.PendingJobs] = {}
    for job in c.pending:
        group = groups.get(job.why.says) or checks.PendingJobs(job.id, 0, job.why)
        groups[job.why.says] = group._replace(jobs=group.jobs + 1)
    found = (checks.fits_nowhere([group]) for group in sorted(groups.values(), key=lambda group: -group.jobs))
    return [problem("pending", finding.says, finding.fix) for finding in found if finding][:MAX_LISTED]


def queue(c: ClusterFacts) -> list[Finding]:
    if c.queue is None:
        says = f"{c.asked.node} cannot read the queue: it has no copy, and reaches no node that has one"
        return [problem("queue", says, see(FAILOVER, "No leader"))]
    found = []
    old = c.queue.consistency == "stale" and c.queue.age is not None and c.queue.age > STARTING_SECONDS
    dead = {NODE_DEAD.about(m.node) for m in c.members if m.state == "dead"}  # `alive` reports those
    if not (c.queue.healthy or old or (c.queue.breaches and dead.issuperset(c.queue.breaches))):
        found.append(problem("queue", f"the queue is unhealthy: {c.queue.message}", see(STALLS, "Health check")))
    if c.queue.stalled:
        jobs = f"{c.queue.stalled} jobs show" if c.queue.stalled > 1 else "one job shows"
        fix = f"p2pctl jobs stuck, then p2pctl jobs release --stuck: {see(STALLS, 'Pattern 2: jobs stuck in progress')}"
        found.append(warning("queue", f"{jobs} no activity", fix))
    if old:
        says = f"the available copy of the queue is {span(c.queue.age or 0.0)} old"
        found.append(warning("queue", says, see(FAILOVER, "No leader")))
    return found


def alerts(c: ClusterFacts) -> list[Finding] | None:
    """Active alerts that no other check reports. Critical ones are problems."""
    if c.queue is None and not c.alerts:
        return None
    reported_elsewhere = set(c.queue.breaches) if c.queue is not None else set()
    if c.drift is not None:
        reported_elsewhere.update(difference.alert for difference in c.drift.differences if difference.alert)
    alive = {member.node for member in c.members if member.state == "alive"}
    reaches_all = alive <= {report.node for report in _reports(c)}
    found = []
    for alert in c.alerts:
        if alert.name in reported_elsewhere or alert.name in (DISK_LOW.name, GPU_ERROR.name, CONFINEMENT_OPEN.name):
            continue
        if alert.name.startswith((DAEMON_STOPPED.name, POPULATOR_STALLED.name)) and reaches_all:
            continue  # the checks of the daemons and the populator report them
        since = f", for {span(alert.age)}" if alert.age is not None else ""
        says = f"alert {alert.name} is active{since}: {alert.message}"
        fix = f"fix the cause, or clear a manual alert: p2pctl cluster alerts clear NAME; {see(STALLS, 'Monitoring')}"
        finding = problem if alert.severity == "critical" else warning
        found.append(finding("alerts", says, fix, alert.node))
    return found


def archive(c: ClusterFacts) -> list[Finding]:
    """How far the archive is behind. Failures to write it are alerts."""
    if c.archive is None:
        return []
    if c.archive.behind_seconds is not None and c.archive.behind_seconds < ARCHIVE_BEHIND_SECONDS:
        return [Finding("archive", Level.OK, c.archive.description)]
    return [
        warning("archive", c.archive.description, "p2pctl cluster alerts; without an alert, an upload is in progress")
    ]


def confinement(c: ClusterFacts) -> list[Finding] | None:
    """Only warnings, because a cluster works without it."""
    state, command = c.confinement, "p2pctl cluster confinement"
    if state is None or not (state.members or state.trusted_pools):
        return None
    if not state.is_on:
        who = ["members' jobs"] * bool(state.members) + ["the machines of pools"] * bool(state.trusted_pools)
        says = f"confinement is off, so {' and '.join(who)} can read the cluster token"
        return [warning("confinement", says, f"{command} on")]
    if state.unconfined_jobs:
        return [warning("confinement", "some jobs of members started earlier, and still run unconfined", command)]
    return []


def confining_hosts(c: ClusterFacts) -> list[Finding] | None:
    """What the nodes report about their hosts. Nodes with the same report share a finding."""
    if c.confinement is None or not (c.confinement.is_on and c.confinement.members):
        return None
    nodes: dict[str, list[str]] = {}
    for member in (member for member in c.members if member.state == "alive"):
        reports = [f"it cannot confine jobs: {member.cannot_confine}"] * bool(member.cannot_confine)
        reports += [f"a member's job can {gap}" for gap in member.confinement_gaps]
        for report in (*reports, *member.confinement_problems):
            nodes.setdefault(report, []).append(member.node)
    return [
        warning("isolation", f"on {few(names)}, {says}", "docs/concepts/confinement.md#what-stays-open")
        for says, names in nodes.items()
    ]


def job_limits(c: ClusterFacts) -> list[Finding]:
    """A node replaces such a runner as soon as it is idle, but a busy node may never be."""
    return [
        warning(
            "job_limits",
            f"its runner is from an earlier start, so new jobs get {'; '.join(m.runner_differences)}",
            f"let its jobs finish: p2pctl nodes drain {m.node} --wait && p2pctl nodes undrain {m.node}",
            m.node,
        )
        for m in c.members
        if m.state == "alive" and m.runner_differences
    ]


def unanswered(c: ClusterFacts) -> list[Finding] | None:
    if not c.unanswered:
        return []
    if not has_leader(c):
        return None  # some endpoints need a leader
    says = f"it did not respond to {few(list(c.unanswered))}, so some checks were skipped"
    return [warning("answers", says, see(DAEMONS, "The node hangs"), c.asked.node)]


# check name -> (function, message if it passes)
CHECKS: dict[str, tuple[Judge, str]] = {
    "daemons": (daemons, "every background loop runs"),
    "disk": (disk, "every node that responded has enough free disk space"),
    "workers": (workers, "workers take jobs"),
    "job_limits": (job_limits, "no node reports that new jobs get the limits, umask or groups of an earlier start"),
    "gpus": (gpus, "no node reports a GPU problem"),
    "pending": (pending, "every sampled pending job fits on some node"),
    "queue": (queue, "the queue is healthy"),
    "populator": (populator, "no kind or loop is configured to be submitted automatically"),
    "configuration": (judge_drift.configuration, "the voters agree, and no edit of a jobs.yaml is waiting"),
    "archive": (archive, "no archive is reported (the setting archive.url)"),
    "confinement": (confinement, "confinement is on"),
    "isolation": (confining_hosts, "every node confines members' jobs as well as Linux can"),
    "alerts": (alerts, "no other alert is active"),
    "answers": (unanswered, "every request got a response"),
}
