"""Pauses some processes of a job for a few seconds, in a way that the job cannot see (`p2p.runner.pauses`).

Everything here blocks, and runs with the node's own permissions.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from p2p.runner.containers.channel import Channel
from p2p.runner.linux.processes import Stat, is_exiting
from p2p.runner.pauses.holder import Holder, Request, Response
from p2p.system.syscalls import first_ready
from p2p.worker.attempt.local_job import LocalJob

LIMIT_SECONDS = 3.0
STOP_SHARE = 0.5  # of the limit, for the processes to finish their system calls
NOT_ALLOWED = "an earlier attempt failed just after a pause"
NO_RESPONSE = "the runner did not respond in time"


@dataclass(frozen=True, slots=True)
class Pause:
    """`Pause()` means that nothing is paused. A process that has exited is not in `pids`, and is no obstacle."""

    pids: frozenset[int] = frozenset()  # every thread of these processes is stopped, outside any write
    obstacle: str = ""  # why a requested process, or a child that it has just created, is not among them
    checks: Sequence[Callable[[], bool]] = ()

    def is_on(self) -> bool:
        """Whether `pids` have been stopped ever since the pause began. False if there are none."""
        return bool(self.pids) and all(check() for check in self.checks)


class Pauser:
    def __init__(self, job: LocalJob) -> None:
        self._job = job

    @contextmanager
    def paused(self, processes: Sequence[Stat]) -> Iterator[Pause]:
        """Pauses the processes until the block ends, or for `LIMIT_SECONDS`. Pauses of one job take turns."""
        with self._job.pausing, ExitStack() as stack:
            if not processes:
                yield Pause()
            elif not self._job.spec.may_be_paused:
                yield Pause(obstacle=NOT_ALLOWED)
            else:
                yield self._pause(processes, stack)

    def _pause(self, processes: Sequence[Stat], stack: ExitStack) -> Pause:
        job, began = self._job, time.monotonic()
        deadline = began + LIMIT_SECONDS
        connection, theirs = socket.socketpair()
        Holder(theirs, has_reaper=False).start()
        stack.enter_context(connection).settimeout(LIMIT_SECONDS)
        holder = Channel(connection)
        request = Request(
            *job.key,
            processes=[(process.pid, process.start) for process in processes],
            stop_seconds=LIMIT_SECONDS * STOP_SHARE,
            limit_seconds=LIMIT_SECONDS,
            quiet_seconds=began - job.paused_at,
            user=() if job.user is None else (job.user.uid, job.user.gid),
        )
        holder.send(request._asdict())
        message = holder.receive()
        if not isinstance(message, dict):
            return Pause(obstacle=NO_RESPONSE)
        response = Response(**message)
        if response.tracer:
            stack.callback(lambda: setattr(job, "paused_at", time.monotonic()))
        stack.callback(_end, holder)

        def is_held() -> bool:
            if connection.fileno() < 0 or holder.has_message or first_ready([connection.fileno()], 0.0) is not None:
                return False
            return not is_exiting(response.tracer) and time.monotonic() < deadline

        return Pause(frozenset(response.paused), next((text for _, text in response.obstacles), ""), [is_held])


def _end(holder: Channel) -> None:
    with suppress(OSError):
        holder.socket.shutdown(socket.SHUT_WR)
    while holder.receive() is not None:
        pass
