"""Logs and curves survive the loss of their node or folder. The fixture kills ``n3``, and the tests then read."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from p2p import Client
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

LARGE = "".join(f"{n}\n" for n in range(1, 400_001))  # two segments and a remainder
REPORTS = """printf '{"at": 1, "step": 1, "loss": 4}\\n{"at": 2, "step": 2, "loss": 3}\\n' > reports.jsonl"""


class Scene(NamedTuple):
    """`via` is a surviving node. The other fields are job ids."""

    via: NodeProcess
    pruned: str
    cut_short: str
    gang: str
    array: str
    silent: str
    unstored: str
    running: str
    last: str
    measured: str
    brief: str


def shell(node: NodeProcess, script: str, on: str | None = "n3", **more: Any) -> str:
    requires = {"cpus": 0, "node": on} if on else {"cpus": 0}
    return node.submit(command=["sh", "-c", script], requires=requires, **{"max_attempts": 1, **more})


def copies(node: NodeProcess, job: str, attempt: int = 1) -> list[Any]:
    return list(node.request("GET", f"/peer/logs/{job}/{attempt}")[1]["logs"])


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with ClusterProcesses(tmp_path_factory.mktemp("logs"), flags=["--no-populate"]) as cluster:
        cluster.start(voters=3)
        via, other, lost = cluster.all
        running = shell(via, f"echo so far; {REPORTS}; sleep 600", lost_after_seconds=600, metrics="word=so (far)")
        gang = shell(via, "echo member on $P2P_NODE_ID", None, nodes=3)
        array = shell(via, "echo member $P2P_ARRAY_INDEX", array="1-3")
        silent = shell(via, 'test "$P2P_ATTEMPT" = 2', max_attempts=2, retry_backoff_seconds=0)
        unstored, pruned = shell(via, "sleep 600", lost_after_seconds=600), shell(via, "echo pruned", "n1")
        for job in (gang, array, silent, pruned):
            via.wait_for(job, "completed")

        cut_short = shell(via, f"echo whole; {REPORTS}", "n2")
        via.wait_for(cut_short, "completed")
        other.kill()
        for name in ("stdout", "reports.jsonl"):
            os.truncate(other.data / "jobs" / f"{cut_short}.1" / name, 2)
        other.start()
        cluster.wait_voters(3)

        wait_until(lambda: len(copies(via, gang)) == 3 and copies(via, silent, attempt=2))
        wait_until(lambda: all(copies(via, job) for job in (pruned, running, *(f"{array}.{n}" for n in "123"))))
        wait_until(lambda: "captured 'far'" in str(via.job(running)["warnings"]))  # of a running job, from the leader
        shutil.rmtree(via.data / "jobs" / f"{pruned}.1")
        last = shell(via, f"seq 400000; echo oops >&2; {REPORTS}; echo stack > .stack.txt; echo 1 > outputs/model")
        script = "echo val 2; echo val 1e-3; printf 'step,acc\\n5,0.5\\n' > outputs/metrics.csv"
        measured = shell(via, script, metrics={"val": "val ([0-9.]+)"})
        brief = shell(via, "echo accuracy 0.93")
        for job in (last, measured, brief):
            via.wait_for(job, "completed")
        lost.destroy()
        cluster.leader(other_than=lost)
        yield Scene(via, pruned, cut_short, gang, array, silent, unstored, running, last, measured, brief)


def test_the_log_of_a_job_with_outputs_is_stored_before_its_result(scene):
    done = p2pctl("logs", scene.last, via=scene.via)
    assert (done.out, done.err) == (LARGE, "oops\n")


@pytest.mark.parametrize(
    ("query", "text"),
    [("tail=2", "399999\n400000\n"), ("offset=1048570&limit=20", LARGE[1048570:1048590]), ("follow=1", LARGE)],
    ids=["tail", "across segments", "follow"],
)
def test_parts_of_a_stored_log(scene, query, text):
    assert scene.via.request("GET", f"/jobs/{scene.last}/logs?{query}") == (200, text)


def test_short_jobs_and_gang_members_have_stored_logs(scene):
    assert p2pctl("logs", scene.brief, via=scene.via).out == "accuracy 0.93\n"
    assert p2pctl("logs", scene.array, via=scene.via).out.count("member") == 3
    assert "member on n3" in p2pctl("logs", scene.gang, via=scene.via).out


def test_a_node_falls_back_to_the_copy_if_its_folder_is_deleted_or_cut_short(scene):
    assert scene.via.request("GET", f"/jobs/{scene.pruned}/logs") == (200, "pruned\n")
    assert scene.via.request("GET", f"/jobs/{scene.cut_short}/logs") == (200, "whole\n")
    assert len(Client(scene.via.url).reports(scene.cut_short)) == 2


def test_metrics_from_output_and_files_are_stored(scene):
    charts = scene.via.request("GET", f"/curves?jobs={scene.measured}")[1]["charts"]
    points = {chart["name"]: chart["lines"][0]["points"] for chart in charts}
    assert (points["val"], points["acc"]) == ([[1, 2], [2, 0.001]], [[5, 0.5]])


def test_curves_reports_and_stacks_are_stored(scene):
    curves = scene.via.request("GET", f"/curves?jobs={scene.last}&name=loss")[1]
    assert (curves["charts"][0]["lines"][0]["points"], curves["missing"]) == ([[1, 4], [2, 3]], [])
    assert [report["numbers"]["loss"] for report in Client(scene.via.url).reports(scene.last)] == [4, 3]
    assert scene.via.request("GET", f"/jobs/{scene.last}/stack")[1]["text"].strip() == "stack"


def test_readers_show_the_time_of_a_periodic_copy(scene):
    done = p2pctl("logs", scene.running, via=scene.via)
    assert (done.out, done.err.count("is a copy from")) == ("so far\n", 1)
    assert "is a copy from" in scene.via.request("GET", f"/curves?jobs={scene.running}")[1]["warnings"][0]
    why = p2pctl("why", scene.running, via=scene.via).out
    assert "so far" in why
    assert "is a copy from" in why
    with pytest.warns(UserWarning, match="is a copy from"):
        assert list(Client(scene.via.url).logs(scene.running)) == ["so far\n"]
    with pytest.warns(UserWarning, match="is a copy from"):
        assert len(Client(scene.via.url).reports(scene.running)) == 2


def test_a_follower_that_has_read_beyond_a_periodic_copy_gets_nothing_twice(scene):
    path = f"/jobs/{scene.running}/logs?offset=100"
    assert scene.via.request("GET", path) == (200, "")
    assert scene.via.request("GET", f"{path}&follow=1")[0] == 503


@pytest.mark.parametrize("query", ["", "stream=stderr", "follow=1&offset=0", "attempt=1", "tail=5"])
def test_the_log_of_a_job_that_printed_nothing_is_empty(scene, query):
    assert scene.via.request("GET", f"/jobs/{scene.silent}/logs?{query}") == (200, "")


def test_clients_report_no_problem_for_a_job_that_printed_nothing(scene):
    done = p2pctl("logs", scene.silent, via=scene.via)
    assert (done.code, done.out, done.err) == (0, "", "")
    assert scene.via.request("GET", f"/curves?jobs={scene.silent}")[1]["missing"] == []


def test_a_log_without_a_copy_is_not_reported_as_empty(scene):
    status, problem = scene.via.request("GET", f"/jobs/{scene.unstored}/logs")
    assert status == 503
    assert "no copy was stored before contact with that node was lost" in problem["detail"]
