"""Stopping a node, starting one while its predecessor still runs, and filling its disk."""

from __future__ import annotations

import contextlib
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.nodes import NEVER, UNKNOWN, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.mounts import mounted

SMALL = {"cpus": 0.1}


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node whose leases outlast any restart, even on a busy machine."""
    settings = {"queue": {"lease_seconds": 600, "heartbeat_seconds": 1}}
    node = NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"], settings)
    yield node
    node.destroy()


@pytest.fixture
def node(shared: NodeProcess) -> NodeProcess:
    if not shared.running:
        shared.start()
    return shared


# -- a running predecessor ---------------------------------------------------------------------------------------------


def successor(node: NodeProcess, **settings: object) -> NodeProcess:
    """Another process for the same data directory and port, started but not waited for."""
    other = NodeProcess(node.folder, node.flags, {**node.settings, **settings})
    other.port = node.port
    other.start(wait=False)
    return other


def test_restart_waits_for_its_predecessor_and_takes_over(node: NodeProcess) -> None:
    assert node.process is not None
    job = node.submit(command=["true"], requires={"cpus": 900})
    impatient = successor(node, start_wait_seconds=0.5)
    assert impatient.process is not None
    assert impatient.process.wait(NEVER) == 1
    assert "the data directory is still in use after 0.5 s" in node.log_text
    for told_to_stop in (True, False):
        before = len(node.log_text)
        other = successor(node, start_wait_seconds=NEVER)
        wait_until(lambda before=before: "waiting for the data directory" in node.log_text[before:])
        assert f"node process {node.process.pid}" in node.log_text[before:]
        assert node.job(job)["state"] == "pending"
        if told_to_stop:
            assert other.kill(signal.SIGTERM) == 0
    assert "Traceback" not in node.log_text
    node.kill()
    try:
        other.wait_ready()
        assert other.job(job)["state"] == "pending"
    finally:
        other.kill()


# -- stopping --------------------------------------------------------------------------------------------------------


def hold_open(node: NodeProcess, method: str = "GET", path: str = "/events", body: bytes = b"") -> socket.socket:
    """Send a request and return the open connection."""
    lines = [f"{method} {path} HTTP/1.1", "Host: 127.0.0.1", "Content-Type: application/json"]
    connection = socket.create_connection(("127.0.0.1", node.port), timeout=HUNG)
    connection.sendall(("\r\n".join([*lines, f"Content-Length: {len(body)}"]) + "\r\n\r\n").encode() + body)
    return connection


def test_stop_does_not_wait_for_open_connections_and_jobs_keep_running(node: NodeProcess) -> None:
    """The connections stay open until the node has exited, so waiting for them would hang the test."""
    gate = node.folder / "gate"
    script = f'echo begun; while [ ! -e "{gate}" ]; do sleep 0.1; done; exit 5'
    job = node.submit(command=["sh", "-c", script], max_attempts=1, requires=SMALL)
    node.wait_for(job, "running")
    wait_until(lambda: node.request("GET", f"/jobs/{job}/logs")[1])
    held = [hold_open(node), hold_open(node, path=f"/jobs/{job}/logs?follow=1")]
    for connection in held:
        assert connection.recv(200).startswith(b"HTTP/1.1 200")
    claim = b'{"worker": "far", "resources": {"cpus": 0.01}, "max_jobs": 1, "wait_seconds": 60}'
    held.append(hold_open(node, "POST", "/worker/claim", claim))
    for begun in (b"GET /status HTTP/1.1\r\nHost: 127.0", b""):  # an incomplete request, and no request
        held.append(socket.create_connection(("127.0.0.1", node.port), timeout=HUNG))
        held[-1].sendall(begun)
    wait_until(lambda: "far" in str(node.request("GET", "/work_assignment_status")[1]))
    assert node.kill(signal.SIGINT) == 0
    for connection in held:
        connection.close()
    assert "Traceback" not in node.log_text
    gate.touch()
    node.start()
    record = node.wait_for(job, "failed")
    assert (record["exit_code"], record["attempt"]) == (5, 1)


def test_requests_during_a_stop_either_succeed_or_fail_cleanly(node: NodeProcess) -> None:
    acked: list[str] = []
    going = threading.Event()

    def client() -> None:
        while True:
            try:
                status, answer = node.request("POST", "/jobs", {"command": ["true"], "requires": {"cpus": 900}})
            except UNKNOWN:
                return
            if status == 201:
                acked.append(answer["id"])
                going.set()
            else:
                assert status in (503, 504), answer

    threads = [threading.Thread(target=client) for _ in range(2)]
    for thread in threads:
        thread.start()
    assert going.wait(HUNG)
    assert node.kill(signal.SIGTERM) == 0
    for thread in threads:
        thread.join()
    node.start()
    for job in acked:
        assert node.job(job)["state"] == "pending"


# -- a full disk -----------------------------------------------------------------------------------------------------


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of a few megabytes."""
    folder = tmp_path / "n1" / "data"
    folder.mkdir(parents=True)
    with mounted(folder, "-t", "tmpfs", "-o", "size=6m", "none") as why:
        if why:
            pytest.skip(f"needs a file system of its own: {why}")
        yield folder


def test_node_reserves_free_space_and_survives_a_full_disk(small_disk: Path, tmp_path: Path) -> None:
    """Whichever file hits the limit first, only written data is acknowledged and the node keeps running."""
    settings = {"queue": {"min_free_disk_mb": 3}, "health": {"interval_seconds": 0.2}}
    node = NodeProcess(tmp_path / "n1", ["--no-populate", "--no-worker"], settings)
    ballast = small_disk / "ballast"
    try:
        node.start()
        job = node.submit(command=["true"])
        ballast.write_bytes(bytes(3 << 20))
        _, answer = wait_until(lambda: (got := node.request("POST", "/jobs", {"command": ["true"]}))[0] == 507 and got)
        assert "disk" in answer["detail"]
        assert node.request("POST", f"/jobs/{job}/cancel", {})[0] == 200, "requests that free space are still accepted"
        node.kill(signal.SIGTERM)
        node.settings["queue"]["min_free_disk_mb"] = 0
        node.start()
        acked = fill(node)
        assert acked
        wait_until(lambda: "full" in (node.status().get("not_ready") or ""))
        node.kill()
        node.start(wait=False)
        wait_until(lambda: "full" in node.log_text.rpartition("listens on")[2])
        assert node.running
        ballast.unlink()
        node.wait_ready()
        for job in acked:
            assert node.job(job)["state"] == "pending"
        node.submit(command=["true"])
    finally:
        node.destroy()


def fill(node: NodeProcess) -> list[str]:
    """Submit jobs until the disk is full, and return those that were acknowledged."""
    acked: list[str] = []
    with contextlib.suppress(*UNKNOWN):
        while True:
            jobs = [{"command": ["true"], "params": {"filler": "x" * 9_000}}] * 20
            status, answer = node.request("POST", "/jobs", {"jobs": jobs})
            if status in (504, 507):  # unknown outcome or rejected
                break
            assert status == 201, answer
            acked.extend(answer["ids"])
            assert len(acked) < 5_000, "the disk is not full"
    return acked
