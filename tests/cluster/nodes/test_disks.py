"""A voter's disk is lost, copied, full or hung, or the voter lags so far that it needs a snapshot. No acknowledged
write is lost."""

from __future__ import annotations

import contextlib
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.histories import Clients, check
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.mounts import mounted

SETTINGS = {
    "cluster": {"young_steady_seconds": 0.3, "steady_seconds": 1, "snapshot_entries": 25, "keep_entries": 5},
    "queue": {"min_free_disk_mb": 0},
}
DISK_MB = 24
JOB = {"command": ["true"], "requires": {"cpus": 900}}
SMALL = "n1"  # its data directory is a separate file system of DISK_MB, if this machine allows mounting


def run(*command: str) -> str:
    """Run a command and return its error, or an empty string on success."""
    if shutil.which(command[0]) is None:
        return f"there is no {command[0]}"
    done = subprocess.run(command, capture_output=True, text=True)
    return done.stderr.strip() or f"it ended with {done.returncode}" if done.returncode else ""


@pytest.fixture(scope="module")
def small_disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, str]]:
    """Yield the cluster's folder, and the reason why n1's small ext4 could not be mounted (empty if it was)."""
    folder = tmp_path_factory.mktemp("disks")
    image, data = folder / "image", folder / SMALL / "data"
    data.mkdir(parents=True)
    with image.open("wb") as file:
        file.truncate(DISK_MB << 20)
    run("mkfs.ext4", "-q", "-m", "0", str(image))  # a failure shows up in mount
    with mounted(data, "-o", "loop", str(image)) as why:
        yield folder, why


@pytest.fixture(scope="module")
def cluster(small_disk: tuple[Path, str]) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(small_disk[0], 3, settings=SETTINGS) as cluster:
        cluster.start(voters=3)
        yield cluster


@pytest.fixture(autouse=True)
def whole(cluster: ClusterProcesses) -> Iterator[None]:
    yield
    cluster.restore()


@pytest.fixture
def small(cluster: ClusterProcesses, small_disk: tuple[Path, str]) -> NodeProcess:
    """The node with the small disk, made the leader."""
    if small_disk[1]:
        pytest.skip(f"needs a file system of its own: {small_disk[1]}")
    node = cluster[SMALL]
    wait_until(lambda: node.request("POST", "/admin/leadership/transfer", {"to": SMALL})[1].get("leader") == SMALL)
    return node


def a_follower(cluster: ClusterProcesses) -> NodeProcess:
    """A follower on an ordinary disk."""
    return next(node for node in cluster.followers() if node.node_id != SMALL)


@contextlib.contextmanager
def filled(folder: Path) -> Iterator[None]:
    """Fill the folder's file system completely for the duration of the block."""
    ballast = folder / "ballast"
    try:
        with contextlib.suppress(OSError), ballast.open("wb", buffering=0) as file:
            for size in (1 << 20, 1 << 12, 1):
                with contextlib.suppress(OSError):
                    while True:
                        file.write(bytes(size))
        yield
    finally:
        ballast.unlink()


def test_leader_with_a_full_disk_acknowledges_nothing_and_is_replaced(
    cluster: ClusterProcesses, small: NodeProcess
) -> None:
    with Clients(cluster.all, seed=1) as clients:
        clients.wait_acks()
        with filled(small.data):
            cluster.leader(other_than=small)
            clients.wait_acks()
            wait_until(lambda: "disk is full" in small.request("GET", "/ready")[1].get("reason", ""))
            small.kill()
            told = small.log_text
            small.start(wait=False)
            wait_until(lambda: "the disk is full" in small.log_text[len(told) :])
            assert small.running
        small.wait_ready()
        clients.wait_acks()
    check(clients, cluster)


def test_leader_that_is_short_of_space_hands_over_and_submissions_continue(tmp_path: Path) -> None:
    """No disk has as much space as n1 requires. Its priority makes it the founder, and thus the first leader."""
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=SETTINGS) as cluster:
        short = cluster["n1"]
        short.settings = {**short.settings, "priority": 10, "queue": {"min_free_disk_mb": 10**9}}
        cluster.start(voters=3)
        wait_until(lambda: "it is short of disk space" in short.log_text)
        wait_until(lambda: short.request("POST", "/jobs", JOB)[0] == 201)


def test_a_leader_whose_disk_hangs_is_replaced(cluster: ClusterProcesses, small: NodeProcess) -> None:
    """The process and its network still work, so only the leader itself can detect the fault. Here a write reveals it.
    test_driver_idle.py covers a leader that gets no writes."""
    if why := run("fsfreeze", "--help"):
        pytest.skip(why)
    other = a_follower(cluster)
    try:
        assert not run("fsfreeze", "-f", str(small.data))
        job = other.submit(**JOB)
    finally:
        run("fsfreeze", "-u", str(small.data))
    wait_until(lambda: small.request("GET", "/ready")[0] == 200)
    assert job in cluster.wait_equal()


def test_copied_data_directory_is_rejected_unless_adopted(cluster: ClusterProcesses) -> None:
    original = a_follower(cluster)
    old = disks(cluster)[original.node_id]
    original.kill()
    copy = cluster.folder / "copied"
    shutil.copytree(original.data, copy)
    original.data = copy
    original.start(wait=False)
    assert original.process is not None
    assert original.process.wait(NEVER) == 1
    assert "--adopt" in original.log_text
    assert "Traceback" not in original.log_text
    original.flags.append("--adopt")
    original.start(wait=False)
    wait_until(lambda: old not in disks(cluster).values())
    cluster.wait_voters(3)
    original.flags.remove("--adopt")


def test_voter_that_lost_its_disk_rejoins_as_a_new_one_from_a_snapshot(cluster: ClusterProcesses) -> None:
    """The log has been compacted, so its entries alone cannot rebuild the queue."""
    lost = a_follower(cluster)
    old = disks(cluster)[lost.node_id]
    job = cluster.leader().submit(**JOB)
    lost.kill()
    shutil.rmtree(lost.data)
    leader = cluster.leader()
    while snapshot_index(leader) < 2 * SETTINGS["cluster"]["snapshot_entries"]:
        leader.submit(**JOB)
    lost.start(wait=False)
    wait_until(lambda: old not in disks(cluster).values())
    cluster.wait_voters(3)
    assert job in cluster.wait_equal()
    assert "fetched snapshot" in lost.log_text


@pytest.fixture
def without_snapshots(tmp_path: Path) -> Iterator[ClusterProcesses]:
    """A cluster that takes no snapshots, because one sent to a lagging voter would repair its queue."""
    settings = {**SETTINGS, "cluster": {**SETTINGS["cluster"], "snapshot_entries": 100_000}}
    with ClusterProcesses(tmp_path, 3, settings=settings) as cluster:
        yield cluster.start(voters=3)


@pytest.mark.campaign("crashes")
def test_voter_with_a_diverged_queue_is_detected(without_snapshots: ClusterProcesses) -> None:
    """A value in the voter's tables is changed while its journal stays intact. Queues are compared every 1,024
    entries."""
    cluster = without_snapshots
    cluster["n1"].submit(**JOB)
    cluster.wait_equal()
    odd = a_follower(cluster)
    sound = next(node for node in cluster.all if node is not odd)
    odd.kill()
    with contextlib.closing(sqlite3.connect(odd.data / "state.db")) as db, db:
        assert db.execute("UPDATE counts SET n = n + 1 WHERE state = 'pending'").rowcount > 0
    odd.start()

    def alerted() -> str:
        alerts = cluster.leader().request("GET", "/work_queue_status?consistency=stale")[1]["alerts"]
        return "".join(alert["message"] for alert in alerts if alert["alert"] == "diverged")

    for _ in range(8 * 1_024 // 64):  # the voter must see a full window after its start
        for _ in range(64):
            sound.submit(**JOB)
        if cluster.leader() is odd:  # a busy machine causes elections
            odd.request("POST", "/admin/leadership/transfer", {"to": sound.node_id})
        elif diverged(cluster) == [odd.node_id] and f"{odd.node_id} went wrong" in alerted():
            break
    else:
        pytest.fail(f"not noticed: {diverged(cluster)} {alerted()}")
    odd.kill()  # as the runbook advises
    shutil.rmtree(odd.data)
    odd.start(wait=False)
    wait_until(lambda: not diverged(cluster))
    wait_until(lambda: not alerted())
    cluster.wait_voters(3)
    cluster.wait_equal()


def snapshot_index(node: NodeProcess) -> int:
    """The index of the node's newest snapshot. The log is kept from shortly before the previous snapshot."""
    return int(node.status(timeout=HUNG)["journal"]["snapshot_index"])


def voters(cluster: ClusterProcesses) -> list[dict[str, Any]]:
    """The leader's list of voters. Retries while there is no leader."""

    def told() -> list[dict[str, Any]] | None:
        status, answer = cluster.leader().request("GET", "/admin/voters")
        return answer["voters"] if status == 200 else None

    return list(wait_until(told))


def disks(cluster: ClusterProcesses) -> dict[str, str]:
    return {row["node"]: row["disk"] for row in voters(cluster)}


def diverged(cluster: ClusterProcesses) -> list[str]:
    return [row["node"] for row in voters(cluster) if row.get("diverged")]
