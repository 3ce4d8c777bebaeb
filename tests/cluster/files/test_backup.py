"""``p2pctl cluster backup`` and ``restore`` with a folder, on real nodes. tests/lab/test_s3.py uses an S3 server."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from config.settings import ArchiveSettings
from p2p.filestore.backup.archive import chunk_key
from p2p.transfer.content import digest_of
from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, NodeProcess
from tests.support.servers.sshd import FleetOfHosts
from tests.support.sources.documents import Page, run

WRITES = "echo model > $P2P_OUTPUT_DIR/model; echo notes > $P2P_OUTPUT_DIR/notes"


class Original(NamedTuple):
    node: NodeProcess
    backup: Path
    finished: str
    running: str


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original]:
    """A node with a finished job, a running job, a named file and a schedule, and a backup of it."""
    folder = tmp_path_factory.mktemp("backup")
    with NodeProcess(folder / "old", ["--no-populate"], {"queue": {"lease_seconds": 10}}) as node:
        finished = node.submit(command=["sh", "-c", WRITES])
        node.wait_for(finished, "completed")
        running = node.submit(command=["sh", "-c", "[ $P2P_ATTEMPT != 1 ] || sleep 600"], retry_backoff_seconds=0)
        node.wait_for(running, "running")
        (folder / "data.csv").write_text("1,2\n")
        assert p2pctl("files", "put", folder / "data.csv", "data", via=node).code == DONE
        schedule = {"name": "yearly", "cron": "0 0 1 1 *", "job": {"command": ["true"]}}
        assert node.request("POST", "/schedules", schedule)[0] < 300
        assert node.request("POST", "/nodes/n1/cordon")[0] == 200
        assert p2pctl("cluster", "backup", folder / "backup", via=node).code == DONE
        yield Original(node, folder / "backup", finished, running)


@pytest.fixture
def backup(original: Original, tmp_path: Path) -> Path:
    return shutil.copytree(original.backup, tmp_path / "backup")


def chunk_of(backup: Path, content: bytes) -> Path:
    return backup / chunk_key(digest_of(content))


def test_restored_node_is_a_new_cluster_that_others_can_join(original: Original, backup: Path, tmp_path: Path) -> None:
    first = NodeProcess(tmp_path / "n1", ["--no-populate"], {**QUICK, "queue": {"lease_seconds": 3}})
    restored = p2pctl("cluster", "restore", backup, "--data-dir", first.data, "--json").json
    second = NodeProcess(tmp_path / "n2", ["--no-populate", "--no-worker", "--peers", first.address], node_id="n2")
    with first, second:
        assert first.status()["cluster_id"] == restored["cluster"] != original.node.status()["cluster_id"]
        assert p2pctl("fetch", original.finished, tmp_path / "out", via=second).code == DONE
        assert p2pctl("files", "get", "data", tmp_path / "got", via=second).code == DONE
        assert [(tmp_path / name).read_text() for name in ("out/model", "got")] == ["model\n", "1,2\n"]
        assert second.request("GET", "/schedules/yearly")[0] == 200
        assert p2pctl("cluster", "voters", "add", "n2", via=first).code == DONE
        assert second.job_stale(original.finished)["state"] == "completed"
        assert first.wait_for(original.running, "completed")["attempt"] == 2

        p2pctl("cluster", "backup", backup, via=second).refused(REFUSED, "belongs to cluster", "--take-over")
        assert p2pctl("cluster", "backup", backup, "--take-over", "--json", via=second).json["number"] == 2
        p2pctl("cluster", "backup", backup, via=original.node).refused(
            REFUSED, f"belongs to cluster {restored['cluster']}"
        )


def test_backup_is_private_and_incremental(original: Original, backup: Path) -> None:
    before = chunk_of(backup, b"model\n").stat()
    assert p2pctl("cluster", "backup", backup, via=original.node).code == DONE
    assert chunk_of(backup, b"model\n").stat().st_ino == before.st_ino
    assert not [path for path in (backup, *backup.rglob("*")) if path.stat().st_mode & 0o077]


def test_corrupt_object_is_named_by_restore_and_repaired_by_verify(
    original: Original, backup: Path, tmp_path: Path
) -> None:
    chunk = chunk_of(backup, b"model\n")
    chunk.write_bytes(b"MODEL\n")
    done = p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "new")
    assert done.code == REFUSED
    for words in (f"outputs of job {original.finished}", f"{chunk.name} is corrupt", "needed for model"):
        assert words in done.out
    assert [path.read_text() for path in (tmp_path / "new/salvaged").glob("*/*")] == ["notes\n"]
    assert (tmp_path / "new/raft.db").exists()

    assert len(p2pctl("cluster", "backup", backup, "--verify", "--json", via=original.node).json["repaired"]) == 1
    assert p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "again").code == DONE


def test_restore_falls_back_when_the_newest_manifest_is_corrupt(backup: Path, tmp_path: Path) -> None:
    (manifest,) = (backup / "manifests").iterdir()
    (backup / "manifests/0000000002-1.json").write_text(json.dumps(json.loads(manifest.read_text()) | {"applied": 1}))
    done = p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "new")
    assert done.code == REFUSED
    assert "backup 2 is unusable" in done.out
    assert "restored backup 1" in done.out


def test_failed_backup_leaves_the_previous_one_usable(original: Original, backup: Path, tmp_path: Path) -> None:
    (tmp_path / "new").write_text("new\n")
    assert p2pctl("files", "put", tmp_path / "new", "new", via=original.node).code == DONE
    chunk_of(backup, b"new\n").mkdir(parents=True)  # the upload of this chunk fails
    p2pctl("cluster", "backup", backup, via=original.node).refused(REFUSED, "earlier backups are unchanged")
    assert p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "data/n7", "--json").json["number"] == 1


def test_keep_deletes_what_only_older_backups_name(original: Original, backup: Path, tmp_path: Path) -> None:
    (tmp_path / "draft").write_text("draft\n")
    assert p2pctl("files", "put", tmp_path / "draft", "draft", via=original.node).code == DONE
    assert p2pctl("cluster", "backup", backup, via=original.node).code == DONE
    assert original.node.request("DELETE", "/files/draft")[0] == 200
    for keep, is_kept in ((2, True), (1, False)):
        assert p2pctl("cluster", "backup", backup, "--keep", keep, via=original.node).code == DONE
        assert chunk_of(backup, b"draft\n").exists() == is_kept
    assert p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "new").code == DONE


def test_files_that_no_node_has_are_named(original: Original, backup: Path, tmp_path: Path) -> None:
    (tmp_path / "lost").write_text("lost\n")
    assert p2pctl("files", "put", tmp_path / "lost", "lost", via=original.node).code == DONE
    (tree,) = (original.node.data / "files/trees").glob("*.5.1")
    tree.unlink()
    done = p2pctl("cluster", "backup", backup, "--keep", 1, via=original.node)
    assert original.node.request("DELETE", "/files/lost")[0] == 200
    assert done.code == REFUSED
    assert "NOT SAVED: lost@1" in done.out
    assert len(list((backup / "manifests").iterdir())) == 2
    assert "NOT RESTORED: lost@1" in p2pctl("cluster", "restore", backup, "--data-dir", tmp_path / "new").out


def test_commands_in_the_backup_guide_work(original: Original, tmp_path: Path) -> None:
    with Page("docs/operating/backup.md") as page:
        (settings,) = page.take("yaml")
        ArchiveSettings(**yaml.safe_load(settings)["archive"])
        backup, restore, _ = page.take("bash")  # the next test runs the third block
    printed = run(backup + restore, tmp_path, P2P_URL=original.node.url)
    assert "p2pctl node start --node-id new-1 --data-dir data/new-1" in printed


@pytest.mark.campaign("crashes")
def test_restore_onto_a_fleet_host_as_in_the_guide(original: Original, tmp_path: Path) -> None:
    shutil.copytree(original.backup, tmp_path / "backups/cluster")
    (tmp_path / "config").mkdir()
    with FleetOfHosts(tmp_path / "config", 1) as fleet:
        fleet.write()
        host = fleet.servers["h1"]
        options = f"-F /dev/null -o UserKnownHostsFile={fleet.known_hosts} -i {fleet.user_key}"
        options += f" -o HostName=127.0.0.1 -o Port={host.port}"
        block = Page("docs/operating/backup.md").take("bash")[2].replace("ssh ", f"ssh {options} ")
        block = block.replace("scp ", f"scp -O {options} ")  # the test's sshd has no sftp subsystem
        run(block.replace("box-7", "h1").replace("p2p-fleet", str(host.folder)), tmp_path)
        assert fleet.ask("GET", f"/jobs/{original.finished}")[1]["state"] == "completed"
        run(f"p2pctl fetch {original.finished} out", tmp_path)  # `fleet up` has logged in
    assert (tmp_path / "out/model").read_text() == "model\n"


def test_wrong_locations_are_rejected(original: Original, backup: Path, tmp_path: Path) -> None:
    p2pctl("cluster", "restore", backup, "--data-dir", tmp_path).refused(USAGE, "is not an empty folder")
    p2pctl("cluster", "restore", tmp_path / "typo", "--data-dir", tmp_path / "new").refused(
        REFUSED, "there is no backup"
    )
    p2pctl("cluster", "backup", tmp_path, via=original.node).refused(REFUSED, "is not empty and is not a backup")
    p2pctl("cluster", "backup", "nonsense://bucket", via=original.node).refused(REFUSED, "nonsense")
    assert not (tmp_path / "new").exists()
