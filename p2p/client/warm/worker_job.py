"""The job of a worker, as the program sees it: submitting it, reading its state, and connecting to it."""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from hashlib import sha256
from http import HTTPStatus
from pathlib import Path
from typing import Any

from config import units
from coordination.errors import CoordinationError, InvalidInput, Refused
from coordination.http.connection import is_transient
from coordination.jobs.received import AnyRecord, as_record
from coordination.reads.ended_jobs import STATES
from p2p.client.calls import Function, PackedCall, dumps
from p2p.client.fields import Fields
from p2p.client.pinned_folder import FolderVersion
from p2p.client.pool_call import ExecutorOptions
from p2p.client.protocol import JobClient, Record
from p2p.client.returning.returned_files import watch_settings
from p2p.client.warm import wire
from p2p.client.warm.channel import SILENCE_SECONDS, Broken, WorkerChannel
from p2p.client.watcher import GONE

log = logging.getLogger("p2p.client")

GONE_SECONDS = 60.0  # a worker exits if the program is silent for this long
LOST_SECONDS = 30.0  # the default, a tenth of the run time, would hold up the calls of an old worker
LONGEST_SECONDS = 30 * 86_400
EXIT_SECONDS = 10
AGAIN_SECONDS = 1.0
FINISHED = (*STATES, "gone")
NOT_NEEDED = "its executor no longer needs it"
NAME = "executor worker"
MODULES = ("run_calls.py", "call_files.py", "warm/wire.py", "warm/child.py", "warm/supervisor.py")
_START = """
import os, pathlib, sys
top = pathlib.Path(os.environ["P2P_JOB_DIR"], ".p2p-worker")
(top / "p2p_worker/warm").mkdir(parents=True, exist_ok=True)
for name, source in sources.items():
    (top / "p2p_worker" / name).write_bytes(source)
(top / "main.py").write_text(
    f"import sys\\nsys.path.insert(0, {str(top)!a})\\n"
    "from p2p_worker.warm.supervisor import Supervisor\\n"
    f"sys.path[:] = {sys.path!a}\\n"
    f"Supervisor({settings!a}).run()\\n"
)
os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:-1], top / "main.py"])
"""


class Unsupported(Exception):
    """This cluster cannot connect programs to workers."""


class WorkerJob:
    """Submits the job. `is_wanted` says whether to keep trying while the cluster is unreachable. Raises
    CoordinationError."""

    def __init__(
        self,
        client: JobClient,
        fields: Fields,
        options: ExecutorOptions,
        folder: FolderVersion,
        is_wanted: Callable[[], bool],
    ) -> None:
        self._client, self._is_wanted, self._secret = client, is_wanted, secrets.token_bytes(wire.SECRET_BYTES)
        given, self.folder, self.start = client.job_fields(fields), folder, client.in_folder(folder.fields)
        timeout, lost = (_seconds(given, name) for name in ("timeout_seconds", "lost_after_seconds"))
        gone = max(GONE_SECONDS, lost or 0)
        call = worker_call(
            self._secret,
            timeout_seconds=timeout,
            max_tasks_per_child=options.max_tasks_per_child,
            gone_seconds=gone,
            files=watch_settings(folder, given, self.start.get("cwd", "")),
        )
        own: Any = {**fields, "lost_after_seconds": lost or LOST_SECONDS}
        if timeout is not None:  # any limit exempts the job from the check for inactivity
            own["timeout_seconds"] = LONGEST_SECONDS
        self.id: str = client.send([[call]], folder, own, array=False, returns_files=False)["id"]
        self.record: AnyRecord = {"id": self.id, "state": "pending", "attempt": 0, "failed_attempts": 0}
        self._connection = client.connection.another()
        self._connection.policy = replace(
            client.connection.policy, keep_alive=False, retry=AGAIN_SECONDS, read=SILENCE_SECONDS
        )
        self._connection.on_failover = log.debug

    @property
    def is_finished(self) -> bool:
        return self.record["state"] in FINISHED

    def refresh(self, wait: int = 0) -> AnyRecord:
        """Reads the record. With `wait`, waits that many seconds for the job to finish."""
        failing_since, has_warned = time.monotonic(), False
        while True:
            try:
                self.record = as_record(self._connection.get(f"/jobs/{self.id}?wait={wait}", wait=wait))
                return self.record
            except CoordinationError as error:
                if isinstance(error, Refused) and error.status == HTTPStatus.NOT_FOUND:
                    self.record = {**self.record, **GONE}
                    return self.record
                if not (is_transient(error) and self._is_wanted()):
                    raise
                if not has_warned and (has_warned := time.monotonic() - failing_since > LOST_SECONDS):
                    log.warning("cannot reach the worker %s, retrying: %s", self.id, error)

    def connect(self, attempt: int) -> WorkerChannel | None:
        """Returns None if the attempt does not listen yet, or cannot be reached now."""
        try:
            ports = self._connection.get(f"/jobs/{self.id}/ports")
        except CoordinationError:
            return None
        for port in ports["ports"] if ports["attempt"] == attempt else ():
            with suppress(Broken, CoordinationError):
                return WorkerChannel(self._connection, ports, port["port"], self._secret)
        return None

    def cancel(self) -> None:
        """A worker that cannot be cancelled exits when it receives nothing from the program."""
        if not self.is_finished:
            with suppress(CoordinationError):
                self._client.cancel(self.id, NOT_NEEDED)


def _seconds(job: Record, name: str) -> float | None:
    if (value := job.get(name)) is None:
        return None
    try:
        seconds = units.seconds(value) if isinstance(value, str) else float(value)
    except (TypeError, ValueError) as error:
        raise InvalidInput(name, str(error)) from None
    if not 0 < seconds <= LONGEST_SECONDS:
        raise InvalidInput(name, "must be greater than 0, and at most 30 days")
    return seconds


def worker_call(
    secret: bytes,
    *,
    timeout_seconds: float | None,
    max_tasks_per_child: int | None,
    gone_seconds: float,
    files: Record | None,
) -> PackedCall:
    """The call of a worker that accepts connections with this `secret`. It exits if it receives nothing for
    `gone_seconds`. `timeout_seconds` limits each call that it runs. `files` is the result of `watch_settings`.

    To the cluster, a worker is a job of one function call. That call writes the worker's modules into the job's folder
    and replaces its process with the `supervisor`. The job's Python therefore needs nothing but the standard library.
    """
    settings = {
        "secret_hash": sha256(secret).hexdigest(),  # other users may read the job's record
        "timeout_seconds": timeout_seconds,
        "max_tasks_per_child": max_tasks_per_child,
        "gone_seconds": gone_seconds,
        "files": files,
    }
    variables = {"sources": _sources(), "settings": settings}
    return PackedCall(Function(NAME, dumps(exec)), [dumps(_START), dumps(variables)], {})


@cache
def _sources() -> dict[str, bytes]:
    return {name: (Path(__file__).parents[1] / name).read_bytes() for name in MODULES}
