"""Forwards local connections to a service, on whichever node it is ready. Its replicas take turns."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from itertools import count

from coordination.http.ports import JobPort
from coordination.jobs.received import AnyRecord, as_record
from coordination.jobs.values.services import NO_PORT
from p2p.cli.client import CliClient
from p2p.cli.output.jobs import why_not_ready
from p2p.cli.port_forward import accept, has_hung_up, relay
from p2p.system.errors import CliError, CommandFailed

FRESH_SECONDS = 1.0  # how long the service's record is reused
AGAIN_SECONDS = 0.25
WATCH_SECONDS = 2.0  # between the checks whether open connections lead to an attempt that is over
WAIT_SECONDS = 600.0  # how long a connection waits for the service
NOT_ALLOWED = (401, 403)


class ServiceForward:
    """`path` is that of the service's record. `port` replaces the service's own, and `say` prints a notice."""

    def __init__(self, client: CliClient, path: str, port: int | None, say: Callable[[str], None]) -> None:
        self._client, self._path, self._port, self._say = client, path, port, say
        self._lock = threading.Lock()
        self._read_at = float("-inf")
        self._targets: list[JobPort] = []  # where it is ready
        self._turns = count()
        self._running: set[tuple[str, int]] = set()  # the job and attempt of each instance, ready or not
        self._problem = ""
        self._open: dict[socket.socket, tuple[JobPort, Callable[[], None]]] = {}  # each with a function that aborts it

    def when_ready(self) -> JobPort:
        """Waits until the service is ready. Raises CliError if it does not exist any more."""
        while (target := self._look(must_exist=True)) is None:
            time.sleep(AGAIN_SECONDS)
        return target

    def serve(self, listener: socket.socket) -> None:
        """Never returns."""
        threading.Thread(target=self._watch, daemon=True).start()
        while True:
            threading.Thread(target=self._carry, args=(accept(listener),), daemon=True).start()

    def _carry(self, ours: socket.socket) -> None:
        """Nothing is read from `ours` until the service has accepted, so a failed try loses no data."""
        until = time.monotonic() + WAIT_SECONDS
        with ours:
            while time.monotonic() < until:
                if (target := self._look()) is not None and self._relay(ours, target):
                    return
                time.sleep(AGAIN_SECONDS)
                if has_hung_up(ours):  # its request must not be delivered later
                    return
            self._say(f"p2pctl: closed a connection that waited {WAIT_SECONDS:g} s for the service")

    def _relay(self, ours: socket.socket, target: JobPort) -> bool:
        """Returns False if the connection should be tried again."""
        try:
            relay(self._client, ours, target, lambda abort: self._open.__setitem__(ours, (target, abort)))
        except CliError as error:
            self._report(error.sentence)
            return isinstance(error, CommandFailed) and error.status in NOT_ALLOWED
        finally:
            self._open.pop(ours, None)
        self._problem = ""
        return True

    def _watch(self) -> None:
        """Aborts the connections to earlier attempts. A host without power closes none of them."""
        while True:
            time.sleep(WATCH_SECONDS)
            if connections := list(self._open.values()):
                self._look()
                for target, abort in connections:
                    if (target.job, target.attempt) not in self._running:
                        abort()

    def _look(self, *, must_exist: bool = False) -> JobPort | None:
        """Where the service is ready. While the cluster does not respond, that is where it was last."""
        with self._lock:
            if time.monotonic() - self._read_at >= FRESH_SECONDS:
                try:
                    self._note(as_record(self._client.get(self._path)))
                except CliError as error:
                    if isinstance(error, CommandFailed) and error.status in (404, *NOT_ALLOWED):
                        if must_exist:
                            raise
                        self._targets, self._running = [], set()
                    self._report(error.sentence)
                self._read_at = time.monotonic()
            return self._targets[next(self._turns) % len(self._targets)] if self._targets else None

    def _note(self, record: AnyRecord) -> None:
        stand_in, replicas = record.get("stand_in"), record.get("replicas", [])
        running = {(record["id"], record["attempt"])} if record["state"] == "running" else set()
        self._running = running | {(other["id"], other["attempt"]) for other in (stand_in, *replicas) if other}
        ready = [other for other in replicas if other["ready_port"]]
        self._targets = []
        if record.get("ready") and (worker := record["worker"]) and (port := self._port or record["ready_port"]):
            self._targets.append(JobPort(worker, record["id"], record["attempt"], port))
        elif stand_in and stand_in["ready_port"]:
            ready.append(stand_in)
        for other in ready:
            port = self._port or other["ready_port"] or 0
            self._targets.append(JobPort(other["worker"], other["id"], other["attempt"], port))
        if not self._targets:
            why = NO_PORT if record.get("ready") else why_not_ready(record)
            self._report(f"the service {record['name']} is not ready: {why}", record["state"])

    def _report(self, problem: str, state: str = "running") -> None:
        """Prints each problem once. The reason why a job waits changes every second, so its state stands for it."""
        same = problem if state == "running" else state
        if same != self._problem:
            self._problem = same
            self._say(f"p2pctl: {problem}; waiting")
