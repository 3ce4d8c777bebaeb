"""Clients that send requests while nodes are killed, frozen or partitioned, and a checker for the resulting history.

When the outcome of a request is unknown, a client retries it through another node with the same idempotency key. Every
outcome is eventually known, so the queue on every voter must hold exactly the acknowledged jobs, each once and in the
right state.
"""

from __future__ import annotations

import random
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.support.nodes import NEVER, UNKNOWN, ClusterProcesses, NodeProcess, overdue, queue_of, wait_until

ANSWER_SECONDS = 8.0  # then the client tries another node, so that a frozen node cannot block it forever
PACE_SECONDS = 0.4  # maximum pause between a client's requests, which account for most of a test's CPU time
TELLING = (200, 201, 404, 409)


@dataclass
class Kept:
    """An acknowledged job and the acknowledged changes to it."""

    id: str
    cancelled: bool = False
    claims: list[int] = field(default_factory=list)  # the attempts that a client was given
    completed: int = 0  # the attempt whose completion was acknowledged


@dataclass
class Ack:
    """When an acknowledged request was sent (monotonic clock), and to which node."""

    asked: float
    via: str


class Clients:
    """Threads that submit, cancel, claim and complete jobs through all of `nodes`. `stop` waits until each knows the
    outcome of its last request."""

    def __init__(
        self,
        nodes: Sequence[NodeProcess],
        *,
        seed: int = 1,
        submitters: int = 2,
        workers: int = 1,
        cancels: bool = True,
    ) -> None:
        self.nodes, self.seed = list(nodes), seed
        self.jobs: dict[str, Kept] = {}
        self.before: set[str] = set()  # jobs that existed before the start, which are not checked
        # jobs claimed before their submission was acknowledged, or submitted by others
        self._early: dict[str, Kept] = {}
        self.acks: list[Ack] = []
        self.answers: Counter[str] = Counter()
        self.problems: list[str] = []
        self._keys = 0
        self._run = secrets.token_hex(4)
        self._lock = threading.Lock()
        self._stop = threading.Event()
        works: list[Callable[[random.Random], None]] = [self._submit] * submitters
        works += [self._cancel] * cancels
        works += [self._worker(n) for n in range(workers)]
        self._threads = [
            threading.Thread(target=self._client, args=(work, random.Random(seed * 100 + n)), daemon=True)
            for n, work in enumerate(works)
        ]

    def start(self) -> Clients:
        self.before = set(queue_of(self.nodes[0], consistency="linearizable"))
        for thread in self._threads:
            thread.start()
        return self

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(2 * NEVER)
            assert not thread.is_alive(), "a client never learned the outcome of a request"

    def __enter__(self) -> Clients:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _client(self, work: Callable[[random.Random], None], rng: random.Random) -> None:
        try:
            while not self._stop.is_set():
                work(rng)
                self._stop.wait(rng.random() * PACE_SECONDS)
        except BaseException as error:
            self.problems.append(f"a client failed: {error!r}")
            raise

    # -- operations ----------------------------------------------------------------------------------------------------

    def _submit(self, rng: random.Random) -> None:
        body = {"command": ["true"], "requires": {"cpus": 900}, "params": {"tag": rng.randrange(10**9)}}
        status, told = self._certain(rng, "submit", "/jobs", body)
        if status not in (200, 201):
            self.problems.append(f"submit: {status} {told}")
            return
        with self._lock:
            if told["id"] in self.jobs:
                self.problems.append(f"job {told['id']} was given to two submits")
            self.jobs[told["id"]] = self._early.pop(told["id"], None) or Kept(told["id"])
        node = rng.choice(self.nodes)
        try:
            status, read = node.request("GET", f"/jobs/{told['id']}", timeout=ANSWER_SECONDS)
        except UNKNOWN:
            return
        if status not in (200, 503, 504):
            self.problems.append(f"job {told['id']} was acknowledged, and {node.node_id} answered {status} {read}")

    def _cancel(self, rng: random.Random) -> None:
        with self._lock:
            choice = [job for job in list(self.jobs.values())[-40:] if not job.cancelled and not job.completed]
        if not choice or rng.random() < 0.5:
            return
        job = rng.choice(choice)
        status, told = self._certain(rng, "cancel", f"/jobs/{job.id}/cancel", {"reason": "test"})
        if status == 200:
            job.cancelled = True
        elif status != 409 or told.get("field") == "Idempotency-Key":
            self.problems.append(f"cancel {job.id}: {status} {told}")

    def _worker(self, n: int) -> Callable[[random.Random], None]:
        """An external worker that claims one job and completes it."""
        name = f"outside-{self.seed}-{n}"

        def work(rng: random.Random) -> None:
            body = {"worker": name, "resources": {"cpus": 1000}, "max_jobs": 1, "wait_seconds": 0.2}
            status, told, _ = self._ask(rng, "claim", "/worker/claim", body, {})
            if status != 200:
                return
            for job in told["jobs"]:
                item = {"id": job["id"], "attempt": job["attempt"], "worker": name, "result": {"by": name}}
                status, answer = self._certain(rng, "complete", "/worker/complete", item)
                with self._lock:
                    # If the first response to a submission was lost, the job may finish before it is known.
                    kept = self.jobs.get(job["id"]) or self._early.setdefault(job["id"], Kept(job["id"]))
                    kept.claims.append(job["attempt"])
                    if status == 200:
                        kept.completed = job["attempt"]
                if status not in (200, 409):
                    self.problems.append(f"complete {job['id']}: {status} {answer}")

        return work

    # -- requests ------------------------------------------------------------------------------------------------------

    def _certain(self, rng: random.Random, verb: str, path: str, body: Any) -> tuple[int, Any]:
        """Retry through random nodes, with the same idempotency key, until the outcome is known."""
        with self._lock:
            self._keys += 1
            key = f"{self._run}-{self._keys}"
        began = time.monotonic()
        while True:
            status, told, ack = self._ask(rng, verb, path, body, {"Idempotency-Key": key})
            if status in TELLING:
                if ack is not None:
                    self.acks.append(ack)
                return status, told
            if status not in (0, 429, 503, 504):
                return status, told
            assert not overdue(began), f"{verb}: never a certain answer; last {status} {told}"
            time.sleep(0.05)  # paces the client, even after `stop`

    def _ask(
        self, rng: random.Random, verb: str, path: str, body: Any, headers: dict[str, str]
    ) -> tuple[int, Any, Ack | None]:
        node = rng.choice(self.nodes)
        asked = time.monotonic()
        try:
            status, told = node.request("POST", path, body, headers=headers, timeout=ANSWER_SECONDS)
        except UNKNOWN as error:
            self.answers[f"{verb} {type(error).__name__}"] += 1
            return 0, None, None
        self.answers[f"{verb} {status}"] += 1
        if status == 0 or status >= 300:
            return status, told, None
        return status, told, Ack(asked, node.node_id)

    # -- acknowledgements ----------------------------------------------------------------------------------------------

    def wait_acks(self, more: int = 5, *, since: float | None = None) -> float:
        """Wait until `more` requests sent after `since` (default: now) are acknowledged, and return that time."""
        at = time.monotonic() if since is None else since
        wait_until(lambda: sum(ack.asked >= at for ack in list(self.acks)) >= more)
        return at


def check(clients: Clients, cluster: ClusterProcesses) -> dict[str, int]:
    """Assert that all replicas are equal and consistent with the acknowledgements, and return statistics."""
    queue = cluster.wait_equal()
    ours = clients.before | set(clients.jobs)
    problems = list(clients.problems)
    problems += [f"job {job} was acknowledged and is gone" for job in clients.jobs if job not in queue]
    problems += [f"job {job} exists, but no client received an acknowledgement" for job in queue if job not in ours]
    for job, kept in clients.jobs.items():
        if job in queue:
            problems += [f"job {job}: {what}; {queue[job]}" for what in _wrong(kept, queue[job])]
    assert not problems, "\n".join([f"seed {clients.seed}; {dict(clients.answers)}", *problems[:20]])
    return {"jobs": len(queue), "acknowledged": len(clients.acks), **clients.answers}


def _wrong(kept: Kept, record: dict[str, Any]) -> list[str]:
    wrong = []
    state, attempt = record["state"], record["attempt"]
    if kept.cancelled and state != "cancelled":
        wrong.append(f"its cancel was acknowledged, and it is {state}")
    if kept.completed and (state, attempt) != ("completed", kept.completed):
        wrong.append(f"attempt {kept.completed} was acknowledged as complete, and attempt {attempt} is {state}")
    if kept.cancelled and kept.completed:
        wrong.append("both its cancel and its completion were acknowledged")
    if state == "completed" and attempt not in kept.claims:
        wrong.append(f"attempt {attempt} completed, but was never assigned")
    if len(set(kept.claims)) != len(kept.claims):
        wrong.append(f"an attempt was given out twice: {kept.claims}")
    if state not in ("pending", "claimed", "running", "completed", "cancelled", "waiting"):
        wrong.append(f"is {state}")
    return wrong
