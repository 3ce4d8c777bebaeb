"""What a node cannot keep is shown by `job`, `wait`, `why` and `fetch`. A part of the result fails the job."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess

KEPT = 'cd "$P2P_OUTPUT_DIR"; echo kept > kept.txt; '
RESULT = '"$P2P_JOB_DIR/result.json"'
WIDE = "printf '{%s\"step\": 1}\\n' \"$(seq -f '\"m%g\": 1,' -s ' ' 150)\""


def finished(node: NodeProcess, script: str, **fields: object) -> str:
    job = node.submit(command=["sh", "-c", script], requires={"cpus": 0.1}, max_attempts=1, **fields)
    p2pctl("wait", job, via=node)
    return job


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("ln -s ../checkpoints/best.pt best.pt", "'best.pt' is a link to"),
        ("mkfifo a b c d e", "is neither a file nor a folder, and 2 more"),
        (f"echo '{{\"loss\": -1e999}}' > {RESULT}", "-1e999, which is not finite"),
        (f"{WIDE} > ../progress.json", "only the first 100 numbers"),
        (f"({WIDE}; echo '{{\"step\": 2}}') > ../reports.jsonl", "only the first 100 numbers"),
        ("echo \"{'loss': 1}\" > ../reports.jsonl", "lines of reports.jsonl that are not JSON"),
    ],
    ids=["link", "pipes", "overflow", "wide progress", "wide report", "invalid report"],
)
def test_every_command_shows_the_warning(running_node: NodeProcess, tmp_path: Path, script: str, words: str) -> None:
    job = finished(running_node, KEPT + script)
    for command in ("job", "wait", "why"):
        said = p2pctl(command, job, via=running_node)
        assert said.code == 0
        assert any("warning:" in line and words in line for line in said.out.splitlines()), said.out
        assert "with code 0 on" not in said.out
    said = p2pctl("fetch", job, str(tmp_path / "out"), via=running_node)
    assert (said.code, words in said.err) == (0, True)
    assert (tmp_path / "out/kept.txt").read_text() == "kept\n"


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (f"echo '{{' > {RESULT}", "result.json is not JSON"),
        (f"head -c 2000000 /dev/zero > {RESULT}", "result.json is larger than 1048576 bytes"),
        ('rm -r "$P2P_OUTPUT_DIR"; echo weights > "$P2P_OUTPUT_DIR"', "$P2P_OUTPUT_DIR is not a readable directory"),
    ],
    ids=["invalid", "oversized", "replaced"],
)
def test_result_that_cannot_be_stored_fails_the_job_without_a_retry(
    running_node: NodeProcess, script: str, words: str
) -> None:
    job = running_node.submit(command=["sh", "-c", KEPT + script], requires={"cpus": 0.1})
    said = p2pctl("wait", job, via=running_node)
    assert (said.code, words in said.out, running_node.job(job)["attempt"]) == (120, True, 1)


def test_array_shows_the_warnings_of_its_members(running_node: NodeProcess, tmp_path: Path) -> None:
    array = finished(running_node, KEPT + "[ {array_index} = 0 ] || mkfifo pipe", array="0-4")
    for command in ("job", "wait", "why"):
        out = p2pctl(command, array, via=running_node).out
        assert f"{array}.1: not kept from its working directory: 'pipe'" in out
        assert "4 runs have warnings" in out
        assert f"{array}.0" not in out
    assert p2pctl("jobs", "--array", array, via=running_node).out.count("warning:") == 4
    said = p2pctl("fetch", array, str(tmp_path / "all"), via=running_node)
    assert (said.code, said.err.count("warning:")) == (0, 4)
    assert p2pctl("fetch", f"{array}.0", str(tmp_path / "one"), via=running_node).code == 0


def test_failure_shows_the_exception_line_and_its_warnings_separately(running_node: NodeProcess) -> None:
    job = finished(running_node, KEPT + "mkfifo pipe; python -c 'raise KeyError(7)'")
    for command in ("job", "wait", "why"):
        out = p2pctl(command, job, via=running_node).out
        assert "exit code 1: KeyError: 7\n" in out
        assert "Traceback" not in out
        assert "not kept from its working directory: 'pipe'" in out.partition("warning:")[2]
