"""Ignored files and links that lead out of a working directory, from submission to the explanation of a failure."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p import Client
from p2p.client.futures import JobFailed
from tests.cluster.files.test_working_dir import LIGHT, run
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, NodeProcess

HINT = "'data/' was not sent because it is ignored by 'data/' (line 1 of .gitignore)"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    (folder / "data").mkdir(parents=True)
    (folder / ".gitignore").write_text("data/\n")
    with (folder / "data/train.csv").open("wb") as file:
        file.truncate(12_000_000)
    return folder


def test_ignored_file_is_named_at_submission_and_wherever_the_failure_is_shown(
    running_node: NodeProcess, project: Path
) -> None:
    said = run(running_node, project, "--working-dir", ".", script='wc -c "$PWD/data/train.csv"')
    assert "p2pctl: ignored and not sent: data/ 12 MB (to send, add !/data/ to .p2pignore)\n" in said.err
    assert HINT in said.err
    id = said.err.rpartition("warning: ")[2].partition(":")[0]
    for command in ("wait", "job", "why"):
        assert HINT in p2pctl(command, id, via=running_node).out
    (project / ".p2pignore").write_text("!/data/\n")
    said = run(running_node, project, "--working-dir", ".", script="wc -c data/train.csv")
    assert (said.code, "not sent" in said.err) == (DONE, False)


def test_array_from_a_file_shows_the_hint_once(running_node: NodeProcess, project: Path) -> None:
    job = "{command: [./data/run], working_dir: ., array: 2, max_attempts: 1, requires: {cpus: 0.1}}"
    (project / "job.yaml").write_text(job)
    assert p2pctl("submit", "--wait", "--file", project / "job.yaml", via=running_node).out.count(HINT) == 1


def test_client_logs_once_and_adds_the_hint_to_exceptions(
    running_node: NodeProcess, project: Path, caplog: pytest.LogCaptureFixture
) -> None:
    client = Client(running_node.url, working_dir=project, cpus=0.1, max_attempts=1)
    call, command = client.submit(open, "data/train.csv"), client.submit(["cat", "data/train.csv"])
    with pytest.raises(FileNotFoundError) as raised:
        call.result(NEVER)
    assert HINT in raised.value.__notes__[0]
    with pytest.raises(JobFailed) as failed:
        command.result(NEVER)
    assert HINT in str(failed.value)
    assert caplog.text.count("ignored and not sent: data/") == 1


def test_link_is_kept_for_the_setup_and_the_job(running_node: NodeProcess, project: Path, tmp_path: Path) -> None:
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "x").write_text(f"{name}\n")
        (project / "shared").unlink(missing_ok=True)
        (project / "shared").symlink_to(f"../{name}")
        flags = ("--working-dir", ".", "--setup", "cp shared/x copy")
        said = run(running_node, project, *flags, script="cat copy shared/x; readlink shared; echo > result")
        assert said.out == f"{name}\n{name}\n{tmp_path / name}\n", said.err
        assert f"must exist on the node: shared -> {tmp_path / name}\n" in said.err
        assert "warning" not in said.err


def test_broken_link_is_named_only_if_the_job_fails(running_node: NodeProcess, project: Path, tmp_path: Path) -> None:
    (project / "shared").symlink_to(tmp_path / "nowhere")
    said = run(running_node, project, "--working-dir", ".", script="test -L shared")
    assert (said.code, "broken link" in said.err) == (DONE, False)
    said = run(running_node, project, "--working-dir", ".", script="exit 3")
    assert f"broken link in its working directory: 'shared' -> '{tmp_path}/nowhere'" in said.err
    id = said.err.rpartition("warning: ")[2].partition(":")[0]
    assert f"shared -> {tmp_path}/nowhere" in p2pctl("job", id, via=running_node).out


def test_input_is_not_written_through_an_alias_of_a_link(
    running_node: NodeProcess, project: Path, tmp_path: Path
) -> None:
    (tmp_path / "outside").mkdir()
    (project / "shared").symlink_to(tmp_path / "outside")
    (project / "alias").symlink_to("shared")
    assert p2pctl("files", "put", ".gitignore", "rules", via=running_node, cwd=project).code == DONE
    flags = ("--working-dir", ".", "--setup", "true", "--input", "rules:alias/x")
    p2pctl("submit", "--wait", *LIGHT, *flags, "--", "true", via=running_node, cwd=project)
    assert list((tmp_path / "outside").iterdir()) == []
