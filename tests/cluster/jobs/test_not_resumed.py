"""A real node warns about a program that ignores its restored checkpoint, and not about one that reads it."""

from __future__ import annotations

from urllib.request import urlopen

import pytest

from p2p import Client
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

WARNING = "attempt 2 did not resume: it wrote 'out/last.txt' without reading any restored checkpoint"
FIRST = "mkdir -p out; [ -e out/last.txt ] || { echo 7 > out/last.txt; exit 1; }; "


def submit(node: NodeProcess, script: str) -> str:
    command = ["sh", "-c", FIRST + script]
    return node.submit(command=command, outputs=["out"], retry_backoff_seconds=0, requires={"cpus": 0.1})


def test_short_attempt_has_the_warning_with_its_result(
    running_node: NodeProcess, caplog: pytest.LogCaptureFixture
) -> None:
    restarts = submit(running_node, "echo 1 > out/last.txt; cp out/last.txt out/best.txt")
    resumes = submit(running_node, "cat out/last.txt > out/new; mv out/new out/last.txt")
    assert WARNING in p2pctl("wait", restarts, via=running_node).out
    assert running_node.wait_for(resumes, "completed")["warnings"] == []
    client = Client(running_node.url, outputs="out", retry_backoff_seconds=0, cpus=0.1)
    client.submit(["sh", "-c", FIRST + "echo 1 > out/last.txt"]).result()
    assert caplog.text.count(WARNING) == 1


def test_timeline_counts_the_work_before_a_checkpoint_only_if_that_was_read(running_node: NodeProcess) -> None:
    first = "mkdir -p out; [ -e out/last.txt ] || { sleep 0.5; echo 7 > out/last.txt; exit 1; }; "
    job = {"outputs": ["out"], "retry_backoff_seconds": 0, "requires": {"cpus": 0.1}}
    ids = [
        running_node.submit(command=["sh", "-c", f"{first}{then} out/last.txt"], **job) for then in ("cat", "date >")
    ]
    resumed, restarted = (running_node.wait_for(id, "completed")["timeline"] for id in ids)
    assert (resumed["notes"], resumed["seconds"]["unknown"]) == ([], 0)
    assert "productive" not in restarted["attempts"][0]["seconds"]
    assert f"goodput:     {resumed['says']}" in p2pctl("job", ids[0], via=running_node).out
    with urlopen(f"{running_node.url}/metrics") as page:
        assert b'p2p_job_time_seconds{kind="command",part="repeated"}' in page.read()


def test_running_job_has_the_warning_and_keeps_it_when_cancelled(running_node: NodeProcess) -> None:
    id = submit(running_node, "echo 1 > out/last.txt; exec sleep 600")
    wait_until(lambda: WARNING in p2pctl("why", id, via=running_node).out)
    assert WARNING in p2pctl("wait", "--within", "0.1s", id, via=running_node).err
    p2pctl("cancel", id, via=running_node)
    assert WARNING in p2pctl("job", id, via=running_node).out
