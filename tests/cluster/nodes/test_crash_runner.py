"""Killing the runner, killing both runner and node, and jobs that finish while the node is down."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import yaml

from tests.cluster.crashes import job_processes, runner_of
from tests.support.nodes import NodeProcess
from tests.support.processes import wait_ended

SMALL = {"cpus": 0.1}
FOREVER = ["sh", "-c", "sleep 600"]
DEAF = ["sh", "-c", "trap '' TERM; while :; do sleep 1; done"]
FIRST_HANGS = ["sh", "-c", 'if [ "$P2P_ATTEMPT" = 1 ]; then sleep 600; fi; exit 0']


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node whose leases outlast any restart, even on a busy machine."""
    folder = tmp_path_factory.mktemp("node")
    (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 8, "memory_mb": 8_000, "gpus": []}))
    settings = {"queue": {"lease_seconds": 600, "heartbeat_seconds": 1}}
    with NodeProcess(folder, ["--no-populate", "--resources", str(folder / "resources.yaml")], settings) as node:
        yield node


def running(node: NodeProcess, command: list[str], attempts: int = 1) -> str:
    """Submit a job with a grace period of one second, and wait until it runs."""
    more = {"max_attempts": attempts, "grace_seconds": 1, "retry_backoff_seconds": 0}
    job = node.submit(command=command, requires=SMALL, **more)
    node.wait_for(job, "running")
    return job


def test_killed_runner_is_replaced_and_its_attempts_fail_as_runner_lost(node: NodeProcess) -> None:
    """One job is cancelled while the runner is dying."""
    once, twice, unwanted = running(node, FOREVER), running(node, FIRST_HANGS, 2), running(node, DEAF)
    processes = [process for job in (once, twice, unwanted) for process in job_processes(node, job)]
    runner = runner_of(node)
    assert runner is not None
    runner.suspend()
    assert node.request("POST", f"/jobs/{unwanted}/cancel", {})[0] == 200
    runner.kill()
    record = node.wait_for(once, "failed")
    assert (record["attempt"], record["history"][-1]["reason"]) == (1, "runner_lost")
    assert "the runner was killed" in record["error"]
    record = node.wait_for(twice, "completed")
    assert (record["attempt"], record["failed_attempts"], record["exit_code"]) == (2, 1, 0)
    assert "retry: runner_lost" in [step["reason"] for step in record["history"]]
    wait_ended(processes)
    assert node.job(unwanted)["state"] == "cancelled"
    after = runner_of(node)
    assert after is not None and after.pid != runner.pid


def test_killing_node_and_runner_is_reported_as_runner_lost_after_restart(node: NodeProcess) -> None:
    once, twice = running(node, FOREVER), running(node, FIRST_HANGS, 2)
    processes = job_processes(node, once)
    runner = runner_of(node)
    assert runner is not None
    runner.suspend()  # so that it reports nothing more to the node
    node.kill()
    runner.kill()
    node.start()
    assert node.wait_for(once, "failed")["history"][-1]["reason"] == "runner_lost"
    assert node.wait_for(twice, "completed")["attempt"] == 2
    wait_ended(processes)


def test_jobs_that_finished_while_the_node_was_down_are_reported(node: NodeProcess) -> None:
    """The runner's records hold the exit codes and results until the node returns. Requests acknowledged just before
    the kill are carried out after the restart."""
    gate = node.folder / "gate"

    def gated(then: str) -> str:
        return running(node, ["sh", "-c", f'while [ ! -e "{gate}" ]; do sleep 0.1; done; {then}'])

    good = gated('echo \'{"score": 9}\' > "$P2P_JOB_DIR/result.json"')
    bad, hit = gated("echo last words >&2; exit 42"), gated("kill -KILL $$")
    unwanted, released = running(node, FOREVER), running(node, FIRST_HANGS)
    ending = [process for job in (good, bad, hit) for process in job_processes(node, job)]
    cancelled = job_processes(node, unwanted)
    assert node.request("POST", f"/jobs/{unwanted}/cancel")[0] == 200
    assert node.request("POST", f"/jobs/{released}/release", {})[0] == 200
    node.kill()
    gate.touch()
    wait_ended(ending)
    node.start(wait=False)
    node.kill()  # interrupt a start early
    node.start()
    record = node.wait_for(good, "completed")
    assert (record["exit_code"], record["result"], record["attempt"]) == (0, {"score": 9}, 1)
    record = node.wait_for(bad, "failed")
    assert (record["exit_code"], record["attempt"]) == (42, 1)
    assert "last words" in record["error"]
    assert node.wait_for(hit, "failed")["exit_code"] == -9
    wait_ended(cancelled)
    assert node.job(unwanted)["state"] == "cancelled"
    record = node.wait_for(released, "completed", "failed")
    assert (record["state"], record["failed_attempts"]) == ("completed", 0)
