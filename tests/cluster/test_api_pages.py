"""The pages people and machines read: their exact shapes, how fresh they say they are, and events. Of logs
see `test_api_logs`, of metrics `test_metrics`."""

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
    """A file for which jobs wait; it appears at the end of the test at the latest."""
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


def until(gate: Path, then: str = "true") -> str:
    return f'while [ ! -e "{gate}" ]; do sleep 0.02; done; {then}'


AS_OF = {"term", "index", "age_seconds", "consistency"}

# -- shapes ------------------------------------------------------------------------------------------------------------


def test_health_and_ready_which_says_why_not(running_node: NodeProcess) -> None:
    assert running_node.request("GET", "/ready") == (200, {"ready": True})
    assert running_node.request("POST", "/nodes/n1/drain", {})[0] == 200
    status, headers, told = running_node.exchange("GET", "/ready")
    assert (status, told["ready"], told["reason"]) == (503, False, "draining")
    assert "retry-after" in headers
    assert running_node.request("GET", "/health") == (200, {"status": "ok"})
    assert running_node.request("POST", "/nodes/n1/undrain", {})[0] == 200
    assert running_node.request("GET", "/ready")[0] == 200


def test_status_has_what_the_contract_names(running_node: NodeProcess) -> None:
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


def test_work_queue_status_counts_what_happens(running_node: NodeProcess, gate: Path) -> None:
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


def test_the_index_lists_every_page_with_its_purpose(running_node: NodeProcess) -> None:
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
def test_every_read_says_how_fresh_it_is(running_node: NodeProcess, path: str) -> None:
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
def test_a_stale_read_is_said_to_be_one(running_node: NodeProcess, path: str) -> None:
    status, headers, told = running_node.exchange("GET", f"{path}?consistency=stale")
    assert (status, told["as_of"]["consistency"], headers["x-p2p-consistency"]) == (200, "stale", "stale")


def test_min_index_reads_ones_own_write_and_waits_for_none_that_nobody_made(running_node: NodeProcess) -> None:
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


def test_a_listener_that_comes_back_misses_nothing(running_node: NodeProcess) -> None:
    with streaming(running_node, "/events?after=0") as stream:
        assert stream.response.getheader("Content-Type") == "text/event-stream"
        first = stream.event()
        assert (first["event"], first["node"]) == ("LEADER_ELECTED", "n1")
        assert 0 <= first["at"] - stream.numbers[0] / 1e6 < 3_600, "numbers begin with the microsecond of the start"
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
    """And never opens a stream that has no end: its listener could not be told from one that listens."""
    for path, expected in (("/status", 200), ("/jobs", 200), ("/nowhere", 404), ("/events", 405)):
        status, _, body = running_node.exchange("HEAD", path, headers={"Content-Type": "application/json"}, raw=b"")
        assert (status, body) == (expected, ""), path


def how_it_ends(stream: Stream) -> str:
    try:
        stream.rest()
    except (http.client.HTTPException, OSError):
        return "broken off"
    return "well"


def test_a_node_that_is_shut_down_lets_its_listeners_go(running_node: NodeProcess) -> None:
    """The last test here: it ends the node."""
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
    assert sorted(ends) == ["broken off", "well"], "only a log that is whole ends well"
    assert "Traceback" not in running_node.log_text
