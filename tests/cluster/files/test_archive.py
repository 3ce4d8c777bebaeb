"""The continuous archive in a folder, on a real node. tests/lab/test_s3.py uses an S3 server."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from p2p.filestore.backup.archive import ManifestKey, chunk_key
from p2p.filestore.backup.prune import HOUR, expired
from p2p.transfer.content import CHUNK_BYTES, digest_of
from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

SIZE = CHUNK_BYTES + 1_000_000


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node whose store has room for one file of `SIZE`, but not for two."""
    folder = tmp_path_factory.mktemp("archive")
    (folder / "archive").mkdir()
    settings = {
        "archive": {"url": str(folder / "archive"), "interval_seconds": 0.2, "keep_hours": 0},
        "files": {"disk_share": 1.8 * SIZE / shutil.disk_usage(folder).total},
        "alerts": {"calm_seconds": 0},
    }
    with NodeProcess(folder / "node", ["--no-populate"], settings) as node:
        yield node


def archive_of(node: NodeProcess) -> Path:
    return Path(node.settings["archive"]["url"])


def put(node: NodeProcess, name: str, content: bytes) -> None:
    (node.folder / name).write_bytes(content)
    done = p2pctl("files", "put", node.folder / name, name, via=node)
    assert done.code == DONE, done.err


def wait_archived(node: NodeProcess) -> None:
    wait_until(lambda: node.request("GET", "/admin/archive")[1]["behind_seconds"] == 0)


def alerts(node: NodeProcess) -> dict[str, Any]:
    return {alert["alert"]: alert["message"] for alert in node.request("GET", "/alerts")[1]["alerts"]}


def test_evicted_file_is_repaired_first_and_then_read_from_the_archive(node: NodeProcess, tmp_path: Path) -> None:
    first = b"0123456789" * (SIZE // 10)
    (tmp_path / "first").mkdir()
    (tmp_path / "first/data").write_bytes(first)
    assert p2pctl("files", "put", tmp_path / "first", "first", via=node).code == DONE
    wait_archived(node)
    (archive_of(node) / chunk_key(digest_of(first[:CHUNK_BYTES]))).write_bytes(b"corrupt")
    (tree,) = (node.data / "files/trees").glob(f"*.{len(first)}.1")
    root = tree.name.partition(".")[0]
    _restart_with_idle_trees(node)

    put(node, "second", os.urandom(SIZE))
    assert not tree.exists()
    assert p2pctl("files", "get", "first", tmp_path / "got", via=node).code == DONE
    assert (tmp_path / "got/data").read_bytes() == first
    begin, end = CHUNK_BYTES - 6, CHUNK_BYTES + 5
    part = node.request("GET", f"/trees/{root}/files/data", headers={"Range": f"bytes={begin}-{end - 1}"})
    assert part == (206, int(first[begin:end]))

    wait_archived(node)
    _restart_with_idle_trees(node)
    job = node.submit(command=["cmp", "in/data", str(tmp_path / "first/data")], inputs={"in": "first"})
    node.wait_for(job, "completed")
    assert not [name for name in alerts(node) if name.startswith("files_")]


def _restart_with_idle_trees(node: NodeProcess) -> None:
    node.kill()
    for path in (node.data / "files/trees").iterdir():
        os.utime(path, (time.time() - 600,) * 2)
    node.start()
    wait_archived(node)


def test_objects_that_no_manifest_names_are_deleted(node: NodeProcess) -> None:
    put(node, "draft", b"draft")
    chunk = archive_of(node) / chunk_key(digest_of(b"draft"))
    wait_archived(node)
    assert chunk.exists()
    assert node.request("DELETE", "/files/draft")[0] == 200
    for action in ("cordon", "uncordon") * 2:  # each change of the queue makes a manifest
        assert node.request("POST", f"/nodes/n1/{action}")[0] == 200
        wait_archived(node)
    wait_until(lambda: not chunk.exists())


def test_cluster_stops_writing_to_an_archive_that_was_taken_over(node: NodeProcess, tmp_path: Path) -> None:
    archive = archive_of(node)
    put(node, "early", b"early")
    wait_archived(node)
    assert "(archive)" in str(node.request("GET", "/files/early")[1])
    assert f"archive {archive}: up to date" in p2pctl("status", via=node).out
    assert f"{archive}: up to date" in p2pctl("cluster", "doctor", "--json", via=node).out
    p2pctl("cluster", "backup", archive, via=node).refused(USAGE, "is the cluster's archive")
    assert p2pctl("cluster", "restore", archive, "--data-dir", tmp_path / "new", "--take-over").code == DONE
    put(node, "late", b"late")
    assert "belongs to cluster" in wait_until(lambda: alerts(node).get("archive_failing"))
    assert not (archive / chunk_key(digest_of(b"late"))).exists()
    assert "(archive)" not in str(node.request("GET", "/files/early")[1])
    assert "behind; it cannot be written" in p2pctl("status", via=node).out
    assert p2pctl("cluster", "backup", archive, via=node).code == REFUSED

    assert p2pctl("cluster", "backup", archive, "--take-over", via=node).code == DONE
    wait_archived(node)
    wait_until(lambda: "archive_failing" not in alerts(node))


def test_backup_never_prunes_the_archive_beside_the_leader(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(archive_of(node))
    wait_archived(node)
    p2pctl("cluster", "backup", tmp_path / "link", "--keep", 1, via=node).refused(USAGE, "is the cluster's archive")
    p2pctl("cluster", "backup", archive_of(node), "--verify", "--keep", 1, via=node).refused(
        USAGE, "archive.keep_hours"
    )


@pytest.mark.campaign("variants")
def test_follower_reports_a_leader_that_does_not_write_its_archive(node: NodeProcess, tmp_path: Path) -> None:
    flags = ["--no-populate", "--no-worker", "--no-voter", "--peers", node.address]
    with NodeProcess(tmp_path / "n2", flags, {"archive": {"url": str(tmp_path / "other")}}, node_id="n2") as follower:
        message = wait_until(lambda: alerts(follower).get("archive_differs"))
    assert f"nothing is written to {tmp_path / 'other'}" in message
    assert f"the leader n1 archives to {archive_of(node)}" in message


def test_leader_does_not_create_a_missing_archive_folder(node: NodeProcess) -> None:
    wait_archived(node)
    unmounted = archive_of(node).rename(node.folder / "unmounted")
    try:
        put(node, "during-outage", b"1")
        error = wait_until(lambda: node.request("GET", "/admin/archive")[1]["error"] or archive_of(node).exists())
        assert "does not exist" in str(error) and not archive_of(node).exists()
    finally:
        shutil.rmtree(archive_of(node), ignore_errors=True)
        unmounted.rename(archive_of(node))
    wait_archived(node)


def test_archive_keeps_the_newest_manifests_and_one_per_hour() -> None:
    now = 100 * HOUR
    manifests = [ManifestKey(1_000 - n, now - 1 - n * 600, str(n)) for n in range(30)]
    old = expired(manifests, now, keep_hours=3)
    assert [manifest.key for manifest in manifests if manifest not in old] == ["0", "1", "2", "6", "12"]
    assert expired(manifests[:3], now + 1_000 * HOUR, keep_hours=3) == []
