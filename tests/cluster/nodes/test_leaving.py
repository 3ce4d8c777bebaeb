"""Nodes that leave permanently hand over their votes, jobs and files first."""

from __future__ import annotations

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.support.servers.package_index import make_wheel

SMALL = {"cpus": 0.1}
# Saves on SIGTERM but keeps running, so it stops only when its grace period expires.
SLOW_TO_STOP = """
if [ -e "$P2P_CHECKPOINT_DIR/state" ]; then cp "$P2P_CHECKPOINT_DIR/state" "$P2P_OUTPUT_DIR/out"; exit; fi
trap 'echo saved > "$P2P_CHECKPOINT_DIR/state"' TERM
touch "$1"
while true; do sleep 0.1; done
"""


def produce(via: NodeProcess, on: str, text: str) -> str:
    """Runs a job on a node, with `text` as its output."""
    command = ["/bin/sh", "-c", f'echo {text} > "$P2P_OUTPUT_DIR/out"']
    job = via.submit(command=command, requires={**SMALL, "node": on})
    via.wait_for(job, "completed")
    return job


def output_of(via: NodeProcess, job: str, folder: Path) -> str:
    fetched = p2pctl("fetch", job, folder / job, via=via)
    assert fetched.code == 0, fetched.err
    return (folder / job / "out").read_text().strip()


def test_spot_workers_that_leave_one_after_the_other_lose_nothing(tmp_path: Path) -> None:
    """With one copy of each file, only the hand-over can save it. The notice is shorter than the grace period."""
    settings = {**QUICK, "files": {"copies": 1}, "work": {"drain_on_sigterm": True, "notice_seconds": 12}}
    node_flags = {"n2": ["--no-voter"], "n3": ["--no-voter"]}
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
        home, first, second = cluster.start().all
        jobs = {name: produce(home, name, name) for name in ("n2", "n3")}
        for name in ("n1", "n3"):
            assert home.request("POST", f"/nodes/{name}/cordon")[0] == 200
        started = tmp_path / "started"
        jobs["saved"] = home.submit(command=["/bin/sh", "-c", SLOW_TO_STOP, "sh", str(started)], requires=SMALL)
        wait_until(started.exists)
        for spot in (first, second):
            assert spot.kill(signal.SIGTERM) == 0
            assert "leaving: safe to stop" in spot.log_text
            spot.destroy()
        assert home.request("POST", "/nodes/n1/uncordon")[0] == 200
        record = home.wait_for(jobs["saved"], "completed")
        assert (record["attempt"], record["failed_attempts"]) == (2, 0)
        assert [output_of(home, job, tmp_path) for job in jobs.values()] == list(jobs)


def test_spot_node_keeps_its_job_through_a_restart_and_has_it_save_on_sigterm(tmp_path: Path) -> None:
    node_flags = {"n2": ["--no-voter", "--spot"]}
    settings = {**QUICK, "queue": {"lease_seconds": 600}, "work": {"notice_seconds": 600}}
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
        home, spot = cluster.start().all
        assert home.request("POST", "/nodes/n1/cordon")[0] == 200
        started = tmp_path / "started"
        script = SLOW_TO_STOP.replace("' TERM", "; exit 143' TERM")
        job = home.submit(command=["/bin/sh", "-c", script, "sh", str(started)], requires=SMALL)
        wait_until(started.exists)
        assert spot.kill(signal.SIGINT) == 0
        spot.start()
        assert (home.job(job)["attempt"], "goes away" in spot.log_text) == (1, False)
        assert spot.kill(signal.SIGTERM) == 0
        spot.destroy()
        assert home.request("POST", "/nodes/n1/uncordon")[0] == 200
        assert home.wait_for(job, "completed")["failed_attempts"] == 0
        assert output_of(home, job, tmp_path) == "saved"


def test_attempt_of_a_dead_node_is_killed_before_the_next_one_starts_in_its_folder(tmp_path: Path) -> None:
    script = 'if [ -e started ]; then exec flock -n lock true; fi; exec flock lock sh -c "touch started; sleep 1000"'
    (shared := tmp_path / "shared").mkdir()
    settings = {**QUICK, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.3}, "reaper": {"interval_seconds": 0.5}}
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=settings, each={"n2": ["--no-voter"]}) as two:
        home, lost = two.start().all
        assert home.request("POST", "/nodes/n1/cordon")[0] == 200
        job = home.submit(command=["sh", "-c", script], cwd=str(shared), requires=SMALL, max_attempts=2)
        wait_until((shared / "started").exists)
        lost.kill()
        assert home.request("POST", "/nodes/n1/uncordon")[0] == 200
        assert home.wait_for(job, "completed", "failed")["state"] == "completed"
        assert sorted(path.name for path in shared.iterdir()) == ["lock", "started"]


@pytest.mark.campaign("variants")
def test_environment_that_only_a_leaving_node_has_is_not_built_again(tmp_path: Path) -> None:
    settings = {**QUICK, "work": {"drain_on_sigterm": True, "notice_seconds": 600}}
    project, wheels = tmp_path / "project", tmp_path / "wheels"
    for folder in (project, wheels):
        folder.mkdir()
    make_wheel(wheels, "tiny")
    (project / "requirements.txt").write_text(f"--no-index\n--find-links {wheels}\ntiny\n")
    submit = ["submit", "--wait", "--cpus", "0.1", "--working-dir", project, "--environment", "requirements.txt"]
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=settings, each={"n2": ["--no-voter"]}) as two:
        home, spot = two.start().all
        assert p2pctl(*submit, "--node", "n2", "--", "python", "-c", "import tiny", via=home).code == 0
        assert spot.kill(signal.SIGTERM) == 0
        next(wheels.iterdir()).unlink()
        again = p2pctl(*submit, "--max-attempts", "1", "--", "python", "-c", "import tiny", via=home)
        assert again.code == 0, again.err


def test_a_drain_for_removal_reports_what_remains_and_survives_a_restart(
    start_node: Callable[..., NodeProcess],
) -> None:
    node = start_node("--no-populate")
    produce(node, "n1", "precious")
    assert p2pctl("nodes", "drain", "n1", "--wait", via=node).code == 0
    assert p2pctl("nodes", "undrain", "n1", via=node).code == 0
    assert node.kill(signal.SIGTERM) == 0
    assert "leaving" not in node.log_text, "neither a plain drain nor a plain SIGTERM starts a hand-over"
    node.start()

    def is_reported(command: str) -> bool:
        shown = p2pctl(command, via=node).out
        return all(part in shown for part in ("n1 is not safe to stop: ", "MB) to copy", "no other node is alive"))

    timed_out = p2pctl("nodes", "drain", "n1", "--remove", "--within", "0.1s", via=node)
    assert (
        timed_out.code == 124
        and "n1 is not safe to stop" in timed_out.out
        and "p2pctl nodes undrain n1" in timed_out.out
    )
    wait_until(lambda: is_reported("status"), every=0.3)
    assert node.kill(signal.SIGTERM) == 0
    node.start(wait=False)
    wait_until(lambda: node.status().get("peers", {}).get("n1", {}).get("leaving"))
    wait_until(lambda: is_reported("nodes"), every=0.3)
    assert p2pctl("nodes", "undrain", "n1", via=node).out == "n1 takes work\n"
    wait_until(lambda: node._led("GET", "/nodes")[1]["nodes"]["n1"]["departure"] is None)
    assert node.request("POST", "/nodes/n1/cordon", {"remove": True})[0] == 422


@pytest.mark.campaign("variants")
def test_drain_for_removal_gives_up_if_no_other_node_may_vote(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=QUICK, each={"n2": ["--no-voter"]}) as cluster:
        blocked = p2pctl("nodes", "drain", "n1", "--remove", "--within", "25s", via=cluster.start().all[0])
        assert blocked.code == 1, blocked.out
        assert "n1 is not safe to stop: it votes" in blocked.out and "--no-voter" in blocked.out


@pytest.mark.campaign("variants")
def test_drain_for_removal_declares_a_dead_node_gone(tmp_path: Path) -> None:
    settings = {**QUICK, "files": {"copies": 1}}
    node_flags = {"n2": ["--no-voter"], "n3": ["--no-voter"]}
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
        home, *others = cluster.start().all
        job = produce(home, "n3", "only copy")
        for node in others:
            node.destroy()
        wait_until(lambda: all(home.status()["peers"][name]["state"] == "dead" for name in node_flags))
        assert "the node is down" in p2pctl("cluster", "doctor", via=home).out

        empty, holder = (p2pctl("nodes", "drain", name, "--remove", "--gone", via=home) for name in node_flags)
        assert (empty.code, empty.out) == (0, "n2 is removed from the cluster\nno files were lost\n"), empty.err
        assert holder.code == 1 and f"lost: outputs {job}" in holder.out
        assert "the node is down" not in p2pctl("cluster", "doctor", via=home).out
        for command in ("status", "nodes"):
            lines = p2pctl(command, via=home).out.splitlines()
            assert "removed: n2, n3" in lines and not any(line.startswith(("n2", "n3")) for line in lines)
        p2pctl("nodes", "drain", "n1", "--remove", "--gone", via=home).refused(1, "n1 is alive")
        assert not home.request("GET", "/nodes")[1]["nodes"]["n1"]["draining"]
