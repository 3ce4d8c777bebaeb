"""A real node runs real processes: from submission to completion, and stopping them early. The queue's rules are tested
in tests/unit/coordination, and the runner's in tests/unit/p2p/runner."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.nodes import NodeProcess, wait_until
from tests.support.processes import wait_ended


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **more}


def until(gate: Path, then: str = "true") -> str:
    """A shell line that waits for the gate."""
    return f'while [ ! -e "{gate}" ]; do sleep 0.02; done; {then}'


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Path]:
    """A file that jobs wait for. It is created at teardown at the latest, so that no job is left running."""
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


def pids_in(path: Path, count: int = 1) -> list[int]:
    """Wait until a job has written `count` process ids to `path`, one per line, and return them."""

    def written() -> list[int]:
        lines = path.read_text().splitlines(keepends=True) if path.exists() else []
        found = [int(line) for line in lines if line.endswith("\n")]
        return found if len(found) >= count else []

    return list(wait_until(written))


# -- environment and output --------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_process_gets_its_exact_arguments_and_its_result_and_logs_are_kept(
    running_node: NodeProcess, tmp_path: Path
) -> None:
    odd = ["", " ", "a b", "$HOME", "`id`", "'\"\\", "*", "é🦀", "-n", "line\nbreak", "{x}", "{who}", "{0}", "%s"]
    env = {"PLAIN": "1", "EMPTY": "", "ODD": "a=b c\n'\"é🦀", "PATH_LIKE": "/x:/y", "lower_case": "yes"}
    look = (
        "import json, os, sys; "
        "told = {'args': sys.argv[1:], 'env': dict(os.environ), 'cwd': os.getcwd()}; "
        "json.dump(told, open(os.environ['P2P_JOB_DIR'] + '/result.json', 'w')); "
        "print('on', os.environ['P2P_NODE_ID']); print('oops', file=sys.stderr)"
    )
    job = running_node.submit(
        command=["python", "-c", look, *odd], env=env, cwd=str(tmp_path), params={"who": "you {x}", "n": 5}
    )
    record = running_node.wait_for(job, "completed", "failed")
    assert (record["state"], record["exit_code"]) == ("completed", 0), record["error"]
    assert [step["state"] for step in record["history"]] == ["pending", "claimed", "running", "completed"]
    result = record["result"]
    assert result["args"] == [*odd[:11], "you {x}", *odd[12:]]
    assert result["cwd"] == str(tmp_path.resolve())
    seen = result["env"]
    assert {name: seen[name] for name in env} == env
    assert (seen["P2P_JOB_ID"], seen["P2P_ATTEMPT"]) == (job, "1")
    assert (seen["P2P_NODE_ID"], seen["P2P_URL"]) == ("n1", running_node.url)
    assert Path(seen["P2P_JOB_DIR"]).is_dir() and job in seen["P2P_JOB_DIR"]
    assert seen["CUDA_VISIBLE_DEVICES"] == ""
    assert not {name for name in seen if name.startswith("P2P_ARRAY") or name == "TRACEPARENT"}
    assert (record["env"], record["cwd"], record["params"]) == (env, str(tmp_path), {"who": "you {x}", "n": 5})
    assert running_node.request("GET", f"/jobs/{job}/logs") == (200, "on n1\n")
    assert running_node.request("GET", f"/jobs/{job}/logs?stream=stderr") == (200, "oops\n")


@pytest.mark.quick
def test_each_array_member_gets_its_index(running_node: NodeProcess) -> None:
    script = '[ "$PWD" -ef "$P2P_JOB_DIR" ] && echo "$P2P_ARRAY_ID $P2P_ARRAY_INDEX $P2P_ARRAY_SIZE $OWN $1 $2"'
    command = ["sh", "-c", script, "sh", "p{n}", "{array_index}"]
    array = running_node.submit(
        command=command, params={"n": "{array_index}"}, env={"OWN": "e{array_index}"}, array="3,10-12:2"
    )
    wait_until(lambda: running_node.job(array)["finished_at"])
    assert running_node.job(array)["counts"]["completed"] == 3
    for index in (3, 10, 12):
        told = f"{array} {index} 3 e{index} p{index} {index}\n"
        assert running_node.request("GET", f"/jobs/{array}.{index}/logs") == (200, told)


@pytest.mark.quick
def test_each_attempt_has_a_log_and_a_failed_job_can_be_retried(running_node: NodeProcess, tmp_path: Path) -> None:
    flag = tmp_path / "flag"
    script = f'echo "attempt $P2P_ATTEMPT"; echo "oops $P2P_ATTEMPT" >&2; test -e "{flag}" || exit 3'
    job = running_node.submit(**sh(script, max_attempts=2, retry_backoff_seconds=0))
    failed = running_node.wait_for(job, "failed", "completed")
    assert (failed["attempt"], failed["failed_attempts"], failed["exit_code"]) == (2, 2, 3)
    assert "oops 2" in failed["error"]
    flag.touch()
    assert running_node.request("POST", f"/jobs/{job}/retry", {})[0] == 200
    record = running_node.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"], record["error"]) == ("completed", 3, None)
    for query, log in {"": "attempt 3\n", "?attempt=1": "attempt 1\n", "?attempt=1&stream=stderr": "oops 1\n"}.items():
        assert running_node.request("GET", f"/jobs/{job}/logs{query}") == (200, log)


@pytest.mark.quick
def test_job_starts_after_not_before_and_its_dependencies(running_node: NodeProcess, tmp_path: Path) -> None:
    order, due = tmp_path / "order", time.time() + 0.5
    jobs = [
        sh(f"echo a >> {order}", not_before=due),
        sh(f"echo b >> {order}; exit 1", depends_on=["#0"], max_attempts=1),
        sh(f"echo never >> {order}", depends_on=["#1"]),
    ]
    first, _, last = running_node.request("POST", "/jobs", {"jobs": jobs})[1]["ids"]
    assert running_node.wait_for(last, "cancelled")["reason"].endswith(" failed")
    assert running_node.job(first)["started_at"] >= due - 0.01
    assert order.read_text() == "a\nb\n"


# -- stopping processes ------------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_cancel_kills_all_processes_of_a_job_and_of_an_array(running_node: NodeProcess, tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    # The child ignores SIGTERM.
    deaf = f"trap '' TERM; (echo $(exec sh -c 'echo $PPID') >> {pids}; while :; do sleep 0.05; done) & "
    job = running_node.submit(**sh(f"{deaf} echo $$ >> {pids}; wait", grace_seconds=0.2))
    array = running_node.submit(
        **sh(f"echo $$ >> {pids}; exec sleep 600", array="1-100", requires={"cpus": 5}, grace_seconds=0)
    )
    group = [psutil.Process(pid) for pid in pids_in(pids, 5)]
    for doomed in (job, array):
        status, told = running_node.request("POST", f"/jobs/{doomed}/cancel", {"reason": "enough"})
        assert (status, told["state"], told["reason"]) == (200, "cancelled", "enough")
    assert told["counts"]["cancelled"] == 100
    wait_ended(group)


@pytest.mark.quick
def test_release_kills_the_process_and_runs_the_job_again(
    running_node: NodeProcess, tmp_path: Path, gate: Path
) -> None:
    pids = tmp_path / "pids"
    job = running_node.submit(**sh(f"echo $$ >> {pids}; {until(gate)}; exit $P2P_ATTEMPT", max_attempts=1))
    (old,) = (psutil.Process(pid) for pid in pids_in(pids))
    running_node.wait_for(job, "running")
    status, told = running_node.request("POST", f"/jobs/{job}/release", {"reason": "stuck_timeout"})
    assert (status, told["failed_attempts"]) == (200, 0)
    _, new = pids_in(pids, 2)
    wait_ended([old])
    assert psutil.pid_exists(new)
    gate.touch()
    record = running_node.wait_for(job, "failed", "completed")
    assert (record["attempt"], record["exit_code"], record["failed_attempts"]) == (2, 2, 1)
    assert any("stuck_timeout" in (step["reason"] or "") for step in record["history"])


def test_job_is_not_retried_when_every_node_lacks_its_program_or_module(running_node: NodeProcess) -> None:
    """The job is retried only until the leader is sure that it knows all nodes."""
    again = {"max_attempts": 100, "retry_backoff_seconds": 0.5}
    program = running_node.submit(command=["no-such-program"], **again)
    command = running_node.submit(command=["sh", "-c", "no-such-program"], **again)
    told = [running_node.wait_for(job, "failed") for job in (program, command)]
    assert [job["reason"] for job in told] == [
        "spawn_failed: its program is not there",
        "exit: a program or a library that it uses is not there",
    ]
    for job in told:
        assert job["failed_attempts"] < 100
        assert "(not tried again: it would fail again on " in job["error"]


@pytest.mark.quick
def test_job_over_its_time_or_memory_limit_is_killed_and_others_are_not(running_node: NodeProcess, gate: Path) -> None:
    hog = "x = bytearray(200 << 20); __import__('time').sleep(600)"
    neighbour = running_node.submit(**sh(until(gate), requires={"memory_mb": 100}))
    slow = running_node.submit(**sh("sleep 600", timeout_seconds=0.3, max_attempts=1, grace_seconds=0))
    large = running_node.submit(command=["python", "-c", hog], requires={"memory_mb": 100})
    told = {job: running_node.wait_for(job, "failed", "completed") for job in (slow, large)}
    assert (told[slow]["state"], told[slow]["reason"]) == ("failed", "timeout")
    assert (told[large]["state"], told[large]["reason"], told[large]["exit_code"]) == ("failed", "memory_limit", -9)
    assert told[large]["error"].startswith("killed: used more than its memory limit of 100 MB")
    assert told[large]["failed_attempts"] == 1
    gate.touch()
    assert running_node.wait_for(neighbour, "failed", "completed")["state"] == "completed"


@pytest.mark.quick
def test_job_survives_a_killed_node_and_keeps_its_exit_code(running_node: NodeProcess, gate: Path) -> None:
    job = running_node.submit(**sh(until(gate, "exit 7"), max_attempts=1))
    running_node.wait_for(job, "running")
    running_node.kill(signal.SIGKILL)
    gate.touch()
    running_node.start()
    record = running_node.wait_for(job, "failed")
    assert (record["exit_code"], record["attempt"]) == (7, 1)


def test_node_is_cordoned_when_its_failed_jobs_succeed_elsewhere(
    running_node: NodeProcess,
) -> None:
    """At most a third of the workers may be cordoned this way, so the test has three."""
    elsewhere = {"cpus": 1, "labels": {"only": "others"}}

    def claim(worker: str, jobs: int) -> list[dict[str, Any]]:
        room = {"worker": worker, "resources": elsewhere, "max_jobs": jobs}
        return list(running_node.request("POST", "/worker/claim", room)[1]["jobs"])

    def found_out() -> Any:
        for job in claim("w2", 5) + claim("w3", 0):
            report = {"id": job["id"], "attempt": job["attempt"], "worker": "w2"}
            assert running_node.request("POST", "/worker/complete", report)[0] == 200
        return alerts().get("node_cordoned:n1")

    def alerts() -> dict[str, Any]:
        return {alert["alert"]: alert for alert in running_node.request("GET", "/work_queue_status")[1]["alerts"]}

    here = {"labels": {"zone": "eu"}}
    anywhere = {"requires": {"cpus": 0.1}, "max_attempts": 100, "retry_backoff_seconds": 0.1}
    jobs = [running_node.submit(**sh("exit 1", **anywhere)) for _ in range(5)]
    for job in jobs:
        wait_until(lambda job=job: running_node.job(job)["failed_attempts"])
    alert = wait_until(found_out)
    assert alert["severity"] == "critical" and "once that is fixed: p2pctl nodes uncordon n1" in alert["message"]
    shown = running_node.request("GET", "/nodes")[1]["nodes"]["n1"]
    assert shown["cordoned"] and "several jobs in a row failed on it and succeed on other nodes" in shown["mark_reason"]
    waits = running_node.submit(**sh("true", requires=here))
    wait_until(lambda: "waits for node n1, which is cordoned" in running_node.job(waits).get("why_pending", ""))
    assert running_node.request("POST", "/nodes/n1/uncordon")[0] == 200
    assert running_node.wait_for(waits, "completed")["worker"] == "n1"
    assert "node_cordoned:n1" not in alerts()
