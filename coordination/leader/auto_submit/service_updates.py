"""Restarts a service when the version behind its ``@latest`` or its tag changes, and ends the outdated instances of
service kinds.

The invariant: a service keeps its job and its files, a withdrawn model gets no new connection, and an instance that
works is stopped only for one that is ready, unless the two cannot run together.

1. A stand-in starts with the new version (`coordination.queue.versions.serving`).
2. When that is ready, it gets the new connections. The service finishes those that it has, and restarts.
3. When the service is ready again, the stand-in finishes its connections, and is cancelled.

Letting the stand-in succeed the service would load each model only once. But the id that users cancel, wait for and
take files from would then change with every version.

After a deploy, the populator submits a successor for each instance (`coordination.jobs.instances`), and that takes the
part of the stand-in. Of the instances of a series, only one at a time stops without another to take its place.

Each turn derives the next step from the queue and the leases, so a new leader continues where the last one stopped.
What this class remembers only chooses the moment.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from coordination.alert_catalogue import SERVICE_FAILING, alert_finding
from coordination.findings.finding import Finding
from coordination.jobs import instances as of_kinds
from coordination.jobs.ids import new_ids
from coordination.jobs.values.services import UNKNOWN, named_ports
from coordination.leader.core import LeaderCore
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import Lease
from coordination.queue import commands as c
from coordination.queue.retry import HEALTHY_MS
from coordination.queue.versions.serving import WAITS_FOR
from coordination.reads.reader import QueueReader
from coordination.reads.served_models import ServiceInstance

ROOM_MS = 3_000  # a stand-in waits this long for a node, which by default is too short to preempt other jobs
LONGEST_START_MS = 900_000
FIRST_START_MS = 5_000  # for a service that has never listened; it doubles with each restart
REROUTED_MS = 1_500  # by then, `port-forward` has read where new connections go
SHORT_DRAIN_MS = 5_000  # for open connections, while new ones wait or the model is withdrawn
AGAIN_MS = 60_000  # between stand-ins for the same versions, as when a user cancels one
FAILURES = 2  # in a row, for an alert about a service; one is enough for a stand-in
FIRST_EPHEMERAL_PORT = 32_768


async def instances(leader: LeaderCore) -> list[ServiceInstance]:
    return await leader.ask_again(_instances)


def _instances(reader: QueueReader) -> list[ServiceInstance]:
    return reader.service_instances()


def lease_of(leader: LeaderCore, instance: ServiceInstance) -> Lease | None:
    lease = leader.leases.by_job.get(instance.id)
    return lease if lease is not None and lease.attempt == instance.attempt else None


class Successor(NamedTuple):
    """What the definition asks for in the place of an instance."""

    instance: ServiceInstance | None  # once it is submitted
    may_overlap: bool


NO_SUCCESSOR = Successor(None, may_overlap=False)


class ServiceUpdates:
    """For one term of the leader."""

    def __init__(self, leader: Dispatcher) -> None:
        self._leader = leader
        self._since: dict[tuple[str, int, str], int] = {}  # when a condition of an attempt became true
        self._seen: set[tuple[str, int, str]] = set()  # those that are true in this turn
        self._leaving: set[str] = set()  # likewise, the instances that get no new connections
        self._by_series: dict[str, list[ServiceInstance]] = {}  # likewise
        self._has_listened: set[str] = set()
        self._restarts = Counter[str]()
        self._last_stand_in: dict[str, tuple[str, int]] = {}  # by service: for which versions, and when

    async def turn(self) -> None:
        """Raises Refused and OutcomeUnknown."""
        found = await instances(self._leader)
        stand_ins = {instance.stands_in_for: instance for instance in found if instance.stands_in_for}
        self._leader.rounds.stand_ins = frozenset(instance.seq for instance in stand_ins.values())
        served = [instance for instance in found if not instance.stands_in_for]
        self._seen, self._leaving = set(), set()
        self._by_series = defaultdict(list)
        for service in served:
            self._by_series[of_kinds.series_of(service.key)].append(service)
        outdated = self._outdated(served)
        self._leader.rounds.room.temporary = self._leader.rounds.stand_ins | {old.seq for old, _ in outdated.values()}
        steps = [step for old, successor in outdated.values() for step in self._replace(old, successor)]
        cancelled = {id for step in steps if isinstance(step, c.Cancel) for id in step.ids}
        for service in served:
            if service.id not in cancelled:
                steps += self._steps(service, stand_ins.pop(service.id, None))
        steps += [self._cancel(orphan, "its service has ended") for orphan in stand_ins.values()]
        for instance in found:
            if (lease := lease_of(self._leader, instance)) is not None:
                lease.is_leaving, lease.has_listened = instance.id in self._leaving, instance.id in self._has_listened
        self._forget_others({service.id for service in served})
        for step in steps:
            await self._leader.propose(step)

    def _steps(self, service: ServiceInstance, stand_in: ServiceInstance | None) -> Iterator[c.Command]:
        if self._is_ready(service):
            self._has_listened.add(service.id)
        has_started = self._has_started(service)
        may_add = stand_in is None
        if stand_in is not None and (why := self._why_spare(stand_in, service)):
            if self._is_drained(stand_in, is_urgent=bool(stand_in.withdrawn)):
                yield self._cancel(stand_in, why)
            stand_in = None
        if service.state == "waiting" and (service.reason or "").startswith(WAITS_FOR) and not service.awaited:
            yield c.RestartService(self._leader.now_ms(), service.id, service.attempt, "")
        is_queued = service.state == "pending" or (service.state == "waiting" and not service.failures)
        if is_queued or not (service.newer or service.withdrawn):
            return  # a queued one chooses its versions when it starts
        if service.withdrawn:
            yield from self._restart(service, stand_in)
        elif not self._is_ready(service):
            if has_started:
                yield from self._restart(service, stand_in)
        elif stand_in is not None and self._is_ready(stand_in):
            yield from self._restart(service, stand_in)
        elif _runs_alone(service) or self._goes_first(service, stand_in):
            if stand_in is not None:
                yield self._cancel(stand_in, "it cannot run beside its service")
            if self._may_stop_alone(service):
                yield from self._restart(service, None)
        elif may_add:
            yield from self._start_stand_in(service)

    # -- deploys -------------------------------------------------------------------------------------------------------

    def _outdated(self, served: list[ServiceInstance]) -> dict[str, tuple[ServiceInstance, Successor]]:
        """By id, the instances that the definition does not ask for. Wakes the populator if it has to submit others."""
        leader, populator = self._leader, self._leader.placement.forecaster
        if populator is None or not populator.enabled or leader.definitions.unreadable or leader.kinds.is_placeholder:
            return {}
        by_key = {service.key: service for service in served if service.key.startswith(of_kinds.PREFIX)}
        successors = {
            of_kinds.place_of(key): Successor(by_key.get(key), of_kinds.may_overlap(leader.kinds.by_name[name]))
            for name, keys in of_kinds.wanted(leader.kinds).items()
            for key in keys
        }
        if any(successor.instance is None for successor in successors.values()):
            populator.wake()
        found = ((service, successors.get(of_kinds.place_of(key), NO_SUCCESSOR)) for key, service in by_key.items())
        return {service.id: (service, successor) for service, successor in found if successor.instance is not service}

    def _replace(self, old: ServiceInstance, successor: Successor) -> Iterator[c.Command]:
        """An instance that takes connections stays until its successor does, unless that cannot start beside it."""
        new, lease = successor.instance, lease_of(self._leader, old)
        if old.state == "running" and lease is not None and lease.readiness == UNKNOWN:
            return
        is_covered = new is not None and self._is_ready(new)
        if self._is_ready(old) and not (is_covered or old.withdrawn):
            may_overlap = successor.may_overlap and not _runs_alone(old)
            if may_overlap and (new is None or not (self._goes_first(old, new) or self._has_port_of(old, new))):
                return
            if not self._may_stop_alone(old):
                return
        if self._is_drained(old, is_urgent=not is_covered):
            yield c.Cancel(self._leader.now_ms(), (old.id,), of_kinds.OUTDATED)
            if new is not None and new.state == "waiting" and new.failures:
                yield c.RestartService(self._leader.now_ms(), new.id, new.attempt, "")

    def _has_port_of(self, old: ServiceInstance, new: ServiceInstance) -> bool:
        """Whether a successor has failed twice beside a fixed port, although its retry would prefer any other node."""
        lease = lease_of(self._leader, old)
        has_failed_here = new.failures >= FAILURES and json.loads(new.failed_on or "[]") == [old.worker]
        return has_failed_here and lease is not None and _has_fixed_port(old, lease)

    def _may_stop_alone(self, service: ServiceInstance) -> bool:
        """False while another instance of its series is stopping, starting or failing."""
        if (service.id, service.attempt, "leaving") in self._since:
            return True
        others = [other for other in self._by_series[of_kinds.series_of(service.key)] if other is not service]
        others = [other for other in others if of_kinds.place_of(other.key) != of_kinds.place_of(service.key)]
        is_changing = (
            other.id in self._leaving
            or (other.state != "pending" and not self._is_ready(other))
            or (other.state == "pending" and not self._finds_no_room(other))
            for other in others
        )
        return not any(is_changing)

    # -- the state of an instance --------------------------------------------------------------------------------------

    def _is_ready(self, instance: ServiceInstance) -> bool:
        lease = lease_of(self._leader, instance)
        return lease is not None and lease.readiness.port is not None and lease.preempt_reason is None

    def _lasts_ms(self, instance: ServiceInstance, condition: str) -> int:
        """How long every turn has asked this about the attempt."""
        key, now = (instance.id, instance.attempt, condition), self._leader.mono_ms()
        self._seen.add(key)
        return now - self._since.setdefault(key, now)

    def _has_started(self, service: ServiceInstance) -> bool:
        """Whether it is ready, has exited, or has had its time. Restarts for a quick series of versions must not keep
        it from ever finishing its start."""
        if service.state == "waiting" or self._is_ready(service):
            return True
        lease = lease_of(self._leader, service)
        if lease is None or lease.readiness == UNKNOWN:
            return False
        listens = service.id in self._has_listened or "port" in service.spec or "ready_path" in service.spec
        time_ms = LONGEST_START_MS if listens else min(FIRST_START_MS << self._restarts[service.id], LONGEST_START_MS)
        return self._lasts_ms(service, "not ready") >= time_ms

    def _finds_no_room(self, instance: ServiceInstance) -> bool:
        if instance.state != "pending" or _has_failed(instance) or instance.seq in self._leader.rounds.endings:
            return False
        return self._lasts_ms(instance, "pending") >= ROOM_MS

    def _needs_room_of(self, queued: ServiceInstance, other: ServiceInstance) -> bool:
        """Room on a cordoned node is of no use, because nothing can start there."""
        return other.worker not in self._leader.rounds.unschedulable and self._finds_no_room(queued)

    def _goes_first(self, service: ServiceInstance, stand_in: ServiceInstance | None) -> bool:
        """Whether its stand-in has found no room. That stays true while it finishes its connections."""
        key = (service.id, service.attempt, "goes first")
        if key not in self._since and (stand_in is None or not self._needs_room_of(stand_in, service)):
            return False
        self._lasts_ms(service, "goes first")
        return True

    def _why_spare(self, stand_in: ServiceInstance, service: ServiceInstance) -> str:
        """Why a stand-in is to be cancelled, or ""."""
        if stand_in.withdrawn:
            return f"{stand_in.withdrawn} was withdrawn"
        own, of_service = lease_of(self._leader, stand_in), lease_of(self._leader, service)
        if self._is_ready(service) and not service.withdrawn:
            has_restarted = own is not None and of_service is not None and own.claimed_ms < of_service.claimed_ms
            if has_restarted or not service.newer:
                return "its service is ready"
        awaits_retry = stand_in.state in ("waiting", "pending") and _has_failed(stand_in)
        if stand_in.newer and (awaits_retry or _hangs(self._leader, stand_in)):
            return f"it did not start, and there is {stand_in.newer}"
        if stand_in.newer and self._needs_room_of(service, stand_in):
            return "its service needs the room"
        return ""

    def _is_drained(self, instance: ServiceInstance, *, is_urgent: bool) -> bool:
        """Takes the new connections from an instance, and returns whether it can stop."""
        self._leaving.add(instance.id)
        if not self._is_ready(instance) or (lease := lease_of(self._leader, instance)) is None:
            return True
        leaving_ms = self._lasts_ms(instance, "leaving")
        is_counted = lease.probed_at >= self._leader.mono_ms() - leaving_ms + REROUTED_MS
        longest_ms = SHORT_DRAIN_MS if is_urgent else max(lease.grace_ms, SHORT_DRAIN_MS)
        return (is_counted and not lease.readiness.connections) or leaving_ms >= longest_ms

    # -- the steps -----------------------------------------------------------------------------------------------------

    def _start_stand_in(self, service: ServiceInstance) -> Iterator[c.Command]:
        versions, at = self._last_stand_in.get(service.id, ("", 0))
        lease, now_ms = lease_of(self._leader, service), self._leader.now_ms()
        if lease is not None and (versions != service.newer or self._leader.mono_ms() - at >= AGAIN_MS):
            self._last_stand_in[service.id] = (service.newer, self._leader.mono_ms())
            not_on = lease.worker if _has_fixed_port(service, lease) else ""
            yield c.StartStandIn(now_ms, service.id, new_ids(now_ms, 1)[0], not_on)

    def _restart(self, service: ServiceInstance, stand_in: ServiceInstance | None) -> Iterator[c.Command]:
        is_covered = stand_in is not None and self._is_ready(stand_in)
        if self._is_drained(service, is_urgent=bool(service.withdrawn) or not is_covered):
            self._restarts[service.id] += 1
            self._last_stand_in.pop(service.id, None)
            reason = f"{service.withdrawn} was withdrawn" if service.withdrawn else f"there is {service.newer}"
            avoid = (stand_in.worker or "") if stand_in is not None else ""
            yield c.RestartService(self._leader.now_ms(), service.id, service.attempt, reason, avoid)

    def _cancel(self, stand_in: ServiceInstance, reason: str) -> c.Command:
        return c.Cancel(self._leader.now_ms(), (stand_in.id,), reason)

    def _forget_others(self, served: set[str]) -> None:
        self._since = {key: at for key, at in self._since.items() if key in self._seen}
        self._has_listened &= served
        self._restarts = Counter({id: n for id, n in self._restarts.items() if id in served})
        self._last_stand_in = {id: last for id, last in self._last_stand_in.items() if id in served}


def _runs_alone(service: ServiceInstance) -> bool:
    return service.has_state or service.spec.get("fence") == "strict" or service.spec.get("nodes", 1) > 1


def _has_failed(instance: ServiceInstance) -> bool:
    """For one that is queued. `failures` omits a run of a minute, which a stand-in may spend on loading its model."""
    return bool(instance.failures) or (instance.stands_in_for is not None and instance.exit_code is not None)


def _has_fixed_port(service: ServiceInstance, lease: Lease) -> bool:
    """A guess. If it is wrong, the stand-in cannot listen, and its next attempt prefers another node."""
    port = lease.readiness.port or 0
    return port < FIRST_EPHEMERAL_PORT or port in {service.spec.get("port"), *named_ports(service.spec)}


def _runs_unready_ms(leader: LeaderCore, instance: ServiceInstance) -> int:
    """The run time of an attempt whose probe has failed, or else 0."""
    lease = lease_of(leader, instance)
    if lease is None or lease.started_ms is None or lease.readiness == UNKNOWN or lease.readiness.port is not None:
        return 0
    return leader.steady_ms() - lease.started_ms


def _hangs(leader: LeaderCore, stand_in: ServiceInstance) -> bool:
    return _runs_unready_ms(leader, stand_in) >= LONGEST_START_MS


def _keeps_failing(leader: LeaderCore, instance: ServiceInstance) -> bool:
    """A service may never listen, so a long run counts as its recovery. A stand-in must become ready."""
    if (lease := lease_of(leader, instance)) is not None and lease.readiness.port is not None:
        return False
    if instance.stands_in_for:
        return instance.error is not None or _has_failed(instance)
    return instance.failures >= FAILURES and _runs_unready_ms(leader, instance) < HEALTHY_MS


async def findings(leader: LeaderCore) -> list[Finding]:
    """An alert for each service that does not start with its current model."""
    found = await instances(leader)
    by_id, alerts = {instance.id: instance for instance in found}, {}
    for instance in found:
        if instance.stands_in_for and _hangs(leader, instance):
            cause = f"it is not ready after {LONGEST_START_MS // 60_000} minutes"
        elif _keeps_failing(leader, instance):
            cause = (instance.error or "it exits").partition("\n")[0][:200]
        else:
            continue
        if (service := by_id.get(instance.stands_in_for or instance.id)) is not None:
            with_model = f" with {instance.models}" if instance.models else ""
            says = f"the service {service.spec['name']} does not start{with_model}: {cause}"
            says += f"; it continues with {service.models}" if service is not instance and service.models else ""
            remedy = "publish another version or roll back" if instance.models else "correct the program"
            fix = f"read p2pctl logs {instance.id}, then {remedy}"
            alerts[service.id] = alert_finding(SERVICE_FAILING.about(service.id), says, fix)
    return list(alerts.values())
