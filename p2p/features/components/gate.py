"""Holds a component's prepared attempt until the leader lets it start, and provides the ports that it needs.

One loop reports the attempts to the leader (`coordination.leader.components.readiness`), applies the response to the
forwards, checks the ports, and only then lets attempts start. Nothing changes while the leader is unreachable.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from coordination.causes import PORT_TAKEN
from coordination.errors import Refused
from coordination.jobs.compound_fields import ComponentField
from coordination.leader.components.readiness import MOST_PORTS, Answer, NeededPort
from coordination.leader.leases import ComponentReport
from p2p.api.server.byte_streams import ByteStream
from p2p.features.components.forwards import LOOPBACK, Forward, check_free
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.linux import processes
from p2p.system.tasks import wait_for_event
from p2p.worker.agent.dispatcher_client import NO_ANSWER
from p2p.worker.hooks import AttemptHook
from p2p.worker.inspection.ports import Port, listening
from p2p.worker.local_job import Key, LocalJob
from p2p.worker.phases import UNSENT, Phase

log = logging.getLogger(__name__)

REPORT_SECONDS, WAITING_SECONDS = 1.0, 0.5  # between reports, and while an attempt waits
TAKEN_SECONDS = 5.0  # another node on this machine closes its forward well within this time

JobPort = tuple[str, int]  # the id of the first component, and a port


@dataclass(eq=False)
class _Attempt:
    job: LocalJob
    component: ComponentField
    is_interrupted: bool = False
    may_start: asyncio.Event = field(default_factory=asyncio.Event)
    needed: dict[JobPort, NeededPort] = field(default_factory=dict)  # from the newest response
    listens: list[Port] = field(default_factory=list)
    taken_at: float | None = None  # monotonic; since when one of its ports is taken

    @property
    def own_ports(self) -> list[int]:
        return self.component["ports"] if self.job.rank == 0 else []

    def is_giving_up(self, port: int) -> bool:
        """Whether it is exiting, and has this port or a forward on it."""
        return self.job.phase is Phase.STOPPING and port in (*self.own_ports, *(key[1] for key in self.needed))


class StartGate(AttemptHook):
    def __init__(
        self,
        worker: WorkerPullLoop,
        pids: Callable[[Key], Awaitable[list[int]]],
        connect: Callable[[NeededPort], Awaitable[ByteStream]],
    ) -> None:
        self._worker, self._node, self._pids, self._connect = worker, worker.allocations.node, pids, connect
        self._attempts: dict[Key, _Attempt] = {}
        self._forwards: dict[JobPort, Forward] = {}
        self._changed = asyncio.Event()
        self._network = ""

    async def before_start(self, job: LocalJob) -> None:
        assert job.spec.component is not None
        attempt = self._attempts[job.key] = _Attempt(job, job.spec.component)
        self._changed.set()
        await attempt.may_start.wait()
        job.doing = ""

    def watch(self, job: LocalJob) -> None:
        if job.spec.component is not None:  # an adopted attempt had its forwards in the previous node process
            self._attempts.setdefault(job.key, _Attempt(job, job.spec.component, is_interrupted=True))
            self._changed.set()

    async def run(self) -> None:
        while True:
            self._changed.clear()
            self._attempts = {key: one for key, one in self._attempts.items() if key in self._worker.allocations.jobs}
            try:
                await self._turn(list(self._attempts.values()))
            except NO_ANSWER as error:
                log.debug("components will be reported again: %s", error)
            seconds = WAITING_SECONDS if any(one.job.doing for one in self._attempts.values()) else REPORT_SECONDS
            await wait_for_event(self._changed, seconds if self._attempts or self._forwards else None)

    async def stop(self) -> None:
        await asyncio.gather(*(forward.close() for forward in self._forwards.values()))

    async def _turn(self, attempts: list[_Attempt]) -> None:
        await self._retire_forwards()
        if not attempts:
            return
        self._network = self._network or await asyncio.to_thread(_network)
        reports = [await self._report(attempt) for attempt in attempts]
        answers = await self._worker.dispatcher.report_components(self._node, reports)
        current = [(one, answer) for answer in answers if not (one := self._attempts[answer[:2]]).job.ended]
        for attempt, answer in current:
            attempt.needed = {(attempt.component["job"], one.port): one for one in answer.ports}
        taken = await self._provide({key: one for attempt, _ in current for key, one in attempt.needed.items()})
        holders: dict[int, tuple[str, str]] = {}
        for attempt, answer in current:
            await self._decide(attempt, answer, taken, holders)

    async def _report(self, attempt: _Attempt) -> ComponentReport:
        job = attempt.job
        if attempt.own_ports:
            with suppress(Refused):  # its processes cannot be read now
                pids = await self._pids(job.key)
                found = await asyncio.to_thread(listening, pids)
                attempt.listens = sorted(found, key=lambda one: one.port not in attempt.own_ports)[:MOST_PORTS]
        ports = list(dict.fromkeys(one.port for one in attempt.listens))
        loopback = [one.port for one in attempt.listens if LOOPBACK[0] in one.hosts]
        runs = job.phase is Phase.RUNNING
        return ComponentReport(*job.key, self._network, runs, ports, loopback, attempt.is_interrupted)

    # -- forwards ------------------------------------------------------------------------------------------------------

    async def _provide(self, needed: dict[JobPort, NeededPort]) -> set[JobPort]:
        """Returns the ports that are taken."""
        taken = set()
        for key, target in needed.items():
            if key not in self._forwards:
                self._forwards[key] = Forward(self._connect, partial(self._on_interrupt, key))
            try:
                await self._forwards[key].point_to(target)
            except OSError:
                taken.add(key)
        return taken

    def _users(self, key: JobPort) -> list[_Attempt]:
        return [one for one in self._attempts.values() if key in one.needed and not one.job.ended]

    async def _retire_forwards(self) -> None:
        """What a program sent before it exited is still delivered."""
        for key, forward in list(self._forwards.items()):
            if not self._users(key):
                await forward.stop_listening()
                if not forward.connections:
                    del self._forwards[key]

    async def _on_interrupt(self, key: JobPort) -> None:
        """Returns once the leader has stopped the attempts that do not reconnect, so that they cannot fail first."""
        users = [one for one in self._users(key) if one.job.phase not in UNSENT]
        for one in users:
            one.is_interrupted = True
        self._changed.set()
        while any(key in one.needed and not (one.component["reconnects"] or one.job.is_ending) for one in users):  # noqa: ASYNC110 - phases have no event
            await asyncio.sleep(WAITING_SECONDS)

    # -- starts, and ports that are taken ------------------------------------------------------------------------------

    async def _decide(
        self, attempt: _Attempt, answer: Answer, taken: set[JobPort], holders: dict[int, tuple[str, str]]
    ) -> None:
        """`holders` caches `_holder` for one turn."""
        job, ports = attempt.job, [key[1] for key in attempt.needed if key in taken]
        waits = job.phase is Phase.PREPARING and not attempt.may_start.is_set()
        if waits:
            ports += [port for port in attempt.own_ports if not await self._is_free((attempt.component["job"], port))]
            job.doing = f"waiting for port {ports[0]}, which is in use" if ports else answer.waits
            if not job.doing:
                attempt.may_start.set()
        if not ports or any(one.is_giving_up(ports[0]) for one in self._attempts.values()):
            attempt.taken_at = None
        elif attempt.taken_at is None:
            attempt.taken_at = time.monotonic()
        elif time.monotonic() - attempt.taken_at >= TAKEN_SECONDS:
            attempt.taken_at, port = None, ports[0]
            id, holder = holders[port] = holders.get(port) or await self._holder(port)
            if id.partition(".")[0] not in attempt.component["ids"].values():  # else it is an earlier attempt
                await self._worker.kill_attempt(job, PORT_TAKEN, f"port {port} on {self._node} is taken by {holder}")

    async def _is_free(self, key: JobPort) -> bool:
        """Of a port on which a component is about to listen itself."""
        if (forward := self._forwards.get(key)) is not None:
            await forward.close()
        try:
            check_free(key[1])
        except OSError:
            return False
        return True

    async def _holder(self, port: int) -> tuple[str, str]:
        """The id of the job that listens on the port, if any, and a description of the listener."""
        if jobs := [key[0] for key, forward in self._forwards.items() if key[1] == port and forward.listens]:
            return jobs[0], f"job {jobs[0]}"
        return await asyncio.to_thread(_listener, port)


def _listener(port: int) -> tuple[str, str]:
    """Sees only the processes that this node may inspect. Blocks."""
    for one in (one for one in listening([stat.pid for stat in processes.scan()]) if one.port == port):
        mark, program = processes.mark_of(one.pid), f"{one.command} (pid {one.pid})"
        return (mark.job, f"{program} of job {mark.job}") if mark else ("", program)
    return "", "another program"


def _network() -> str:
    """Identifies this network namespace on this machine. Blocks."""
    namespace = Path("/proc/self/ns/net")
    return f"{processes.boot_id()} {namespace.stat().st_ino if namespace.exists() else 0}"
