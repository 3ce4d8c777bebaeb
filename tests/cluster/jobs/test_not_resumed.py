"""A real node warns about a program that ignores its restored checkpoint, and not about one that reads it. The
advice in its warnings works."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from p2p import Client
from tests.support import advice
from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

WARNING = "attempt 2 did not resume: it wrote 'out/last.txt' without reading any restored checkpoint"
FIRST = "mkdir -p out; [ -e out/last.txt ] || { echo 7 > out/last.txt; exit 1; }; "
# Each start has a folder of its own. A start without a checkpoint fails in the first attempt.
TIMESTAMPED = """
import argparse, datetime, os, pathlib
parser = argparse.ArgumentParser()
parser.add_argument("--resume", type=pathlib.Path)
resumed = parser.parse_args().resume
print("resumed from", start := int(resumed.read_text()) if resumed else 0)
folder = pathlib.Path(os.path.expandvars(os.environ["TOP"]), f"{datetime.datetime.now():%Y%m%d/%H-%M-%S.%f}")
folder.mkdir(parents=True)
for epoch in (start + 1, start + 2):
    (folder / f"epoch={epoch}-loss={1 / epoch:.2f}.ckpt").write_text(str(epoch))
(folder / "best.ckpt").write_text("-1")
raise SystemExit(os.environ["P2P_ATTEMPT"] == "1")
"""
# Each attempt resumes, and replaces the best model at its first save. The third one completes.
FORGETFUL = """
mkdir -p "$TOP"; cd "$TOP"; epoch=$(($(cat last.pt || echo 0) + 1))
echo "model $epoch" > best.pt; sleep 0.3; echo $epoch > last.pt; test $epoch = 3
"""
each_place = pytest.mark.parametrize("top", ["out", "$P2P_CHECKPOINT_DIR"])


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


@pytest.mark.campaign("variants")
def test_timeline_counts_the_work_before_a_checkpoint_only_if_that_was_read(running_node: NodeProcess) -> None:
    first = "mkdir -p out; [ -e out/last.txt ] || { sleep 0.5; echo 7 > out/last.txt; exit 1; }; "
    job = {"outputs": ["out"], "retry_backoff_seconds": 0, "requires": {"cpus": 0.1}}
    ids = [
        running_node.submit(command=["sh", "-c", f"{first}{then} > out/last.txt"], **job)
        for then in ("cat out/last.txt; date", "date")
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


def run(node: NodeProcess, folder: Path, top: str, *words: str) -> Said:
    folder.mkdir()
    options = ["--max-attempts", 3, "--retry-backoff", 0, "--cpus", 0.1, "--env", f"TOP={top}"]
    said = p2pctl("run", *options, *words, via=node, cwd=folder, XDG_STATE_HOME=str(folder.with_name("state")))
    assert said.code == 0, said.err
    return said


@each_place
def test_new_job_resumes_with_the_suggested_option(running_node: NodeProcess, tmp_path: Path, top: str) -> None:
    command = ["--", sys.executable, "-c", TIMESTAMPED]
    first = run(running_node, tmp_path / "first", top, *command)
    second = run(running_node, tmp_path / "second", top, *shlex.split(advice.resume_with(first.err)), *command)
    warnings = [
        line for line in second.err.splitlines() if "warning" in line and "warning: standard output" not in line
    ]
    assert "resumed from 2" in second.out and not warnings, second.err


@pytest.mark.campaign("variants")
@each_place
def test_replaced_best_model_is_fetched_as_suggested(running_node: NodeProcess, tmp_path: Path, top: str) -> None:
    said = run(running_node, tmp_path / "project", top, "--", "sh", "-c", FORGETFUL.replace("$TOP", top))
    assert "best.pt' was replaced" in said.err
    assert p2pctl(*advice.fetch(said.err), via=running_node, cwd=tmp_path).code == 0
    assert [file.read_text() for file in tmp_path.glob("**/attempt-1/**/best.pt")] == ["model 1\n"]
