"""When a claimed attempt of a component may start, and where the ports that it needs are.

A node with such attempts sends a report on each about once a second (`p2p.features.components.gate`). The newest one
is kept in the attempt's lease, so a new leader knows that a component is ready only after its node has reported again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from coordination.jobs.states import IN_PROGRESS
from coordination.leader.core import LeaderCore
from coordination.leader.term.leases import ComponentReport, Lease
from coordination.reads.components import Component, ComponentCopy, ComponentJob

SILENT_MS = 5_000  # older reports let no attempt start
SETTLE_MS = 500  # a report that arrives this soon after a failure may describe the time before it
LOOK_MS = 100
MOST_PORTS, MOST_NAMED = 100, 5  # ports in a report, and in a message

# How a node provides a needed port:
FORWARD = "forward"  # it forwards the port to another network
NEARBY = "nearby"  # it forwards 127.0.0.1 to another address in its own network
DIRECT = "direct"  # it does nothing, because the component is in its own network
DOWN = "down"  # the component does not listen, and no other program may
UNKNOWN = "unknown"  # it changes nothing, because the component's node has not reported to this leader


class NeededPort(NamedTuple):
    """A port of the component `name`. `attempt` is 0 if none is in progress."""

    port: int
    name: str
    job: str
    attempt: int
    node: str
    mode: str


class ReadinessAnswer(NamedTuple):
    """`waits` completes "its node is …", and is empty if the attempt may start."""

    job: str
    attempt: int
    waits: str
    ports: Sequence[NeededPort]


class ComponentReadiness:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._jobs: dict[str, ComponentJob | None] = {}  # as of the entry `_index`, for all nodes of a job
        self._index = -1

    async def exchange(self, worker: str, reports: Sequence[ComponentReport]) -> list[ReadinessAnswer]:
        """Records the reports, and responds to those of attempts in progress. Releases the attempts that cannot be
        expected to recover from an interrupted connection."""
        leader = self._leader
        leader.check_leads()
        leader.note_contact(worker)
        leases = [lease for report in reports if (lease := _record(leader, worker, report))]
        if self._index != leader.state.applied_index:
            self._index, self._jobs = leader.state.applied_index, {}
        jobs = self._jobs
        if ids := {lease.component["job"] for lease in leases if lease.component} - jobs.keys():
            jobs |= await leader.ask(lambda reader: {id: reader.component_job(id) for id in ids})
        answers, interrupted = [], dict[str, list[str]]()
        for lease in leases:
            assert lease.component is not None and lease.report is not None
            if (job := jobs[lease.component["job"]]) is None or leader.leases.of(worker, lease.job) is not lease:
                continue
            waits = _waits(leader, job, lease)
            if not waits:
                lease.is_held = False
            answers.append(ReadinessAnswer(*lease.report[:2], waits, list(_ports(leader, job, lease))))
            if lease.report.runs and not lease.component["reconnects"] and (name := _cut_off_from(leader, job, lease)):
                interrupted.setdefault(name, []).append(lease.job)
        for name, copies in interrupted.items():
            await leader.release_in_progress(copies, f"its connections to {name} were interrupted")
        return answers

    async def may_connect(self, node: str, job: str, port: int) -> bool:
        """Whether an attempt on this node needs that port of that job."""
        leader = self._leader
        leader.check_leads()
        server = leader.leases.by_job.get(job)
        if server is None or (served := server.component) is None or port not in served["ports"]:
            return False
        whole = await leader.ask(lambda reader: reader.component_job(served["job"]))
        if whole and whole.confined_at and any(map(whole.is_outdated, whole.components[served["name"]].copies)):
            return False  # it is about to restart, to be confined
        fields = (lease.component for lease in leader.leases.by_worker.get(node, {}).values())
        return any(field and field["job"] == served["job"] and served["name"] in field["needs"] for field in fields)


async def needed_is_down(leader: LeaderCore, job_id: str) -> str:
    """The name of the component that excuses the failure of this copy, or "".

    A client can fail before its server's node has noticed anything, so only reports from after the failure count.
    This waits up to `SILENT_MS` for them."""
    failed = leader.leases.members(job_id)
    if not failed or (field := failed[0].component) is None:
        return ""
    failed[0].has_failed = True
    since = leader.mono_ms() + SETTLE_MS
    job = await leader.ask(lambda reader: reader.component_job(field["job"]))
    if job is None:
        return ""
    await _wait_for_reports(leader, job, failed, since)
    job = await leader.ask(lambda reader: reader.component_job(field["job"])) or job
    return _excuse(leader, job, failed, since)


def _excuse(leader: LeaderCore, job: ComponentJob, failed: list[Lease], since: int) -> str:
    """`failed` has the lease of the failed copy, or those of its gang."""
    waited_until = max((copy.waited_until for copy in _own(job, failed[0])), default=0)
    for needed in _needed(job, failed[0]):
        if _not_ready(leader, needed, since) or needed.restarted_at > waited_until:
            return needed.name
    if _may_be_completing(leader, job):
        return job.first.name
    for lease in failed:
        if name := _cut_off_from(leader, job, lease):
            return name
    return ""


def _may_be_completing(leader: LeaderCore, job: ComponentJob) -> bool:
    """Whether the first component has exited, and may be storing the job's result."""
    storing = {lease.job for lease in _leases(leader, job.first) if lease.is_exiting}
    has_failed = any(lease.has_failed for id in storing for lease in leader.leases.members(id))
    return bool(storing) and not has_failed and job.ends_with(lambda id: id in storing)


async def _wait_for_reports(leader: LeaderCore, job: ComponentJob, failed: list[Lease], since: int) -> None:
    """Returns when each attempt that `_excuse` depends on has a report from `since` on, or a silent node."""
    for _ in range(round((SETTLE_MS + SILENT_MS) / LOOK_MS)):
        awaited = {lease.worker for lease in _relevant_to(leader, job, failed, since) if lease.reported_at < since}
        if all(leader.mono_ms() - leader.last_heard_at(worker) >= SILENT_MS for worker in awaited):
            return
        await asyncio.sleep(LOOK_MS / 1000)


def _relevant_to(leader: LeaderCore, job: ComponentJob, failed: list[Lease], since: int) -> Iterator[Lease]:
    for needed in _needed(job, failed[0]):
        yield from failed  # their reports say whether a connection was interrupted
        if _not_ready(leader, needed, since):
            yield from _leases(leader, needed)
    if failed[0].serves:
        yield from (lease for lease in _leases(leader, job.first) if lease.started_ms is not None)


def _record(leader: LeaderCore, worker: str, report: ComponentReport) -> Lease | None:
    if (lease := leader.leases.of_attempt(worker, report.job, report.attempt)) is None or lease.component is None:
        return None
    lease.report, lease.reported_at = report, leader.mono_ms()
    lease.first_reported_at = lease.first_reported_at or lease.reported_at
    return lease


def _needed(job: ComponentJob, lease: Lease) -> list[Component]:
    """A finished component is not waited for."""
    names = lease.component["needs"] if lease.component else ()
    return [component for name in names if (component := job.components.get(name)) and not component.is_finished]


def _leases(leader: LeaderCore, component: Component) -> Iterator[Lease]:
    """Of a gang, only that of rank 0."""
    return filter(
        None, (leader.leases.of_attempt(copy.worker or "", copy.id, copy.attempt) for copy in component.copies)
    )


def _waits(leader: LeaderCore, job: ComponentJob, lease: Lease) -> str:
    if lease.started_ms is not None and not lease.gang:
        return ""
    if unplaced := [component.name for component in job.components.values() if not component.is_placed]:
        return f"waiting until one copy of {unplaced[0]} is placed"
    if any(map(job.is_outdated, _own(job, lease))):
        return "waiting to restart it, because a component that it needs has restarted"
    since = max(leader.mono_ms() - SILENT_MS, lease.first_reported_at)
    return next(
        (f"waiting for {why}" for needed in _needed(job, lease) if (why := _not_ready(leader, needed, since))), ""
    )


def _not_ready(leader: LeaderCore, component: Component, since: int) -> str:
    """What is missing, according to reports from `since` on. Empty if one copy is ready."""
    name, why = component.name, f"{component.name} to start"
    for lease in (lease for lease in _leases(leader, component) if lease.started_ms is not None):
        if lease.report is None or lease.reported_at < since:
            why = f"a report on {name} from {lease.worker}"
        elif not lease.report.runs or lease.preempt_reason is not None:
            why = f"{name}, which is exiting"
        elif missing := [port for port in component.field["ports"] if port not in lease.report.ports]:
            others = ", ".join(map(str, lease.report.ports[:MOST_NAMED]))
            why = f"{name} to listen on port {missing[0]}" + (f" (it listens on {others})" if others else "")
        else:
            return ""
    return why


def _ports(leader: LeaderCore, job: ComponentJob, lease: Lease) -> Iterator[NeededPort]:
    for needed in (component for component in _needed(job, lease) if component.field["ports"]):
        server = next(_leases(leader, needed), None)
        places = ((copy.id, copy.attempt, copy.worker or "") for copy in needed.copies if copy.state in IN_PROGRESS)
        place = next(places, (needed.id, 0, ""))
        yield from (NeededPort(port, needed.name, *place, _mode(lease, server, port)) for port in needed.field["ports"])


def _mode(client: Lease, server: Lease | None, port: int) -> str:
    if server is None:
        return DOWN
    if (report := server.report) is None or client.report is None:
        return DOWN if server.started_ms is None else UNKNOWN
    if report.network == client.report.network:
        return NEARBY if port in report.ports and port not in report.loopback_ports else DIRECT
    return FORWARD if port in report.ports else DOWN


def _cut_off_from(leader: LeaderCore, job: ComponentJob, lease: Lease) -> str:
    """The component to which the attempt may have lost a forwarded connection, or ""."""
    if lease.report is None or not lease.report.is_interrupted:
        return ""
    return next((port.name for port in _ports(leader, job, lease) if port.mode not in (DIRECT, UNKNOWN)), "")


def _own(job: ComponentJob, lease: Lease) -> list[ComponentCopy]:
    return [copy for component in job.components.values() for copy in component.copies if copy.id == lease.job]
