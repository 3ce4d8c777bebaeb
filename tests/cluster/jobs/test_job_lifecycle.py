"""Retries, checkpoints, schedules and curves with real processes. The rules are tested in tests/unit/coordination:
test_retrying.py, test_dead_letters.py and test_schedules.py."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.cli import REFUSED
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

KINDS = {
    "kinds": {
        "strict": {
            "command": ["sh", "-c", "exit {code}"],
            "no_retry_exit_codes": [2, "64-78"],
            "retry_backoff_seconds": 0,
            "requires": {"cpus": 0.1},
        },
    },
    "schedules": {"from-the-file": {"cron": "0 0 1 1 *", "job": {"kind": "strict", "params": {"code": 0}}}},
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node whose leases outlast any restart, even on a busy machine."""
    folder = tmp_path_factory.mktemp("life")
    (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 8, "memory_mb": 8_000, "gpus": []}))
    (folder / "jobs.yaml").write_text(yaml.safe_dump(KINDS))
    flags = ["--no-populate", "--resources", str(folder / "resources.yaml"), "--jobs-file", str(folder / "jobs.yaml")]
    with NodeProcess(folder, flags, {"queue": {"lease_seconds": 600, "heartbeat_seconds": 1}}) as node:
        yield node


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], "requires": {"cpus": 0.1}, "retry_backoff_seconds": 0, **more}


def test_exit_code_decides_whether_a_job_is_retried(node: NodeProcess) -> None:
    given_up = node.submit(kind="strict", params={"code": 65})
    tried_again = node.submit(kind="strict", params={"code": 3}, max_attempts=2)
    record = node.wait_for(given_up, "failed")
    assert (record["failed_attempts"], record["reason"]) == (1, "exit: code 65 is not retried")
    assert record["error"].endswith("(exit code 65 is one of no_retry_exit_codes)")
    record = node.wait_for(tried_again, "failed")
    assert (record["failed_attempts"], record["reason"]) == (2, "exit")


# -- checkpoints -----------------------------------------------------------------------------------------------------

COUNTING = """
at="$P2P_JOB_DIR/checkpoint.json"; step=$(tr -dc 0-9 < "$at" 2> /dev/null); step=${step:-0}
if [ "$step" = 20 ]; then
  while [ ! -e "$GATE" ]; do sleep 0.05; done
  echo "{\\"resumed_at\\": $step}" > "$P2P_JOB_DIR/result.json"; exit 0
fi
echo "{\\"step\\": $((step + 10))}" > "$at"; exit 1
"""


def test_next_attempt_resumes_from_the_previous_checkpoint(node: NodeProcess, tmp_path: Path) -> None:
    """The node is killed between the attempts."""
    gate = tmp_path / "gate"
    job = node.submit(**sh(COUNTING, env={"GATE": str(gate)}))
    wait_until(lambda: node.job(job)["checkpoint"])
    node.kill()
    node.start()
    gate.touch()
    record = node.wait_for(job, "completed")
    # An attempt that was claimed as the node died, and never started, does not count as failed.
    assert (record["failed_attempts"], record["result"], record["checkpoint"]) == (2, {"resumed_at": 20}, None)


# -- dead letters ----------------------------------------------------------------------------------------------------


def test_failures_are_grouped_by_error_and_retried_by_group(node: NodeProcess, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    script = f'test -e "{gate}" && exit; echo "no board for game $$" >&2; exit 1'
    jobs = [node.submit(**sh(script, max_attempts=1)) for _ in range(3)]
    other = node.submit(**sh("echo something else >&2; exit 1", max_attempts=1))
    hopeless = [node.submit(**sh("true", requires={"gpus": 61})) for _ in range(2)]
    for job in (*jobs, other):
        node.wait_for(job, "failed")
    told = node.request("GET", "/work_queue/reasons")[1]
    (boards,) = (group for group in told["failed"] if group["error"].startswith("no board for game "))
    assert (boards["jobs"], boards["kinds"], boards["worker_count"]) == (3, ["command"], 1)
    assert boards["newest"] in jobs
    assert boards["first_at"] <= boards["last_at"]
    (wait,) = (group for group in told["pending"] if "needs 61 GPUs" in group["why"])
    assert (wait["jobs"], wait["next"]) == (2, hopeless[0])
    gate.touch()
    body = {"error": boards["error"], "max_age_hours": 1}
    assert node.request("POST", "/work_queue/retry_failed", body)[1] == {"retried": 3}
    for job in jobs:
        node.wait_for(job, "completed")
    assert node.job(other)["state"] == "failed"
    for body, field in (({"kind": "nobody"}, "kind"), ({"limit": 0}, "limit"), ({"grp": "x"}, "grp")):
        status, told = node.request("POST", "/work_queue/retry_failed", body)
        assert (status, told["field"]) == (422, field)


# -- schedules -------------------------------------------------------------------------------------------------------


def test_schedules_are_put_shown_and_dropped(node: NodeProcess) -> None:
    body = {"name": "nightly", "cron": "30 3 * * *", "timezone": "Europe/Berlin", "job": sh("true")}
    for change, field in (({"cron": "x"}, "cron"), ({"job": {"kind": "nobody"}}, "job.kind"), ({"jobs": {}}, "jobs")):
        status, told = node.request("POST", "/schedules", body | change)
        assert (status, told["field"]) == (422, field)
    status, told = node.request("POST", "/schedules", body)
    assert status == 200, told
    assert (told["name"], told["origin"], told["runs"], told["last_job"]) == ("nightly", "api", 0, None)
    assert 0 < told["next_due_at"] - time.time() <= 25 * 3600
    rows = {row["name"]: row["origin"] for row in node.request("GET", "/schedules")[1]["schedules"]}
    assert rows == {"from-the-file": "file", "nightly": "api"}
    assert node.request("GET", "/schedules/nightly")[1]["schedule"]["timezone"] == "Europe/Berlin"
    assert node.request("DELETE", "/schedules/nightly") == (200, {"dropped": "nightly"})
    assert node.request("GET", "/schedules/nightly")[0] == 404
    assert node.request("DELETE", "/schedules/nightly")[0] == 404
    status, told = node.request("DELETE", "/schedules/from-the-file")
    assert (status, told["field"]) == (409, "name")


# -- curves ----------------------------------------------------------------------------------------------------------

REPORTS = """
for step in 1 2 3 4; do
  while [ ! -e "$1.$step" ]; do sleep 0.02; done
  echo "{\\"step\\": $step, \\"loss\\": $((10 - step))}" > "$P2P_JOB_DIR/new"
  mv "$P2P_JOB_DIR/new" "$P2P_JOB_DIR/progress.json"
done
echo '{"loss": 1}' > "$P2P_JOB_DIR/result.json"
"""


def test_progress_reports_form_a_curve_across_a_node_restart(node: NodeProcess, tmp_path: Path) -> None:
    job = node.submit(
        command=["sh", "-c", REPORTS, "sh", str(tmp_path / "go")], requires={"cpus": 0.1}, name="training"
    )

    def losses() -> list[list[float]]:
        charts = node.request("GET", f"/curves?jobs={job}&name=loss")[1]["charts"]
        return [point for chart in charts for point in chart["lines"][0]["points"]]

    kept = node.data / f"jobs/{job}.1/.progress.jsonl"
    for step in (1, 2, 3):
        (tmp_path / f"go.{step}").touch()
        # Each report overwrites the file, so wait until a heartbeat has read it.
        wait_until(lambda: kept.exists() and f'"step":{step},' in kept.read_text())  # noqa: B023 - within this turn
        assert len(losses()) == step
        if step == 2:
            node.kill()
            node.start()
    (tmp_path / "go.4").touch()
    node.wait_for(job, "completed")
    assert losses() == [[1, 9], [2, 8], [3, 7], [4, 1]]  # the result overrides the last report
    shown = p2pctl("jobs", "plot", job, "-m", "LOSS", via=node)
    assert (shown.code, shown.err) == (0, "")
    title, first, *_, axis = shown.out.splitlines()
    assert (title, first.split()[0], axis.split()) == ("loss over step", "9", ["1", "4"])
    p2pctl("jobs", "plot", job, "--metric", "los", via=node).refused(REFUSED, "no number 'los'", "did you mean loss?")
    silent = node.submit(command=["true"], requires={"cpus": 0.1})
    node.wait_for(silent, "completed")
    p2pctl("jobs", "plot", silent, via=node).refused(REFUSED, "no numbers were reported", "progress.json")
