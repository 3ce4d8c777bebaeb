"""`fleet down` and `fleet remove`: handling of running jobs, files and voters."""

from __future__ import annotations

from tests.unit.p2p.deploy.fake_fleet import FakeFleet


def test_down_fails_while_jobs_run_unless_keep_jobs_is_given(fleet: FakeFleet) -> None:
    fleet.work("h2", "a job")
    pids = fleet.pids()
    output = fleet("down", code=1)
    assert (
        "1 job is running (1 on h2); nothing was stopped" in output and "--drain" in output and "--keep-jobs" in output
    )
    assert fleet.pids() == pids
    output = fleet("down", "--keep-jobs")
    assert "stopped: h1, h2, h3" in output and "1 job is still running without a node" in output
    assert not any(fleet.pids().values()) and fleet.machines["h2"].jobs
    assert fleet.rows(fleet.json("up"))["h2"]["jobs"] == 1


def test_down_with_kill_jobs_kills_the_jobs(fleet: FakeFleet) -> None:
    fleet.work("h2", "a job")
    assert fleet.json("down", "--kill-jobs")["jobs_ended"] == 1
    assert not any(fleet.pids().values()) and not fleet.machines["h2"].jobs


def test_down_with_drain_waits_for_jobs_and_up_undrains(fleet: FakeFleet) -> None:
    fleet.work("h2", "a job")

    def end_it(name: str, op: str) -> None:
        assert fleet.pids()["h2"] or not fleet.machines["h2"].jobs, "the node was stopped while its job was running"
        if all(machine.draining for machine in fleet.machines.values()) and op == "look":
            fleet.machines["h2"].jobs = []

    fleet.during = end_it
    assert "stopped: h1, h2, h3" in fleet("down", "--drain")
    result = fleet.json("up")
    assert all("undrained" in did for did in result["hosts"].values())
    assert not any(machine.draining for machine in fleet.machines.values())


def test_removed_host_votes_again_when_it_returns(fleet: FakeFleet) -> None:
    assert "voters: h1, h2" in fleet("remove", "h3")
    assert fleet.pids()["h3"] is None
    assert all(row["ready"] for row in fleet.json("up", "--readmit", "h3")["nodes"]) and fleet.voters == {
        "h1",
        "h2",
        "h3",
    }


def test_remove_rejects_a_node_that_is_not_safe_to_stop_unless_forced(fleet: FakeFleet) -> None:
    fleet.machines["h3"].obstacle = "no node takes the files"
    refusal = fleet("remove", "h3", code=1)
    assert "h3 is not safe to stop: no node takes the files" in refusal and "--force" in refusal
    assert fleet.pids()["h3"] and "h3" in fleet.voters
    fleet("up")
    assert not fleet.machines["h3"].draining
    assert "stopped by --force: h3 is not safe to stop" in fleet("remove", "h3", "--force")
    assert fleet.pids()["h3"] is None
    fleet("up", "--readmit", "h3")
    assert not fleet.machines["h3"].draining


def test_remove_waits_for_jobs_or_moves_them_as_asked(fleet: FakeFleet) -> None:
    fleet.work("h3", "a job")
    assert "1 job is running" in fleet("remove", "h3", code=1) and not fleet.machines["h3"].draining
    assert "h3 is not safe to stop: a job" in fleet("remove", "h3", "--drain", "--drain-seconds", "1", code=1)
    assert fleet.json("remove", "h3", "--kill-jobs")["unsafe"] == []


def test_remove_names_the_files_that_only_a_dead_host_had(fleet: FakeFleet) -> None:
    fleet.stop(fleet.machines["h3"])
    fleet.missing = [{"kind": "outputs", "id": job, "nodes": [node]} for job, node in (("j3", "h3"), ("j9", "h9"))]
    assert "h3: the node is stopped and has the only copy" in fleet("remove", "h3", code=1)
    fleet.machines["h3"].off = True
    output = fleet("remove", "h3")
    assert "lost: outputs j3" in output and "j9" not in output


def test_remove_of_a_lost_host_reports_its_inventory_line(fleet: FakeFleet) -> None:
    gone = fleet.machines["h3"]
    gone.off = True
    assert "its node is alive, and cannot be reached by ssh; nothing was changed" in fleet("remove", "h3", code=1)
    fleet.stop(gone)
    assert "or leave it out: --skip h3" in fleet("restart", code=3)
    line = fleet.file.read_text().splitlines().index("  h3:") + 1
    output = fleet("remove", "h3")
    assert f"hosts.yaml: h3 (line {line})" in output and "voters: h1, h2" in output


def test_remove_of_a_dead_host_reports_its_steps_and_marks_the_node_as_removed(fleet: FakeFleet) -> None:
    fleet.stop(fleet.machines["h3"])
    fleet.machines["h3"].off = True
    assert "p2pctl fleet remove h3" in fleet("up", code=3)
    output = fleet("remove", "h3")
    for line in ("checking whether h3 had the only copy", "removing h3 from the voters", "no files were lost"):
        assert line in output
    assert fleet.machines["h3"].draining == "leaves the cluster: fleet remove; removed"
