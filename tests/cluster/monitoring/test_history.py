"""``GET /history`` on real nodes: it survives a change of leader and a backup, and has the alerts of every node."""

from __future__ import annotations

import pytest

from coordination.errors import InvalidInput
from p2p.api.routes.fleet_history import parse_since
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until

TRAIN = """echo '{"loss": 0.5, "nan": NaN}' > $P2P_JOB_DIR/result.json; echo $P2P_JOB_ID > $P2P_OUTPUT_DIR/model"""
SETTINGS = {**QUICK, "queue": {"lease_seconds": 3}, "health": {"interval_seconds": 0.5}}


def history(node):
    status, body = node.request("GET", "/history?since=7d")
    return body if status == 200 else {"recorded_since": None, "incidents": []}


def incidents(node, type, subject):
    return [row for row in history(node)["incidents"] if (row["type"], row["subject"]) == (type, subject)]


@pytest.mark.campaign("variants")
def test_history_survives_a_killed_leader_and_a_restore(tmp_path):
    with ClusterProcesses(tmp_path, flags=["--no-populate", "--no-worker"], settings=SETTINGS) as cluster:
        full = {**SETTINGS, "queue": {"min_free_disk_mb": 1_000_000_000}}
        cluster.start(voters=3)
        cluster.flags = ["--no-populate", "--peers", cluster.peers()]
        cluster.make("full", "--no-worker", "--no-voter", settings=full)
        worker = cluster.make("w", "--no-voter")
        cluster.start("w", "full")
        first = cluster.leader()
        wait_until(lambda: history(worker)["recorded_since"])
        assert (
            first.request("POST", "/alerts", {"name": "backup", "message": "s3://me:secret@bucket is down"})[0] == 200
        )
        worker.wait_for(worker.submit(command=["sh", "-c", TRAIN], publish="model"), "completed")
        wait_until(lambda: incidents(worker, "alert", "backup") and incidents(worker, "alert", "disk_low"))

        first.kill()
        second = cluster.leader(other_than=first)
        worker.wait_for(worker.submit(command=["sh", "-c", TRAIN], publish="model"), "completed")
        wait_until(lambda: incidents(worker, "node_lost", first.node_id))
        assert second.request("POST", "/alerts/clear", {"name": "backup"})[0] == 200
        wait_until(lambda: incidents(worker, "alert", "backup")[0]["ended_at"])

        (alert,), (disk,) = incidents(worker, "alert", "backup"), incidents(worker, "alert", "disk_low")
        assert "secret" not in alert["cause"] and (disk["node"], disk["ended_at"]) == ("full", None)
        before = history(worker)
        (total,) = (work["total"] for work in before["work"])
        assert (total["completed"], [*total["numbers"]], total["numbers"]["loss"]["sum"]) == (2, ["loss"], 1)
        assert [(row["name"], row["version"]) for row in before["publications"]] == [("model", 1), ("model", 2)]
        assert p2pctl("cluster", "backup", tmp_path / "backup", via=second).code == DONE

    restored = NodeProcess(tmp_path / "restored", ["--no-populate", "--no-worker"], SETTINGS)
    assert p2pctl("cluster", "restore", tmp_path / "backup", "--data-dir", restored.data).code == DONE
    with restored:
        wait_until(lambda: incidents(restored, "node_lost", first.node_id)[0]["ended_at"])
        after = history(restored)
        assert all(after[part] == before[part] for part in ("recorded_since", "work", "names", "publications"))
        assert alert in after["incidents"]
        assert restored.request("GET", "/history?since=yesterday")[0] == 422


def test_since_is_a_duration_or_a_past_time():
    now = 1_800_000_000  # 2027-01-15T08:00Z
    ago = {"7d": 604_800, "90": 90, "0": now, "99999d": now, "1799999000.5": 999.5, "2027-01-15": 28_800}
    ago |= {"2027-01-15T07:00Z": 3_600, "2027-01-15T07:00 01:00": 7_200}
    assert {text: now - parse_since(text, now) for text in ago} == ago
    for text in ("-1", "1e999", "nan", "2027-13-01", "2027-01-15T07:00", "2027-01-16", "1800000001"):
        with pytest.raises(InvalidInput):
            parse_since(text, now)
