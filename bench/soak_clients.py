"""The clients of `bench.soak`. They submit, read, cancel and retry jobs through all nodes, and track the outcome of
every acknowledged job.

Finished jobs are pruned during the run, so each job is polled and checked as soon as it finishes. Every process appends
a line to a ledger when it starts, and no attempt may appear there twice.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.nodes import UNKNOWN, NodeProcess

PACE_SECONDS = 0.8  # a client's longest pause between two requests
ANSWER_SECONDS = 15.0
CERTAIN_SECONDS = 180.0
STEP_SECONDS = 1.0  # between two polls of an unfinished job
ASK_AGAIN = (0, 429, 503, 504, 507)  # not executed, or outcome unknown
ENDED = ("completed", "failed", "cancelled")
PROBLEMS = 20
FOLLOWERS = 3

# Name, script, allowed final states and percentage of all jobs. `$n` is the attempt number.
SORTS: tuple[tuple[str, str, tuple[str, ...], int], ...] = (
    ("short", "exit 0", ("completed",), 50),
    ("fails", "echo cannot >&2; exit 3", ("failed",), 10),
    ("second try", "[ $n -gt 1 ] || exit 3; exit 0", ("completed",), 10),
    ("checkpoint", "[ -e checkpoint.json ] && exit 0; echo '{\"step\": 1}' > checkpoint.json; exit 75", ENDED[:2], 8),
    ("long", "sleep $(( 2 + $$ % 8 )); exit 0", ("completed",), 10),
    ("talks", "head -c 300000 /dev/zero | tr '\\0' x; exit 0", ("completed",), 6),
    ("depends", "exit 0", ("completed", "cancelled"), 6),
)


@dataclass(slots=True, kw_only=True)
class Followed:
    """An acknowledged job that has not been seen to finish."""

    id: str
    sort: str
    tag: int
    may_end: tuple[str, ...]
    look_at: float
    number: int = 0  # its position among the acknowledged jobs
    told_to_end: bool = False  # cancellation was requested
    cancelled: bool = False  # cancellation was acknowledged


class Clients:
    """Client threads that run until `stop`. `problems` lists the inconsistencies that they observed."""

    def __init__(self, nodes: Sequence[NodeProcess], ledger: Path, *, seed: int, full: str, kept: int) -> None:
        """`full` is the node whose disk may be too full for a job's result. The queue retains `kept` finished jobs."""
        self.nodes, self._ledger, self._full, self._kept = list(nodes), ledger, full, kept
        self.problems: deque[str] = deque(maxlen=PROBLEMS)
        self.counts: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()
        self._followed: dict[str, Followed] = {}
        self._seen: set[str] = set()  # every job that was ever acknowledged
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._tag = 0
        works = (self._submit, self._submit, self._submit, self._meddle, self._read)
        self._threads = [
            threading.Thread(target=self._work, args=(work, random.Random(seed * 100 + n)), daemon=True)
            for n, work in enumerate(works)
        ]
        self._followers = [
            threading.Thread(target=self._follow, args=(random.Random(seed * 100 + 50 + n), n), daemon=True)
            for n in range(FOLLOWERS)
        ]

    def start(self) -> None:
        for thread in (*self._threads, *self._followers):
            thread.start()

    def stop(self) -> None:
        """Returns when every job has finished. All nodes must be up."""
        self._stop.set()
        for thread in (*self._threads, *self._followers):
            thread.join(2 * CERTAIN_SECONDS)
            if thread.is_alive():
                self.problem("a client did not stop")

    def problem(self, what: str) -> None:
        self.counts["problems"] += 1
        self.problems.append(f"{time.strftime('%H:%M:%S')} {what}")

    def check(self) -> None:
        """Checks in the ledger that no attempt started twice and that only submitted jobs ran."""
        signed = Counter(self._ledger.read_text().splitlines())
        self.counts["processes"] = signed.total()
        for line, times in signed.items():
            if times > 1:
                self.problem(f"job and attempt {line} were started {times} times")
        strangers = {line.split()[0] for line in signed} - self._seen
        if len(strangers) > self.counts["submits of unknown outcome"]:
            self.problem(f"{len(strangers)} jobs ran that were never acknowledged")
        for job in self._followed:
            self.problem(f"job {job} has not finished")

    # -- requests -----------------------------------------------------------------------------------------------------

    def _work(self, work: Callable[[random.Random], None], rng: random.Random) -> None:
        while not self._stop.wait(rng.random() * PACE_SECONDS):
            try:
                work(rng)
            except Exception as error:
                self.problem(f"a client failed: {error!r}")

    def _submit(self, rng: random.Random) -> None:
        ((sort, does, may_end, _),) = rng.choices(SORTS, [share for *_, share in SORTS])
        with self._lock:
            self._tag += 1
            tag = self._tag
            latest = list(self._followed)[-3:]
        script = (
            f'n=$P2P_ATTEMPT; printf "%s %s\\n" "$P2P_JOB_ID" "$n" >> "{self._ledger}"; cd "$P2P_JOB_DIR"; '
            f"echo {tag} > result.json; {does}"
        )
        body: dict[str, Any] = {"command": ["/bin/sh", "-c", script], "retry_backoff_seconds": 0.5, "grace_seconds": 1}
        if sort == "fails":
            body["max_attempts"] = 1
        if sort == "depends":
            body["depends_on"] = latest
        if rng.random() < 0.7:
            status, told = self._certain(rng, "/jobs", body, f"soak-{tag}")
        else:
            status, told = self._ask(rng, "POST", "/jobs", body)
            if status in (0, 504):
                self.counts["submits of unknown outcome"] += 1
                return
        if status in (200, 201):
            self._keep(Followed(id=told["id"], sort=sort, tag=tag, may_end=may_end, look_at=time.monotonic()))
        elif status not in ASK_AGAIN:
            self.problem(f"submit: {status} {told}")

    def _keep(self, job: Followed) -> None:
        with self._lock:
            if job.id in self._seen:
                self.problem(f"job {job.id} was given to two submits")
            self._seen.add(job.id)
            job.number = len(self._seen)
            self._followed[job.id] = job
        self.counts["acknowledged"] += 1

    def _meddle(self, rng: random.Random) -> None:
        """Cancels one of the latest jobs."""
        with self._lock:
            latest = [job for job in list(self._followed.values())[-10:] if not job.told_to_end]
        if not latest or rng.random() < 0.5:
            return
        job = rng.choice(latest)
        job.told_to_end = True
        status, told = self._certain(rng, f"/jobs/{job.id}/cancel", {"reason": "soak"}, f"cancel-{job.id}")
        if status == 200:
            job.cancelled = True
            self.counts["cancels"] += 1
        elif status != 409:
            self.problem(f"cancel of {job.id}: {status} {told}")

    def _read(self, rng: random.Random) -> None:
        path = rng.choice(["/jobs?limit=100", "/jobs?state=failed&limit=50", "/status", "/metrics", "/nodes", "/"])
        status, told = self._ask(rng, "GET", path)
        if status not in (200, *ASK_AGAIN):
            self.problem(f"{path}: {status} {told}")

    # -- outcomes -----------------------------------------------------------------------------------------------------

    def _follow(self, rng: random.Random, n: int) -> None:
        """Polls each job of this thread's share until it finishes."""
        until = float("inf")
        while time.monotonic() < until:
            if self._stop.is_set() and until == float("inf"):
                until = time.monotonic() + CERTAIN_SECONDS
            with self._lock:
                mine = [job for job in self._followed.values() if job.number % FOLLOWERS == n]
                if not mine and not any(thread.is_alive() for thread in self._threads):
                    return
            for job in mine:
                if job.look_at <= time.monotonic():
                    self._look(rng, job)
            time.sleep(0.1)

    def _look(self, rng: random.Random, job: Followed) -> None:
        cancelled = job.cancelled  # read first: an acknowledged cancellation must show in the record
        status, record = self._ask(rng, "GET", f"/jobs/{job.id}")
        job.look_at = time.monotonic() + STEP_SECONDS
        if status in ASK_AGAIN:
            return
        if status == 404 and len(self._seen) - job.number >= self._kept:
            self.counts["forgotten before they were looked at"] += 1  # on a machine that is too busy
        elif status != 200:
            self.problem(f"job {job.id} was acknowledged and is gone: {status} {record}")
        elif record["state"] not in ENDED:
            return
        elif record["state"] == "failed" and not job.told_to_end and rng.random() < 0.3 and not self._stop.is_set():
            status, told = self._certain(rng, f"/jobs/{job.id}/retry", {}, f"retry-{job.id}-{record['attempt']}")
            self.counts["retried"] += status == 200
            if status not in (200, 409):
                self.problem(f"retry of {job.id}: {status} {told}")
            return
        else:
            self._judge(job, record, cancelled=cancelled)
        with self._lock:
            del self._followed[job.id]

    def _judge(self, job: Followed, record: dict[str, Any], *, cancelled: bool) -> None:
        state = record["state"]
        self.counts[state] += 1
        history = [(step["state"], step["attempt"], step["reason"]) for step in record["history"]]
        expected = ("cancelled",) if cancelled else (*job.may_end, "cancelled") if job.told_to_end else job.may_end
        if state not in expected:
            self.problem(f"job {job.id} ({job.sort}) is {state}, not {expected}: {record['error']}; {history}")
        if state == "completed" and record["result"] != job.tag and record["worker"] != self._full:
            self.problem(f"job {job.id} has the result {record['result']}, not {job.tag}; {history}")

    # -- transport ----------------------------------------------------------------------------------------------------

    def _certain(self, rng: random.Random, path: str, body: Any, key: str) -> tuple[int, Any]:
        """Retries on random nodes with the same idempotency key until the outcome is known."""
        until = time.monotonic() + CERTAIN_SECONDS
        while True:
            status, told = self._ask(rng, "POST", path, body, {"Idempotency-Key": key})
            if status not in ASK_AGAIN:
                return status, told
            if time.monotonic() > until:
                self.problem(f"{path}: outcome unknown after {CERTAIN_SECONDS:g} s; last {status} {told}")
                return status, told
            time.sleep(0.2)

    def _ask(
        self, rng: random.Random, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Any]:
        node = rng.choice(self.nodes)
        self.counts["requests"] += 1
        self.counts["keys"] += method == "POST"
        try:
            status, told = node.request(method, path, body, headers=headers, timeout=ANSWER_SECONDS)
        except UNKNOWN:
            self.refusals["no response"] += 1
            return 0, None
        if status in ASK_AGAIN:
            why = told.get("detail", told) if isinstance(told, dict) else told
            self.refusals[f"{status} {str(why)[:80]}"] += 1
        return status, told
