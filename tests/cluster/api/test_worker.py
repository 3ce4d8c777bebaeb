"""The ``/worker/*`` endpoints, as used by an external worker over HTTP."""

from __future__ import annotations

import http.client
import itertools
import json
import socket
import threading
import time
from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from tests.cluster.samples import of, samples
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG

ROOM = {"cpus": 8, "memory_mb": 1000}
MSGPACK = "application/msgpack"


class Worker:
    """The client of one worker. Each test has its own, so that their jobs do not mix."""

    def __init__(self, node: NodeProcess, name: str, kind: str = "application/json") -> None:
        self.node, self.name, self.kind = node, name, kind

    def tell(self, path: str, body: dict[str, Any]) -> tuple[int, Any]:
        """Return (status, body), using this worker's content type. Errors are always JSON."""
        text = msgpack.packb(body) if self.kind == MSGPACK else json.dumps(body).encode()
        connection = http.client.HTTPConnection("127.0.0.1", self.node.port, timeout=HUNG)
        try:
            connection.request("POST", f"/worker/{path}", body=text, headers={"Content-Type": self.kind})
            response = connection.getresponse()
            told = response.read()
        finally:
            connection.close()
        if response.status == 200:
            assert response.getheader("Content-Type") == self.kind
            return 200, msgpack.unpackb(told) if self.kind == MSGPACK else json.loads(told)
        assert response.getheader("Content-Type") == "application/problem+json"
        return response.status, json.loads(told)

    def claim(self, *, wait: float = 0, jobs: int = 10, **more: Any) -> dict[str, Any]:
        label = {"labels": {"only": self.name}}
        body = {"worker": self.name, "resources": ROOM | label, "max_jobs": jobs, "wait_seconds": wait, **more}
        status, told = self.tell("claim", body)
        assert status == 200, told
        assert set(told) == {"jobs", "cancel"}
        return dict(told)

    def submit(self, **more: Any) -> str:
        """Submit a job that only this worker can claim."""
        requires = {"labels": {"only": self.name}, **more.pop("requires", {})}
        return self.node.submit(command=["true"], requires=requires, **more)

    def holding(self, **more: Any) -> dict[str, Any]:
        """Submit a job and claim it."""
        self.submit(**more)
        (job,) = self.claim()["jobs"]
        return dict(job)

    def beat(self, *jobs: dict[str, Any], **more: Any) -> dict[str, Any]:
        status, told = self.tell("heartbeat", {"worker": self.name, "jobs": list(jobs), **more})
        assert status == 200, told
        return dict(told)

    def report(self, path: str, job: dict[str, Any], **more: Any) -> tuple[int, Any]:
        return self.tell(path, {"id": job["id"], "attempt": job["attempt"], "worker": self.name, **more})

    def parked_claim(self) -> Callable[[], dict[str, Any]]:
        """Start a 60-second long-poll claim, and return a function that waits for its result. The connection times out
        sooner, so any result means that the leader responded early."""
        before = self.last_heard()
        results: list[dict[str, Any]] = []
        thread = threading.Thread(target=lambda: results.append(self.claim(wait=60)))
        thread.start()
        wait_until(lambda: self.last_heard() != before)

        def answer() -> dict[str, Any]:
            thread.join()
            assert results, "the claim failed"
            return results[0]

        return answer

    def last_heard(self) -> float | None:
        row = self.node.request("GET", "/work_assignment_status")[1].get(self.name)
        return row and row["last_heartbeat"]


_names = (f"w{n}" for n in itertools.count())
both = pytest.mark.parametrize("worker", ["application/json", MSGPACK], ids=["json", "msgpack"], indirect=True)


@pytest.fixture
def worker(request: pytest.FixtureRequest, idle_node: NodeProcess) -> Worker:
    return Worker(idle_node, next(_names), getattr(request, "param", "application/json"))


def ids(jobs: list[dict[str, Any]]) -> list[str]:
    return [job["id"] for job in jobs]


@both
def test_claim_returns_everything_needed_to_run_the_job(worker: Worker) -> None:
    job_id = worker.submit(
        env={"A": "b"}, cwd="/tmp", params={"x": 1}, timeout_seconds=60, grace_seconds=5, fence="strict"
    )
    assert worker.node.job(job_id)["state"] == "pending"
    (job,) = worker.claim()["jobs"]
    assert job.pop("token") > 0
    assert job == {
        "id": job_id,
        "number": worker.node.job(job_id)["number"],
        "attempt": 1,
        "kind": "command",
        "name": None,
        "user": None,
        "group": "default",
        "command": ["true"],
        "params": {"x": 1},
        "env": {"A": "b"},
        "cwd": "/tmp",
        "requires": {"labels": {"only": worker.name}},
        "gpus": [],
        "timeout_seconds": 60.0,
        "grace_seconds": 5.0,
        "fence": "strict",
        "signal": "main",
        "cuda_devices": "uuid",
        "stdin": None,
        "checkpoint": None,
        "array": None,
    }
    record = worker.node.job(job_id)
    assert (record["state"], record["worker"], record["attempt"]) == ("claimed", worker.name, 1)
    assert worker.claim() == {"jobs": [], "cancel": []}


def test_claim_is_limited_by_max_jobs_and_resources(worker: Worker) -> None:
    made = [worker.submit(requires={"cpus": 3}, priority=p) for p in (10, 30, 20)]
    assert ids(worker.claim(jobs=1)["jobs"]) == [made[1]]
    assert worker.claim(jobs=0)["jobs"] == []
    assert ids(worker.claim()["jobs"]) == [made[2], made[0]]
    more = [worker.submit(requires={"cpus": 3}) for _ in range(3)]
    assert ids(worker.claim()["jobs"]) == more[:2]
    assert ids(worker.claim()["jobs"]) == more[2:]


@both
def test_a_heartbeat_starts_a_job_and_carries_its_progress(worker: Worker) -> None:
    job = worker.holding()
    beat = {"id": job["id"], "attempt": 1}
    begun = time.time()
    assert worker.beat({**beat, "progress": {"step": 1, "é": [None, 2.5]}}) == {"cancel": [], "stale": []}
    record = worker.node.job(job["id"])
    assert (record["state"], record["progress"]) == ("running", {"step": 1, "é": [None, 2.5]})
    assert begun - 1 <= record["started_at"] <= time.time() + 1
    worker.beat({**beat, "progress": {"step": 2}, "cpu_seconds": 1.5, "output_bytes": 10})
    worker.beat(beat)
    assert worker.node.job(job["id"])["progress"] == {"step": 2}
    started = worker.holding()
    worker.beat({"id": started["id"], "attempt": 1, "started_at": 1_700_000_000.5})
    assert worker.node.job(started["id"])["started_at"] == 1_700_000_000.5


@both
def test_completion_is_idempotent(worker: Worker) -> None:
    job = worker.holding()
    result = {"score": 7, "text": "é", "list": [1, None, True], "big": 2**60}
    for _ in range(2):
        status, told = worker.report("complete", job, result=result, started_at=1_700_000_000.0)
        assert (status, told) == (200, {"id": job["id"], "attempt": 1, "status": 200})
    record = worker.node.job(job["id"])
    assert (record["state"], record["result"], record["exit_code"]) == ("completed", result, 0)
    assert [step["state"] for step in record["history"]] == ["pending", "claimed", "running", "completed"]
    books = worker.node.request("GET", "/work_assignment_status")[1][worker.name]
    assert (books["assigned"], books["completed"], books["failed"]) == (0, 1, 0)


def test_a_failure_is_retried_until_the_attempts_are_spent(worker: Worker) -> None:
    job = worker.holding(max_attempts=2, retry_backoff_seconds=0)
    assert worker.report("fail", job, error="out of luck", exit_code=3)[0] == 200
    record = worker.node.job(job["id"])
    assert (record["state"], record["error"], record["failed_attempts"]) == ("pending", "out of luck", 1)
    (again,) = worker.claim()["jobs"]
    assert (again["id"], again["attempt"]) == (job["id"], 2)
    assert worker.report("fail", again, error="again", exit_code=-9, cause="killed")[0] == 200
    record = worker.node.job(job["id"])
    assert (record["state"], record["exit_code"], record["reason"]) == ("failed", -9, "killed")


def test_a_failure_that_is_not_retryable_is_final(worker: Worker) -> None:
    job = worker.holding(max_attempts=5)
    assert worker.report("fail", job, error="bad input", retryable=False)[0] == 200
    record = worker.node.job(job["id"])
    assert (record["state"], record["failed_attempts"]) == ("failed", 1)


@both
def test_batch_of_reports_gets_a_status_per_item(worker: Worker) -> None:
    for _ in range(3):
        worker.submit(max_attempts=1)
    first, second, third = worker.claim()["jobs"]
    mine = {"worker": worker.name}
    items = [
        {**mine, "id": first["id"], "attempt": 1, "result": 1},
        {**mine, "id": second["id"], "attempt": 2},
        {**mine, "id": "no-such-job", "attempt": 1},
        {**mine, "id": third["id"], "attempt": 1},
    ]
    status, told = worker.tell("complete", {"items": items})
    assert status == 200
    assert [(item["id"], item["status"]) for item in told["results"]] == [
        (first["id"], 200),
        (second["id"], 409),
        ("no-such-job", 404),
        (third["id"], 200),
    ]
    assert "is not the one in progress" in told["results"][1]["detail"]
    status, told = worker.tell("fail", {"items": [{**mine, "id": second["id"], "attempt": 1, "error": "x"}]})
    assert [item["status"] for item in told["results"]] == [200]
    states = [worker.node.job(job["id"])["state"] for job in (first, second, third)]
    assert states == ["completed", "failed", "completed"]


def test_an_old_attempt_gets_409_and_changes_nothing(worker: Worker) -> None:
    old = worker.holding()
    assert worker.node.request("POST", f"/jobs/{old['id']}/release", {"reason": "test"})[0] == 200
    (new,) = worker.claim()["jobs"]
    assert (new["id"], new["attempt"]) == (old["id"], 2)
    before = worker.node.job(old["id"])
    thief = Worker(worker.node, f"{worker.name}-thief", worker.kind)
    for who, job, path, more in (
        (worker, old, "complete", {"result": "stale"}),
        (worker, old, "fail", {"error": "stale"}),
        (worker, {**old, "attempt": 7}, "complete", {"result": "from the future"}),
        (thief, new, "complete", {"result": "of another worker"}),
    ):
        status, told = who.report(path, job, **more)
        assert (status, told["field"]) == (409, "attempt")
        after = worker.node.job(old["id"])
        for record in (before, after):
            for moving in ("as_of", "last_sign_of_life_seconds", "at_risk", "timeline"):
                record.pop(moving, None)
        assert after == before
    assert worker.report("complete", new, result="fresh")[0] == 200
    assert worker.node.job(old["id"])["result"] == "fresh"


def test_heartbeat_response_lists_stale_and_cancelled_jobs(worker: Worker) -> None:
    kept, cancelled, released = (worker.holding() for _ in range(3))
    lines = [{"id": job["id"], "attempt": 1} for job in (kept, cancelled, released)]
    assert worker.beat(*lines) == {"cancel": [], "stale": []}
    worker.node.request("POST", f"/jobs/{cancelled['id']}/cancel", {})
    worker.node.request("POST", f"/jobs/{released['id']}/release", {})
    told = worker.beat(*lines, {"id": "no-such-job", "attempt": 1})
    assert sorted(told["cancel"] + told["stale"]) == sorted([cancelled["id"], released["id"], "no-such-job"])
    assert cancelled["id"] in told["cancel"] and "no-such-job" in told["stale"]
    assert worker.node.job(kept["id"])["state"] == "running"
    told = worker.beat(lines[1])
    assert told["cancel"] + told["stale"] == [cancelled["id"]], "reported for as long as the worker lists it"


def test_parked_claim_returns_when_a_job_arrives(worker: Worker) -> None:
    answer = worker.parked_claim()
    job = worker.submit()
    assert ids(answer()["jobs"]) == [job]


def test_parked_claim_returns_empty_on_timeout(worker: Worker) -> None:
    begun = time.monotonic()
    assert worker.claim(wait=0.3) == {"jobs": [], "cancel": []}
    assert time.monotonic() - begun >= 0.29


@pytest.mark.parametrize("verb", ["cancel", "release"])
def test_parked_claim_returns_the_attempts_to_kill(worker: Worker, verb: str) -> None:
    job = worker.holding()
    answer = worker.parked_claim()
    assert worker.node.request("POST", f"/jobs/{job['id']}/{verb}", {})[0] == 200
    assert answer()["cancel"] == [{"id": job["id"], "attempt": 1, "reason": "cancelled"}]


def test_disconnected_claim_is_granted_no_job(idle_node: NodeProcess) -> None:
    worker = Worker(idle_node, "w-hangs-up")
    body = {"worker": worker.name, "resources": ROOM | {"labels": {"only": worker.name}}, "wait_seconds": 60}
    text = json.dumps(body).encode()
    head = "POST /worker/claim HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    head += f"Content-Length: {len(text)}\r\n\r\n"
    before = worker.last_heard()
    connection = socket.create_connection(("127.0.0.1", idle_node.port))
    connection.sendall(head.encode() + text)
    wait_until(lambda: worker.last_heard() != before)
    connection.close()
    job = worker.submit()
    assert ids(worker.claim(wait=60)["jobs"]) == [job]
    record = worker.node.job(job)
    assert (record["state"], record["attempt"]) == ("claimed", 1), "the closed claim must not get an attempt"


def test_first_heartbeat_releases_the_jobs_it_does_not_list(worker: Worker) -> None:
    kept, lost = worker.holding(), worker.holding()
    assert worker.beat({"id": kept["id"], "attempt": 1}, first=True)["stale"] == []
    record = worker.node.job(lost["id"])
    assert (record["state"], record["failed_attempts"]) == ("pending", 0)
    assert worker.node.job(kept["id"])["state"] == "running"


def test_expired_lease_requeues_the_job_and_a_late_report_is_rejected(
    start_node: Callable[..., NodeProcess],
) -> None:
    node = start_node("--no-populate", "--no-worker", queue={"lease_seconds": 1.1}, reaper={"interval_seconds": 0.1})
    slow, quick = Worker(node, "slow"), Worker(node, "quick")
    slow.submit(max_attempts=100, retry_backoff_seconds=0)

    def begun() -> dict[str, Any] | None:
        """Claim and start a job, so that lease expiry counts as a failure. Under load, the lease may expire first."""
        for job in slow.claim(wait=10)["jobs"]:
            if slow.beat({"id": job["id"], "attempt": job["attempt"]}) == {"cancel": [], "stale": []}:
                return dict(job)
        return None

    lost = wait_until(begun)
    record = node.wait_for(lost["id"], "pending")
    assert "slow" in record["error"] and record["failed_attempts"] == 1
    # The reaper updates its counters after the change is applied, so the change can be visible first.
    wait_until(lambda: of(samples(node), "p2p_leases_lost_total") >= 1)
    assert of(samples(node), "p2p_attempts_reaped_total", reason="lease_lapsed") >= 1
    for path, more in (("complete", {"result": "late"}), ("fail", {"error": "late"})):
        status, refused = slow.report(path, lost, **more)
        assert (status, refused["field"]) == (409, "attempt")
    (again,) = quick.claim(resources=ROOM | {"labels": {"only": "slow"}})["jobs"]
    assert (again["id"], again["attempt"]) == (lost["id"], lost["attempt"] + 1)


def test_gpus_are_granted_by_uuid_over_http(idle_node: NodeProcess) -> None:
    worker = Worker(idle_node, "w-gpus")
    gpus = [
        {"uuid": "GPU-1", "model": "A100", "memory_mb": 40_000, "share_free": 0.5},
        {"uuid": "GPU-2", "model": "A100", "memory_mb": 40_000, "memory_free_mb": 10_000},
    ]
    room = {"resources": {**ROOM, "labels": {"only": worker.name}, "gpus": gpus}}
    worker.submit(requires={"gpus": 1, "gpu_memory_mb": 20_000, "gpu_share": 0.5})
    big = worker.submit(requires={"gpus": 1, "gpu_memory_mb": 20_000})
    small = worker.submit(requires={"gpus": 1, "gpu_memory_mb": 5_000})
    granted = {job["id"]: job["gpus"] for job in worker.claim(**room)["jobs"]}
    assert big not in granted
    assert granted[small] == ["GPU-2"] and ["GPU-1"] in granted.values()
    assert "needs 1 GPU, whole; the most free of one is 0" in idle_node.job(big)["why_pending"]


# -- data in failure reports -------------------------------------------------------------------------------------------


def test_failure_report_carries_the_checkpoint_and_gpu_memory(worker: Worker) -> None:
    job = worker.holding(max_attempts=5, retry_backoff_seconds=0)
    more = {"cause": "cuda_oom", "gpu_memory_mb": 24_000, "checkpoint": {"step": 7}}
    assert worker.report("fail", job, error="CUDA out of memory", **more)[0] == 200
    record = worker.node.job(job["id"])
    assert record["placement_hints"] == {"avoid": [worker.name], "gpu_memory_above_mb": 24_000}
    assert (set(record["requires"]), record["checkpoint"], record["failed_attempts"]) == ({"labels"}, {"step": 7}, 1)
    (again,) = worker.claim()["jobs"]
    assert (again["id"], again["attempt"], again["checkpoint"]) == (job["id"], 2, {"step": 7})


def test_heartbeat_checkpoints_are_stored_at_a_limited_rate(worker: Worker) -> None:
    job = worker.holding()
    for step in (1, 2):
        worker.beat({"id": job["id"], "attempt": 1, "checkpoint": {"step": step}})
        assert worker.node.job(job["id"])["checkpoint"] == {"step": 1}, "stored at most once a minute"
    assert worker.node.request("POST", f"/jobs/{job['id']}/release", {})[0] == 200
    assert worker.claim()["jobs"] == [], "the released attempt has not exited yet"
    worker.beat()
    assert worker.claim(wait=30)["jobs"][0]["checkpoint"] == {"step": 1}


def test_preempted_attempt_does_not_count_as_a_failure(worker: Worker) -> None:
    job = worker.holding(max_attempts=1)
    assert worker.report("fail", job, error="made way", cause="preempted")[0] == 200
    record = worker.node.job(job["id"])
    assert (record["state"], record["failed_attempts"], record["reason"]) == ("pending", 0, "released: preempted")


def test_heartbeat_response_lists_the_attempts_to_preempt(worker: Worker) -> None:
    """A full worker does not claim. Without this, it would lose the job with no chance to write a checkpoint."""
    job = worker.holding(max_attempts=1)
    beat = {"id": job["id"], "attempt": 1}
    assert "make_way" not in worker.beat(beat)
    status, told = worker.node.request("POST", f"/nodes/{worker.name}/drain", {"deadline_seconds": 0})
    assert status == 200, told
    asked = wait_until(lambda: worker.beat(beat).get("make_way"))
    assert asked == [{"id": job["id"], "attempt": 1, "reason": "drained"}]
    assert worker.tell("fail", {**beat, "worker": worker.name, "error": "SIGTERM", "cause": "drained"})[0] == 200
    record = worker.node.job(job["id"])
    assert (record["state"], record["failed_attempts"]) == ("pending", 0)
    assert worker.node.request("POST", f"/nodes/{worker.name}/undrain", {})[0] == 200


@pytest.mark.parametrize(
    ("field", "value", "words"),
    [
        ("checkpoint", "x" * (64 << 10), "at most 65536 bytes"),
        ("gpu_memory_mb", -1, "0"),
        ("cause", "Boom", ""),
    ],
)
def test_failure_report_with_a_bad_field_is_rejected_with_its_name(
    worker: Worker, field: str, value: Any, words: str
) -> None:
    job = worker.holding()
    status, told = worker.report("fail", job, error="x", **{field: value})
    assert (status, told["field"]) == (422, field)
    assert words in told["detail"]
    assert worker.node.job(job["id"])["state"] == "claimed"
