"""A runner outlives its node, so it may be of another release. Its jobs finish, whatever that release is."""

from __future__ import annotations

import signal
from contextlib import contextmanager

import psutil
import pytest

from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.builds import PREVIOUS_RELEASE, TOO_OLD_RELEASE, node_prefix

SMALL = {"cpus": 0.01}
TOO_OLD = "the runner of n1 is older than 0.6.0"


def processes_with(variable):
    return {p.pid: (p.info["environ"] or {}).get(variable) for p in psutil.process_iter(["environ"])}


def runners(node):
    return {pid for pid, folder in processes_with("P2P_RUNNER_DIR").items() if folder == str(node.data / "runner")}


def start_waiting_job(node, name):
    """It saves a checkpoint at ``NAME.save``, and completes with its name at ``NAME.end``."""
    script = f"""
    until [ -e {node.folder}/{name}.save ]; do sleep 0.05; done
    mkdir -p "$P2P_JOB_DIR/checkpoints" && echo {name} > "$P2P_JOB_DIR/checkpoints/state"
    until [ -e {node.folder}/{name}.end ]; do sleep 0.05; done
    echo '"{name}"' > "$P2P_JOB_DIR/result.json"
    """
    job = node.submit(command=["sh", "-c", script], requires=SMALL)
    node.wait_for(job, "running")
    return job


def let_finish(node, name):
    for step in ("save", "end"):
        (node.folder / f"{name}.{step}").touch()


def result_of(node, job):
    record = node.wait_for(job, "completed", "failed")
    return record["result"], record["attempt"]


def restart(node, prefix=()):
    node.prefix = list(prefix)
    node.start()


@contextmanager
def node_of(release, folder):
    with NodeProcess(folder / "node", ["--no-populate"], prefix=node_prefix(release, folder / "build")) as node:
        yield node


def test_jobs_of_too_old_a_runner_finish_and_new_ones_wait_for_its_replacement(tmp_path):
    with node_of(TOO_OLD_RELEASE, tmp_path) as node:
        early, cancelled, late = (start_waiting_job(node, name) for name in ("early", "cancelled", "late"))
        (old,) = runners(node)
        node.kill(signal.SIGTERM)
        let_finish(node, "early")
        restart(node)
        new = node.submit(command=["true"], requires=SMALL)
        assert result_of(node, early) == ("early", 1)
        assert node.request("POST", f"/jobs/{cancelled}/cancel")[0] == 200
        wait_until(lambda: cancelled not in processes_with("P2P_JOB_ID").values())

        (node.folder / "late.save").touch()
        wait_until(lambda: node.job(late)["snapshot"])
        assert (node.job(new)["state"], runners(node)) == ("pending", {old})
        assert node.log_text.count(TOO_OLD) == 1
        assert TOO_OLD in " ".join(p2pctl("cluster", "alerts", via=node).out.split())
        assert "runner" in node.job(new)["why_pending"]

        let_finish(node, "late")
        assert result_of(node, late) == ("late", 1)
        assert node.wait_for(new, "completed", "failed")["attempt"] == 1
        assert "runner_too_old" not in p2pctl("cluster", "alerts", via=node).out
        assert old not in runners(node)


@pytest.mark.campaign("variants")
def test_step_in_the_message_replaces_too_old_a_runner_and_requeues_its_job(tmp_path):
    with node_of(TOO_OLD_RELEASE, tmp_path) as node:
        job = start_waiting_job(node, "job")
        (old,) = runners(node)
        node.kill(signal.SIGTERM)
        restart(node)
        line = wait_until(lambda: [line for line in node.log_text.splitlines() if TOO_OLD in line])[0]
        for command in line.rpartition("run: ")[2].split(" && "):
            assert p2pctl(*command.split()[1:], via=node).code == 0
        let_finish(node, "job")
        assert result_of(node, job) == ("job", 2)
        assert old not in runners(node)


def test_node_of_the_previous_release_uses_the_runner_of_this_one(tmp_path):
    with NodeProcess(tmp_path / "node", ["--no-populate"]) as node:
        job = start_waiting_job(node, "job")
        (ours,) = runners(node)
        node.kill(signal.SIGTERM)
        restart(node, node_prefix(PREVIOUS_RELEASE, tmp_path / "build"))
        other = start_waiting_job(node, "other")
        assert p2pctl("jobs", "exec", other, "--", "true", via=node).code == 0
        assert runners(node) == {ours}
        for name, id in (("job", job), ("other", other)):
            let_finish(node, name)
            assert result_of(node, id) == (name, 1)
