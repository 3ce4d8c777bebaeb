"""Holds a component's prepared attempt until the leader lets it start, and provides the ports that it needs.

One loop reports the attempts to the leader (`coordination.leader.components.readiness`), applies the response to the
forwards, checks the ports, and only then lets attempts start. Nothing changes while the leader is unreachable.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from coordination.causes import PORT_TAKEN
from coordination.errors import Refused
from coordination.jobs.compound_fields import ComponentField
from coordination.leader.components.readiness import MOST_PORTS, NeededPort
from coordination.leader.term.leases import ComponentReport
from coordination.retries import QUICK
from p2p.api.server.byte_streams import ByteStream
from p2p.features.components.forwards import LOOPBACK, Forward, check_free
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.linux import processes
from p2p.system.tasks import wait_for_event
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.hooks import AttemptHook
from p2p.worker.inspection.accounts import runs_as
from p2p.worker.inspection.ports import Port, listening
from p2p.worker.leader_errors import NO_ANSWER

REPORT_SECONDS, WAITING_SECONDS = 1.0, 0.5  # between reports, and while an attempt waits
TAKEN_SECONDS = 5.0  # another node on this machine closes its forward well within this time
STARTING_SECONDS = 60.0  # how long a connection waits until the node knows the processes of a new attempt

JobPort = tuple[str, int]  # the id of the first component, and a port


@dataclass(eq=False)
class _Attempt:
    job: LocalJob
    component: ComponentField
    is_interrupted: bool = False
    may_start: asyncio.Event = field(default_factory=asyncio.Event)
    needed: dict[JobPort, NeededPort] = field(default_factory=dict)  # from the newest response
    listens: list[Port] = field(default_factory=list)
    accounts: set[int] = field(default_factory=set)  # the uids that it was found to run as

    @property
    def ports(self) -> dict[JobPort, NeededPort | None]:
        """Those that no other program may have. None stands for its own, until it starts."""
        own = self.component["ports"] if self.waits and self.job.rank == 0 else ()
        return {**self.needed, **{(self.component["job"], port): None for port in own}}

    @property
    def waits(self) -> bool:
        return self.job.phase is Phase.PREPARING and not self.may_start.is_set()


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
        self._taken_at: dict[JobPort, float] = {}  # monotonic
        self._changed, self._network = asyncio.Event(), ""
        self._inspecting = asyncio.Lock()  # a burst of connections must not take all threads

    async def before_start(self, job: LocalJob) -> None:
        assert job.spec.component is not None
        attempt = self._attempts[job.key] = _Attempt(job, job.spec.component)
        self._changed.set()
        await attempt.may_start.wait()

    def watch(self, job: LocalJob) -> None:
        if job.spec.component is not None:  # an adopted attempt had its forwards in the previous node process
            self._attempts.setdefault(job.key, _Attempt(job, job.spec.component, is_interrupted=True))
            self._changed.set()

    async def run(self) -> None:
        self._network = await asyncio.to_thread(_network)
        while True:
            self._changed.clear()
            self._attempts = {
                key: attempt for key, attempt in self._attempts.items() if key in self._worker.allocations.jobs
            }
            with suppress(*NO_ANSWER):
                await self._turn(list(self._attempts.values()))
            seconds = WAITING_SECONDS if any(attempt.waits for attempt in self._attempts.values()) else REPORT_SECONDS
            await wait_for_event(self._changed, seconds if self._attempts or self._forwards else None)

    async def stop(self) -> None:
        await asyncio.gather(*(forward.close() for forward in self._forwards.values()))

    async def _turn(self, attempts: list[_Attempt]) -> None:
        for key, forward in list(self._forwards.items()):
            forward.is_patient = not all(attempt.job.is_ending for attempt in self._users(key))
            if not self._users(key):
                await forward.stop_listening()
                if not forward.connections:  # what a program sent before it exited is still delivered
                    del self._forwards[key]
        reports = [await self._report(attempt) for attempt in attempts]
        answers = await self._worker.dispatcher.report_components(self._node, reports) if reports else []
        current = {user: answer for answer in answers if not (user := self._attempts[answer[:2]]).job.ended}
        for attempt, answer in current.items():
            attempt.needed = {(attempt.component["job"], port.port): port for port in answer.ports}
        wanted = {key: target for user in current for key, target in user.ports.items()}
        wanted |= {key: None for user in current for key, target in user.ports.items() if target is None}
        taken = [key for key, target in wanted.items() if not await self._provide(key, target)]
        self._taken_at = {key: self._taken_at.get(key, time.monotonic()) for key in taken}
        for attempt, answer in current.items():
            if attempt.waits:
                ports = [key[1] for key in taken if key in attempt.ports]
                attempt.job.doing = f"waiting for port {ports[0]}, which is in use" if ports else answer.waits
                if not attempt.job.doing:
                    attempt.may_start.set()
        for key in (key for key in taken if time.monotonic() - self._taken_at[key] >= TAKEN_SECONDS):
            await self._fail([user for user in current if key in user.ports], key[1])
            del self._taken_at[key]

    async def _report(self, attempt: _Attempt) -> ComponentReport:
        job, own = attempt.job, attempt.component["ports"]
        if own and job.is_running:
            with suppress(Refused):  # its processes cannot be read now
                found = await asyncio.to_thread(listening, await self._pids(job.key))
                attempt.listens = sorted(found, key=lambda listener: listener.port not in own)[:MOST_PORTS]
        ports = list(dict.fromkeys(listener.port for listener in attempt.listens))
        loopback = [listener.port for listener in attempt.listens if LOOPBACK[0] in listener.hosts]
        runs = job.phase is Phase.RUNNING
        return ComponentReport(*job.key, self._network, runs, ports, loopback, attempt.is_interrupted)

    async def _provide(self, key: JobPort, target: NeededPort | None) -> bool:
        """Returns False if the port is taken."""
        forward = self._forwards.setdefault(
            key, Forward(self._connect, partial(self._on_interrupt, key), partial(self._serves, key))
        )
        try:
            if target is None:
                await forward.close()
                check_free(key[1])
            else:
                await forward.point_to(target)
        except OSError:
            return False
        return True

    async def _fail(self, attempts: list[_Attempt], port: int) -> None:
        """An earlier attempt of their own job is waited for."""
        id, holder = await asyncio.to_thread(_listener, port)
        for attempt in (
            waiting for waiting in attempts if id.partition(".")[0] not in waiting.component["ids"].values()
        ):
            await self._worker.kill_attempt(
                attempt.job, PORT_TAKEN, f"port {port} on {self._node} is taken by {holder}"
            )

    def _users(self, key: JobPort) -> list[_Attempt]:
        return [attempt for attempt in self._attempts.values() if key in attempt.needed and not attempt.job.ended]

    async def _serves(self, key: JobPort, uid: int) -> bool:
        """Whether `uid` is the node's, root's, or one that an attempt that needs the port runs as."""
        if uid in (0, os.getuid()) or any(uid in attempt.accounts for attempt in self._users(key)):
            return True
        with suppress(Refused):
            return await QUICK.retry_async(partial(self._find_account, key, uid), on=Refused, seconds=STARTING_SECONDS)
        return False

    async def _find_account(self, key: JobPort, uid: int) -> bool:
        """Raises Refused if `uid` may belong to an attempt that has just started."""
        async with self._inspecting:
            for attempt in sorted(self._users(key), key=lambda user: user.job.pid is None):
                if uid in attempt.accounts or await runs_as(attempt.job, uid, self._worker.runner.runner_pid):
                    attempt.accounts.add(uid)
                    return True
        return False

    async def _on_interrupt(self, key: JobPort) -> None:
        """Returns once the leader has stopped the attempts that do not reconnect, so that they cannot exit first."""
        users = [attempt for attempt in self._users(key) if attempt.job.is_running]
        for attempt in users:
            attempt.is_interrupted = True
        while any(  # noqa: ASYNC110 - phases have no event
            key in attempt.needed and not (attempt.component["reconnects"] or attempt.job.is_ending)
            for attempt in users
        ):
            await asyncio.sleep(WAITING_SECONDS)


def _listener(port: int) -> tuple[str, str]:
    """The id of the job that listens on the port, if any, and a description of the listener. Blocks."""
    for listener in (
        candidate for candidate in listening([stat.pid for stat in processes.scan()]) if candidate.port == port
    ):
        mark, program = processes.mark_of(listener.pid), f"{listener.command} (pid {listener.pid})"
        return (mark.job, f"{program} of job {mark.job}") if mark else ("", program)
    return "", "another program"


def _network() -> str:
    """Identifies this network namespace on this machine. Blocks."""
    namespace = Path("/proc/self/ns/net")
    return f"{processes.boot_id()} {namespace.stat().st_ino if namespace.exists() else 0}"
