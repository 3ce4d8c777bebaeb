"""Measures claim latency and memory with ten to a million pending jobs.

Memory is the resident set of the node and its runner, when idle and with a full queue. Each claim fetches one job over
HTTP from an otherwise idle node. Completing the job is not timed.

The benchmark first measures the CPU time for which the largest entries block the apply thread, and with it all reads
and writes: the first entry of a batch of 10,000 jobs, each following entry that creates a part of the batch, the same
with nine dependencies per job, and the largest entries that start and finish attempts.

Usage: python -m bench.scale [--pending N] [--claims N]      --pending 0 measures only the entries
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import http.client
import json
import tempfile
import time
from collections.abc import Callable
from typing import Any, TypeVar

import psutil

from bench.harness import node, quantile, report
from coordination.jobs.kinds import Kinds
from coordination.leader.proposals import MOST_ENDS, MOST_ITEMS
from coordination.leader.submitting.batches import laid_out
from coordination.leader.submitting.submission import Submission
from coordination.leader.submitting.validator import Validator
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader

T = TypeVar("T")
BATCH = 10_000
SHAPES = 20


class Client:
    """A client with one persistent connection."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)

    def post(self, path: str, body: Any) -> Any:
        self._connection.request("POST", path, body=json.dumps(body), headers={"Content-Type": "application/json"})
        response = self._connection.getresponse()
        told = json.loads(response.read())
        if response.status >= 300:
            raise SystemExit(f"{path}: {response.status} {told}")
        return told


def bodies(first: int, count: int) -> list[dict[str, Any]]:
    """`count` jobs of twenty shapes and mixed priorities."""
    return [
        {
            "command": ["python", "-m", "examples.learner", "play", "--seed", str(n)],
            "requires": {"cpus": 0, "memory_mb": n % SHAPES},
            "priority": n % 100,
        }
        for n in range(first, first + count)
    ]


def fill(client: Client, jobs: int) -> float:
    """Submits `jobs` jobs, and returns the rate per second."""
    began = time.perf_counter()
    for first in range(0, jobs, BATCH):
        client.post("/jobs", {"jobs": bodies(first, min(BATCH, jobs - first))})
    return jobs / (time.perf_counter() - began)


def entries(rounds: int = 5) -> dict[str, float]:
    """The median CPU milliseconds needed to apply each kind of entry."""
    taken: dict[str, list[float]] = {}
    now = 1_700_000_000_000
    gc.freeze()  # as a node does at its start
    with tempfile.TemporaryDirectory() as folder:
        state = QueueState(f"{folder}/state.db")
        reader = QueueReader(f"{folder}/state.db")

        async def ask(question: Callable[[QueueReader], T]) -> T:
            return question(reader)

        def apply(what: str, command: c.Command) -> Any:
            body = c.encode(command)
            gc.collect()  # garbage from building the batch
            began = time.thread_time()
            ((answer, _),) = state.apply_batch([(state.applied_index + 1, 1, body)])
            taken.setdefault(what, []).append(1000 * (time.thread_time() - began))
            return answer

        def submit(jobs: list[dict[str, Any]], what: str = "") -> list[str]:
            batch = Submission(Kinds({}, {}), now, batch=True)
            for body in jobs:
                batch.add(body)
            made, lists = batch.finish(lists=True)
            lay, answer = asyncio.run(
                laid_out(c.Submit(now, made, "", "", bounded=True, lists=lists), ask, Validator())
            )
            apply(f"submit{what}", lay)
            while state.is_behind:
                apply(f"part{what}", c.Wake(now, 0))
            return answer.ids

        def end(first: int, what: str) -> None:
            picks = tuple(c.Pick(seq, None) for seq in range(first, first + MOST_ITEMS))
            claimed = apply("claim", c.Claim(now, "w", picks))
            ends = [c.AttemptDone(job.id, 1, "w", True, b"{}", None, 0, True, now, "exit") for job in claimed][
                :MOST_ENDS
            ]
            apply(what, c.Finish(now, tuple(ends), inherits=True))

        for turn in range(rounds):
            first = 2 * BATCH * turn + 1
            ids = submit(bodies(0, BATCH))
            end(first, "finish")
            nine = ({"depends_on": ids[n % (BATCH - 9) :][:9]} for n in range(BATCH))
            submit([{**body, **needs} for body, needs in zip(bodies(0, BATCH), nine, strict=True)], "_of_nine")
            end(first + MOST_ITEMS, "finish_of_nine")
        reader.close()
        state.close()
    return {what: quantile(times, 0.5) for what, times in taken.items()}


def claims(client: Client, count: int) -> list[float]:
    """Milliseconds of each claim of one job."""
    taken = []
    resources = {"cpus": 1, "memory_mb": 1_000}
    for _ in range(count):
        began = time.perf_counter()
        jobs = client.post("/worker/claim", {"worker": "w", "resources": resources, "max_jobs": 1})["jobs"]
        taken.append((time.perf_counter() - began) * 1000)
        if len(jobs) != 1:
            raise SystemExit("a claim came back empty")
        client.post("/worker/complete", {"id": jobs[0]["id"], "attempt": jobs[0]["attempt"], "worker": "w"})
    return taken


def rss_mb(pid: int | None) -> float:
    return psutil.Process(pid).memory_info().rss / 1e6 if pid is not None else 0.0


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--pending", type=int, default=1_000_000)
    flags.add_argument("--claims", type=int, default=500)
    asked = flags.parse_args()
    held = entries()
    held_ms = {f"{what}_held_ms": round(ms, 1) for what, ms in held.items()}
    kept = [
        ("apply thread blocked by 10,000 new jobs", f"{held['submit']:.0f} ms of CPU time"),
        (f"by each part of {MOST_ITEMS} jobs", f"{held['part']:.0f} ms"),
        ("the same with nine dependencies each", f"{held['submit_of_nine']:.0f} / {held['part_of_nine']:.0f} ms"),
        (f"by {MOST_ITEMS} claims / {MOST_ENDS} completions", f"{held['claim']:.0f} / {held['finish']:.0f} ms"),
        ("by as many completions with nine dependents each", f"{held['finish_of_nine']:.0f} ms"),
    ]
    if not asked.pending:
        report("What the largest entries cost", kept, {"bench": "scale", "pending": 0, **held_ms})
        return
    with node() as idle:
        time.sleep(3)
        idle_mb, runner_mb = rss_mb(idle.pid), rss_mb(idle.runner_pid())
    with node("--no-worker") as full:
        client = Client(full.port)
        before_mb = rss_mb(full.pid)
        fill(client, asked.claims + 10)
        few = claims(client, asked.claims)
        rate = fill(client, asked.pending)
        full_mb = rss_mb(full.pid)
        many = claims(client, asked.claims)
        disk_mb = sum(path.stat().st_size for path in (full.folder / "data").glob("*.db*")) / 1e6
    per_job = max(full_mb - before_mb, 0) * 1e6 / asked.pending
    report(
        f"One node with {asked.pending:,} pending jobs",
        [
            *kept,
            ("resident set, idle", f"{idle_mb:.0f} MB + {runner_mb:.0f} MB runner (target: 90)"),
            ("resident set, full", f"{full_mb:.0f} MB: {per_job:.0f} B a pending job (target: 1,500)"),
            ("on disk, full", f"{disk_mb:,.0f} MB"),
            ("submitted in batches of 10,000", f"{rate:,.0f} jobs/s"),
            ("claim with tens pending, median / p99", f"{quantile(few, 0.5):.2f} / {quantile(few, 0.99):.2f} ms"),
            (
                f"claim with {asked.pending:,} pending, median / p99",
                f"{quantile(many, 0.5):.2f} / {quantile(many, 0.99):.2f} ms (target: p99 10)",
            ),
        ],
        {
            "bench": "scale",
            "pending": asked.pending,
            "idle_mb": round(idle_mb, 1),
            "runner_mb": round(runner_mb, 1),
            "full_mb": round(full_mb, 1),
            "bytes_a_job": round(per_job),
            "claim_ms_median_few": round(quantile(few, 0.5), 2),
            "claim_ms_p99_few": round(quantile(few, 0.99), 2),
            "claim_ms_median": round(quantile(many, 0.5), 2),
            "claim_ms_p99": round(quantile(many, 0.99), 2),
            "submit_per_second": round(rate),
            **held_ms,
        },
    )


if __name__ == "__main__":
    main()
