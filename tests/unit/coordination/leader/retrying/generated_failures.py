"""Generates jobs with a sequence of failed attempts, and plays them on a leader."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from coordination.job_warnings import UNPARSED_UUID
from coordination.leader.term.leases import LeaseVerdict
from coordination.queue import commands as c
from coordination.queue.retry import HUB_CACHE, MAX_BACKOFF_MS, REPETITIONS, Repetition
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.unit.coordination.leader.harness import LeaderWithWorkers

NODES = ("n1", "n2", "n3")
UUIDS = f"exit code 1; {UNPARSED_UUID.prefix}it needs indexes"
RESULTS = [
    *(("exit", code, "boom") for code in (1, 1, 1, 3, 127, 143, 200, -9, -11)),
    *(("exit", 1, error) for error in ("TypeError: x", "ImportError: x", UUIDS, f"{UUIDS}, which its node lacks")),
    *((cause, -9, "killed") for cause in ("hung", "memory_limit", "out_of_memory", "gpu_failed", "timeout")),
    *((cause, None, "stopped") for cause in ("preempted", "drained", "machine_restarted", "secret_missing")),
    ("cuda_oom", 1, "CUDA out of memory"),
    ("disk_quota", 1, "boom"),
    ("setup_failed", None, "make"),
    ("spawn_failed", 127, "no such program"),
    ("spawn_failed", 126, "cannot enter the directory '/data'"),
]
LAPSES = ("lease_lapsed", "lease_lapsed", "timeout", "no_sign_of_life", "never_started")
SAVES = ("nothing", "logs", "checkpoint", "checkpoint", "model", "checkpoint.json", "in the result")


class Ending(NamedTuple):
    """How an attempt runs and fails."""

    node: str
    cause: str
    exit_code: int | None
    error: str
    is_lapse: bool
    has_started: bool
    saves: str
    starts_over: bool
    ran_ms: int
    suspects: tuple[Repetition, ...] = ()


PORT_TAKEN = Ending("n1", "port_taken", None, "port 9999 is taken", False, False, "nothing", False, 0)
CACHE_MISS = Ending("n1", "exit", 1, "a miss", False, True, "nothing", False, 0, (HUB_CACHE,))


def job_fields(rng: random.Random) -> dict[str, Any]:
    kind = rng.choice(["run", "run", "run", "submit", "submit", "service", "interactive", "sbatch", "stored"])
    given = [name for name in ("max_attempts", "retry_backoff_seconds") if rng.random() < 0.2]
    spec: dict[str, Any] = {"command": [rng.choice(["train", "train", "p2p-call"])], "restart_crashes": kind == "run"}
    if kind != "stored":
        spec["given"] = ["max_attempts"] if kind == "interactive" else given
    if rng.random() < 0.2:
        spec["cuda_devices"] = rng.choice(["index", "uuid"])
    if rng.random() < 0.2:
        spec["resume_with"] = ["--resume"]
    features = {"service": ["services"], "interactive": ["interactive"], "sbatch": ["slurm"]}.get(kind, [])
    is_default_run = kind == "run" and rng.random() < 0.7
    codes = ["", "", "1-125,127,143"] if is_default_run else ["", "", "2,127", "3,137,139", "1-125", "1-255"]
    return {
        "spec": json.dumps(spec, separators=(",", ":")).encode(),
        "requires": json.dumps({"cpus": 1.0, "features": features}, separators=(",", ":")),
        "max_attempts": {"service": 0, "interactive": 1}.get(kind, rng.choice([1, 3, 3, 5])),
        "backoff_ms": 10_000,
        "no_retry": rng.choice(codes),
    }


def endings(rng: random.Random) -> list[Ending]:
    """Some jobs always fail in the same way, so that they reach the limits."""
    made = [_ending(rng) for _ in range(25)]
    return [made[0]._replace(node=ending.node) for ending in made] if rng.random() < 0.3 else made


def _ending(rng: random.Random) -> Ending:
    is_lapse = rng.random() < 0.2
    cause, code, error = (rng.choice(LAPSES), None, "") if is_lapse else rng.choice(RESULTS)
    has_started = cause not in ("never_started", "setup_failed", "spawn_failed") and rng.random() < 0.85
    saves = rng.choice(SAVES) if has_started else "nothing"
    ran_ms = rng.choice([1_000, 1_000, 60_000, 700_000])
    ending = Ending(rng.choice(NODES), cause, code, error, is_lapse, has_started, saves, rng.random() < 0.15, ran_ms)
    may_suspect = has_started and not is_lapse and error in ("boom", "killed")
    return ending._replace(suspects=tuple(known for known in REPETITIONS if may_suspect and rng.random() < 0.2))


async def play(
    leader: LeaderWithWorkers, id: str, seed: int, *, as_copy: bool = False
) -> AsyncIterator[tuple[Ending, Any, Any]]:
    """Yields each ending, with the job's record before and after it."""
    rng = random.Random(seed)
    fields = job_fields(rng)
    if as_copy:
        part = {"name": "copy", "job": "first", "ids": {"copy": id}, "ports": [], "needs": ["first"], "follow": {}}
        spec = {"command": ["play"], "given": [], "component": part}
        fields |= {"spec": json.dumps(spec).encode(), "requires": '{"cpus":1.0}', "max_attempts": 3}
    leader.submit(id, **fields)
    record = leader.reader.job(id, history=False)
    for ending in [PORT_TAKEN, CACHE_MISS] * as_copy + list(endings(rng)):
        if record["state"] == "waiting":
            leader.clock.advance(MAX_BACKOFF_MS)
            leader.apply(c.Wake(leader.clock.now, 1))
        leader.give(id, ending.node)
        started_ms = _run(leader, id, ending) if ending.has_started else 0
        await asyncio.sleep(0)
        leader.add_workers(*NODES)
        leader.dispatcher.rounds.wake(everything=True)
        await asyncio.sleep(0)
        await _fail(leader, id, ending, started_ms)
        after = leader.reader.job(id, history=False)
        yield ending, record, after
        if after["state"] == "failed":
            return
        record = after
    leader.apply(c.Cancel(leader.clock.now, (id,), "enough", ""))


def _run(leader: LeaderWithWorkers, id: str, ending: Ending) -> int:
    attempt, started_ms = leader.attempts[id], leader.clock.now
    checkpoint = b"[%d]" % attempt if ending.saves == "checkpoint.json" else None
    leader.apply(c.Begin(started_ms, ending.node, (c.Began(id, attempt, started_ms, checkpoint),), dated=True))
    leader.clock.advance(ending.ran_ms)
    if ending.saves in ("logs", "checkpoint", "model"):
        work = {"saved_after_ms": int(ending.saves != "logs"), "has_advanced": ending.saves == "checkpoint"}
        packed = Snapshot(Outputs("a" * 64, 1, 1), resumes=True, has_changed=True, **work).packed()
        leader.apply(c.KeepSnapshots(leader.clock.now, (c.JobSnapshot(id, attempt, 0, (packed,)),)))
    if ending.starts_over:
        leader.apply(c.KeepResumeChecks(leader.clock.now, (c.ResumeCheck(id, attempt, False, "'a.pt'", "", 1, ""),)))
    return started_ms


async def _fail(leader: LeaderWithWorkers, id: str, ending: Ending, started_ms: int) -> None:
    if ending.is_lapse:
        assert await leader.dispatcher.attempts.expire(
            [LeaseVerdict(leader.dispatcher.leases.by_job[id], ending.cause, "")]
        )
        return
    attempt, retryable = leader.attempts[id], ending.cause != "secret_missing"
    done = c.AttemptDone(
        id, attempt, ending.node, False, None, ending.error, ending.exit_code, retryable, started_ms, ending.cause
    )
    if ending.error.startswith(UUIDS):
        warning = UNPARSED_UUID("it needs indexes", node_lacks_indexes=ending.error != UUIDS)
        done = done._replace(error="exit code 1").with_warning(warning)
    if ending.suspects:
        done = done._replace(details={"warnings": [known.warning("a sign") for known in ending.suspects]})
    checkpoint = b"[%d]" % attempt if ending.saves == "in the result" else None
    assert await leader.dispatcher.results.finish((done._replace(checkpoint=checkpoint),)) == [None]
