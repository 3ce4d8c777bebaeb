"""A removed host loses its credentials, and gets new ones only on request."""

from __future__ import annotations

import contextlib
import json
import shutil
import sqlite3
import subprocess
from pathlib import Path

import pytest

from p2p.deploy import join
from p2p.deploy.onhost import node_client
from p2p.features.containers import exports, private_images
from p2p.filestore.storing import job_storage
from p2p.worker.confinement import site
from p2p.worker.inputs import hub_caches
from tests.unit.p2p.deploy.fake_fleet import FakeFleet

QUEUE = (
    "state.db",
    "state.db-wal",
    "state.db.damaged-1",
    "snapshots/state-1-1.db",
    "raft.db-wal",
    "cluster_token.sealed",
)
RESULTS = ("files/objects/ab", "jobs/j.1/outputs/weights", "runner/runner.db")


def fill(fleet: FakeFleet, name: str, cluster: str = "0123456789abcdef") -> Path:
    data = fleet.machines[name].folder / "data" / name
    data.mkdir(parents=True, exist_ok=True)
    with contextlib.closing(sqlite3.connect(data / "raft.db")) as journal:
        journal.executescript(f"CREATE TABLE meta AS SELECT 'cluster' AS key, '{cluster}' AS value")
    for file in (*QUEUE, *RESULTS):
        (data / file).parent.mkdir(parents=True, exist_ok=True)
        (data / file).touch()
    return data


def files_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


def test_remove_deletes_credentials_and_the_queue_but_no_results(fleet: FakeFleet) -> None:
    data = fill(fleet, "h3")
    output = fleet("remove", "h3")
    assert "locked out: h3" in output and "h3: deleted the token" in output and "warning" not in output
    assert (files_in(data), files_in(fleet.machines["h3"].folder / "config")) == (list(RESULTS), ["peers"])


def test_queue_of_another_cluster_is_not_deleted(fleet: FakeFleet) -> None:
    data = fill(fleet, "h3", cluster="another")
    assert "belongs to another cluster" in fleet("remove", "h3") and (data / "state.db").exists()


def test_unreachable_host_is_reported_and_can_be_erased_when_it_returns(fleet: FakeFleet) -> None:
    host = fleet.machines["h3"]
    fleet.stop(host)
    host.off = True
    output = fleet("remove", "h3")
    assert "warning: h3 still has the cluster token" in output and "p2pctl cluster token rotate" in output
    host.off, host.obstacle = False, "it is locked out"
    fleet.start(host)
    assert "h3: deleted the token" in fleet("remove", "h3") and not (host.folder / "config/token").exists()


def test_forgotten_inventory_line_does_not_readmit_a_host(fleet: FakeFleet) -> None:
    fleet("remove", "h3")
    for words in (["up"], ["up", "--limit", "h3"], ["restart"], ["upgrade"]):
        assert "p2pctl fleet up --readmit h3" in fleet(*words, code=1) and fleet.did == []
    fleet("down")
    assert "h3: was removed from the cluster" in fleet("up", code=1) and fleet.did == []
    assert "first: p2pctl fleet up --skip h3" in fleet("up", "--readmit", "h3", code=1)
    assert "left out by --limit or --skip" in fleet("up", "--readmit", "h3", "--skip", "h3", code=2)


def test_readmitted_host_is_restarted_with_a_new_certificate(fleet: FakeFleet) -> None:
    host = fleet.machines["h3"]
    before = fleet.pids()["h3"], (host.folder / "config/node.pem").read_bytes()
    fleet.record("removed_node", "h3", {"locked": True})
    (host.folder / "config/token").write_text("the token from before a rotation")
    did = fleet.json("up", "--limit", "h3", "--readmit", "h3")["hosts"]["h3"]
    assert did == ["readmitted", "issued a certificate (the node was removed)", "wrote token", "started"]
    assert fleet.pids()["h3"] != before[0] and (host.folder / "config/node.pem").read_bytes() != before[1]
    assert fleet.access["records"]["removed_node"]["h3"] == {"locked": False, "new_certificate": True}


def test_new_machine_may_have_the_name_of_a_removed_one(fleet: FakeFleet) -> None:
    fleet("remove", "h3")
    shutil.rmtree(fleet.machines["h3"].folder)
    assert fleet.json("up")["hosts"]["h3"][0] == "readmitted"


def test_requests_on_hosts_carry_the_name_of_the_operator(fleet: FakeFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    sent, respond = [], node_client.request
    monkeypatch.setattr(
        node_client, "request", lambda host, *a, **k: sent.append(host.headers) or respond(host, *a, **k)
    )
    fleet("remove", "h3")
    assert sent and all(headers == {"P2P-User": "dev"} for headers in sent)


def test_unknown_host_is_not_blamed_on_an_option(fleet: FakeFleet) -> None:
    output = fleet("remove", "h-3", code=2)
    assert "has no host 'h-3'" in output and "--limit" not in output


def with_storage(fleet: FakeFleet, name: str) -> tuple[Path, Path]:
    """The data folder, and the job folders outside it, as a node with a token has them."""
    data = fill(fleet, name)
    storage = job_storage.prepare(data, name, {"HOME": str(fleet.folder)}, credentials=[data.parents[1] / "config"])
    assert storage is not None and storage.is_relative_to(fleet.folder) and not storage.is_relative_to(data)
    (storage / "jobs/j.1/outputs").chmod(0o500)
    return data, storage


def test_erase_deletes_only_the_files_of_the_node(fleet: FakeFleet) -> None:
    data, storage = with_storage(fleet, "h3")
    (logs := data.parents[1] / "logs").mkdir(exist_ok=True)
    for file in (data / "notes", logs / "other.log", logs / "p2p.log.1"):
        file.touch()
    (storage / "jobs/j.1/link").symlink_to(logs)
    assert "p2pctl fleet remove h3 --erase" in fleet("remove", "h3") and storage.exists()
    assert "h3: deleted the stored files" in fleet("remove", "h3", "--erase")
    assert (files_in(data), files_in(logs), storage.exists()) == (["notes"], ["other.log"], False)


def test_erase_deletes_homes_and_caches_that_are_in_the_data_folder(fleet: FakeFleet) -> None:
    """A node that finds no other place for its job folders keeps these there too."""
    data = fill(fleet, "h3")
    for name in (site.HOMES, hub_caches.FOLDER, exports.FOLDER, exports.DRAFTS, private_images.FOLDER, "home-1001"):
        (data / name).mkdir()
        (data / name / "file").touch()
    assert "h3: deleted the stored files" in fleet("remove", "h3", "--erase")
    assert files_in(data) == []


def test_erase_keeps_files_after_an_incomplete_hand_over(fleet: FakeFleet) -> None:
    data, storage = with_storage(fleet, "h3")
    fleet.machines["h3"].obstacle = "no other node has space"
    fleet("remove", "h3", "--erase", code=1)
    output = fleet("remove", "h3", "--erase", "--force", code=1)
    assert "may lack a copy" in output and all((data / file).exists() for file in RESULTS)
    subprocess.run(["sh", "-c", next(line for line in output.splitlines() if "rm -rf" in line)], check=True)
    assert files_in(data) == [] and not storage.exists()


def test_erase_does_not_follow_a_link_to_the_folders_of_another_node(fleet: FakeFleet) -> None:
    _, storage = with_storage(fleet, "h2")
    data = fill(fleet, "h3")
    (data / "setup").symlink_to(storage / "jobs")
    assert f"links to {storage}/jobs" in fleet("remove", "h3", "--erase", code=1)
    assert files_in(data) == [] and (storage / "jobs/j.1/outputs/weights").exists()


def test_leave_reports_the_command_that_deletes_the_files(fleet: FakeFleet) -> None:
    data, storage = with_storage(fleet, "h3")
    folder = fleet.machines["h3"].folder
    host = {"dir": str(folder), "node_id": "h3", "data_dir": str(data), "address": "", "port": 0}
    record = {"host": host | {"service": "nohup", "unit": ""}, "cluster": "0123456789abcdef"}
    (folder / join.RECORD).write_text(json.dumps(record))
    assert str(storage) in join.leave(folder, force=True)["command"] and storage.exists()
