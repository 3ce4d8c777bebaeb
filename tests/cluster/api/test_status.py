"""The status endpoints: their fields, their freshness, and events. See `test_api_logs` for logs and `test_metrics` for
metrics."""

from __future__ import annotations

import http.client
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.streams import LIFE, Stream, streaming
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **more}


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Path]:
    """A file that jobs wait for. It is created at teardown at the latest."""
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


def until(gate: Path, then: str = "true") -> str:
    return f'while [ ! -e "{gate}" ]; do sleep 0.02; done; {then}'


AS_OF = {"term", "index", "age_seconds", "consistency"}

# -- fields ------------------------------------------------------------------------------------------------------------


def test_draining_node_is_healthy_but_not_ready(running_node: NodeProcess) -> None:
    assert running_node.request("GET", "/ready") == (200, {"ready": True})
    assert running_node.request("POST", "/nodes/n1/drain", {})[0] == 200
    status, headers, told = running_node.exchange("GET", "/ready")
    assert (status, told["ready"], told["reason"]) == (503, False, "draining")
    assert told["code"] == running_node.status()["not_ready_code"] == "draining"
    assert "retry-after" in headers
    assert running_node.request("GET", "/health") == (200, {"status": "ok"})
    assert running_node.request("POST", "/nodes/n1/undrain", {})[0] == 200
    assert running_node.request("GET", "/ready")[0] == 200


def test_status_has_the_documented_fields(running_node: NodeProcess) -> None:
    status, told = running_node.request("GET", "/status")
    assert status == 200
    assert {
        *("node_id", "role", "leader_id", "term", "voters", "alive_peers", "total_peers", "peers", "uptime_seconds"),
        *("version", "journal", "work_queue", "loops", "as_of"),
    } <= set(told)
    assert (told["node_id"], told["role"], told["leader_id"], told["voters"]) == ("n1", "leader", "n1", ["n1"])
    assert (told["alive_peers"], told["total_peers"]) == (1, 1)
    peer = told["peers"]["n1"]
    assert {"state", "address", "role", "last_seen_age", "resources", "running_jobs", "version"} <= set(peer)
    assert (peer["state"], peer["resources"]["cpus"], peer["resources"]["labels"]) == ("alive", 16, {"zone": "eu"})
    assert {"commit_index", "applied_index", "lag"} <= set(told["journal"])
    assert told["uptime_seconds"] > 0 and isinstance(told["version"], str)
    assert {"JobReaperLoop", "WorkerPullLoop", "QueuePopulatorLoop"} <= set(told["loops"])
    for loop in told["loops"].values():
        assert {"running", "last_run_time", "runs", "errors", "stats"} <= set(loop)
    assert {"pending", "in_progress", "completed_hour"} <= set(told["work_queue"])


def test_work_queue_status_counts_jobs_by_state(running_node: NodeProcess, gate: Path) -> None:
    before = running_node.request("GET", "/work_queue_status")[1]
    assert {
        *("pending", "in_progress", "completed_hour", "failed_hour", "active_workers", "stalled"),
        *("oldest_item_age_seconds", "by_kind", "by_state", "health", "as_of"),
    } <= set(before)
    assert set(before["by_state"]) == {"waiting", "pending", "claimed", "running", "completed", "failed", "cancelled"}
    assert {"is_healthy", "message", "details"} <= set(before["health"])
    assert before["health"]["is_healthy"] is True
    done, failed = running_node.submit(**sh("true")), running_node.submit(**sh("false", max_attempts=1))
    held = running_node.submit(**sh(until(gate)))
    stuck = running_node.submit(**sh("true", requires={"cpus": 1_000}))
    running_node.wait_for(done, "completed")
    running_node.wait_for(failed, "failed")
    running_node.wait_for(held, "running")
    after = running_node.request("GET", "/work_queue_status")[1]
    for name, more in (("pending", 1), ("in_progress", 1), ("completed_hour", 1), ("failed_hour", 1)):
        assert after[name] == before[name] + more, name
    assert (after["active_workers"], after["stalled"]) == (1, 0)
    assert after["oldest_item_age_seconds"] > 0
    assert after["by_kind"]["command"]["running"] == 1
    gate.touch()
    running_node.wait_for(held, "completed")
    running_node.request("POST", f"/jobs/{stuck}/cancel", {})


def test_work_assignment_status_has_workers_and_nothing_else(running_node: NodeProcess, gate: Path) -> None:
    job = running_node.submit(**sh(until(gate)))
    running_node.wait_for(job, "running")
    status, headers, told = running_node.exchange("GET", "/work_assignment_status")
    assert status == 200
    assert set(told) == {"n1"}
    assert set(told["n1"]) == {"assigned", "completed", "failed", "last_heartbeat"}
    assert told["n1"]["assigned"] == 1
    assert abs(told["n1"]["last_heartbeat"] - time.time()) < 3_600
    assert int(headers["x-p2p-index"]) > 0
    gate.touch()
    running_node.wait_for(job, "completed")
    after = running_node.request("GET", "/work_assignment_status")[1]["n1"]
    assert (after["assigned"], after["completed"]) == (0, told["n1"]["completed"] + 1)


def test_nodes_lists_every_member(running_node: NodeProcess) -> None:
    status, told = running_node.request("GET", "/nodes")
    assert (status, set(told), set(told["nodes"])) == (200, {"nodes", "as_of"}, {"n1"})
    assert told["nodes"]["n1"]["address"].endswith(str(running_node.port))


def test_index_lists_the_endpoints(running_node: NodeProcess) -> None:
    status, told = running_node.request("GET", "/")
    assert status == 200
    pages = {(page["method"], page["path"]) for page in told["pages"]}
    assert {("POST", "/jobs"), ("GET", "/status"), ("GET", "/events"), ("POST", "/worker/claim")} <= pages


# -- freshness ---------------------------------------------------------------------------------------------------------

FRESH = [
    "/status",
    "/work_queue_status",
    "/work_queue/history",
    "/work_queue/reasons",
    "/nodes",
    "/jobs",
    "/work_queue/stuck",
    "/work_queue/failures",
]
FIXED = ["/work_assignment_status", "/populator", "/daemons"]


@pytest.mark.parametrize("path", FRESH + FIXED)
def test_every_read_reports_its_freshness(running_node: NodeProcess, path: str) -> None:
    status, headers, told = running_node.exchange("GET", path)
    assert status == 200
    named = {name: headers[f"x-p2p-{name.replace('_', '-')}"] for name in AS_OF}
    assert named["consistency"] == "linearizable"
    if path in FRESH:
        assert set(told["as_of"]) == AS_OF
        assert {name: str(value) for name, value in told["as_of"].items()} == named
    else:
        assert "as_of" not in told


@pytest.mark.parametrize("path", FRESH)
def test_stale_read_is_marked_as_stale(running_node: NodeProcess, path: str) -> None:
    status, headers, told = running_node.exchange("GET", f"{path}?consistency=stale")
    assert (status, told["as_of"]["consistency"], headers["x-p2p-consistency"]) == (200, "stale", "stale")


def test_min_index_reads_own_write_and_rejects_an_unknown_index(running_node: NodeProcess) -> None:
    for _ in range(5):
        _, headers, told = running_node.exchange("POST", "/jobs", sh("true"))
        index = int(headers["x-p2p-index"])
        status, record = running_node.request("GET", f"/jobs/{told['id']}?min_index={index}&consistency=stale")
        assert status == 200
        assert record["as_of"]["index"] >= index
    status, headers, told = running_node.exchange("GET", f"/status?min_index={index + 10**9}")
    assert (status, told["field"]) == (409, "min_index")
    assert headers["content-type"] == "application/problem+json"


# -- events ------------------------------------------------------------------------------------------------------------


def test_reconnecting_listener_misses_no_event(running_node: NodeProcess) -> None:
    with streaming(running_node, "/events?after=0") as stream:
        assert stream.response.getheader("Content-Type") == "text/event-stream"
        first = stream.event()
        assert (first["event"], first["node"]) == ("LEADER_ELECTED", "n1")
        assert 0 <= first["at"] - stream.numbers[0] / 1e6 < 3_600, "event ids start at the start time in microseconds"
    missed = [running_node.submit(**sh("true")) for _ in range(3)]
    for job in missed:
        running_node.wait_for(job, "completed")
    with streaming(running_node, "/events", {"Last-Event-ID": str(stream.numbers[0])}) as again:
        live = running_node.submit(**sh("true"))
        again.until_ended(*missed, live)
    assert again.numbers == list(range(stream.numbers[0] + 1, stream.numbers[0] + 1 + len(again.numbers)))
    assert [again.of(job) for job in (*missed, live)] == [LIFE] * 4, "each once, in order, replayed and live"
    assert "Traceback" not in running_node.log_text


def test_a_head_request_is_a_get_without_its_body(running_node: NodeProcess) -> None:
    """HEAD must not open an endless stream, which the node could not distinguish from one with a listener."""
    for path, expected in (("/status", 200), ("/jobs", 200), ("/nowhere", 404), ("/events", 405)):
        status, _, body = running_node.exchange("HEAD", path, headers={"Content-Type": "application/json"}, raw=b"")
        assert (status, body) == (expected, ""), path


def how_it_ends(stream: Stream) -> str:
    try:
        stream.rest()
    except (http.client.HTTPException, OSError):
        return "broken off"
    return "well"


def test_shutdown_closes_open_streams(running_node: NodeProcess) -> None:
    """Must be the last test in this file, because it stops the node."""
    job = running_node.submit(**sh("echo one; sleep 600", grace_seconds=0))
    running_node.wait_for(job, "running")
    ends: list[str] = []
    with (
        streaming(running_node, "/events") as events,
        streaming(running_node, f"/jobs/{job}/logs?follow=1") as log,
    ):
        assert log.line() == "one\n"
        readers = [threading.Thread(target=lambda s=s: ends.append(how_it_ends(s))) for s in (events, log)]
        for reader in readers:
            reader.start()
        assert running_node.request("POST", "/admin/shutdown", {}) == (200, {"shutting_down": True})
        assert running_node.process is not None
        assert running_node.process.wait(HUNG) == 0
        for reader in readers:
            reader.join()
    assert sorted(ends) == ["broken off", "well"], "only a complete log closes cleanly"
    assert "Traceback" not in running_node.log_text
