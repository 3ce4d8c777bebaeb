"""``submit --working-dir``: the job gets a copy of the given folder, and the user sees what is uploaded."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from coordination.errors import InvalidInput
from p2p import Client
from p2p.transfer.sending import sender
from tests.support.changing_files import rewrite_after_reading
from tests.support.cli import DONE, USAGE, Said, command, environment
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.terminals import OnTerminal

LIGHT = ("--cpus", "0.1", "--max-attempts", "1")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "my project"
    (folder / "sub").mkdir(parents=True)
    (folder / "train.py").write_text("print(1)\n")
    (folder / "sub/here").write_text("as it was\n")
    (folder / "large.csv").write_text("1,2\n" * 5_000)
    (folder / ".gitignore").write_text("*.log\n")
    (folder / "old.log").write_text("no\n")
    return folder


def run(node: NodeProcess, cwd: Path, *flags: object, script: str) -> Said:
    return p2pctl("submit", "--wait", *LIGHT, *flags, "--", "sh", "-c", script, via=node, cwd=cwd)


def test_each_job_gets_a_copy_and_starts_in_the_current_subdirectory(running_node: NodeProcess, project: Path) -> None:
    script = "cat here; echo changed > here; ls ..; pwd | grep -o '[^/]*/[^/]*$'"
    said = run(running_node, project / "sub", "--working-dir", "..", script=script)
    assert (said.code, said.out) == (DONE, "as it was\nlarge.csv\nsub\ntrain.py\nwork/sub\n"), said.err
    told, *more = said.err.splitlines()
    assert told == f"p2pctl: {project}: 4 files, 20 kB; the largest: large.csv 20 kB, sub/here 10 B, train.py 9 B"
    assert [line.partition(" has left ")[2][:6] for line in more] == ["1 file"]  # the file that the job changed
    (project / "train.py").write_text("print(2)\n")
    sent = []
    for flags, place in (((), "work"), (("--cwd", "sub"), "sub"), (("--cwd", project / "sub"), "sub")):
        said = run(running_node, project, "--working-dir", ".", *flags, script='cat sub/here here; basename "$PWD"')
        assert said.out == f"as it was\n{place}\n", said.err
        sent += [line for line in said.err.splitlines() if " sent" in line]
    assert sent == ["p2pctl: 9 B sent; the cluster had the rest"]
    said = run(running_node, project / "sub", "--working-dir", "..", "--no-cwd", script="cat train.py")
    assert said.out == "print(2)\n"


def test_file_that_changes_during_upload_is_read_again(
    running_node: NodeProcess, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rewrite_after_reading(monkeypatch, project / "study.db", 2)
    said = run(running_node, project, "--working-dir", ".", script="cat study.db")
    assert (said.code, said.out) == (DONE, f"{project}/study.db 2"), said.err
    assert said.err.count("p2pctl: a file changed during the upload; reading it again\n") == 2


def test_files_put_rereads_a_file_that_changes_during_upload(
    running_node: NodeProcess, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rewrite_after_reading(monkeypatch, project / "study.db", 2)
    assert p2pctl("files", "put", "study.db", "study", via=running_node, cwd=project).code == DONE
    assert p2pctl("files", "get", "study", "back", via=running_node, cwd=project).code == DONE
    assert (project / "back").read_text() == f"{project}/study.db 2"


def test_constantly_changing_file_is_an_error_with_a_hint(
    running_node: NodeProcess, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rewrite_after_reading(monkeypatch, project / "study.db", 100)
    said = run(running_node, project, "--working-dir", ".", script="true")
    assert said.code == USAGE
    assert "study.db has changed while it was sent" in said.err and ".p2pignore" in said.err


def test_folder_that_cannot_be_uploaded_is_rejected_with_the_reason(
    running_node: NodeProcess, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(*flags: object, words: str) -> None:
        said = run(running_node, project, *flags, script="true")
        assert (said.code, said.out) == (USAGE, "")
        assert words in said.err

    refused("--working-dir", "nowhere", words="--working-dir: nowhere does not exist")
    refused("--working-dir", "train.py", words="--working-dir: train.py is a file, not a folder")
    refused("--working-dir", "/", words="--working-dir: / is the whole machine")
    refused("--working-dir", "", words="--working-dir: is empty")
    refused("--working-dir", "sub", "--cwd", "..", words="--cwd: .. leads out of the folder that is sent")
    refused("--working-dir", "sub", "--cwd", "/tmp", words="--cwd: /tmp is not in the folder that is sent")
    refused("--working-dir", ".", "--cwd", "old.log", words="--cwd: nothing in old.log is uploaded")
    refused("--working-dir", ".", "--cwd", "sub", "--no-cwd", words="--no-cwd: cannot be combined with --cwd")
    refused("--working-dir", ".", "--memory", "much", words="--memory: must be a size")
    monkeypatch.setattr(sender, "LARGE_BYTES", 1_000)
    refused("--working-dir", ".", words="--working-dir: has 20 kB, and more than 1 GiB is sent only with --yes")
    assert run(running_node, project, "--working-dir", ".", "--yes", script="true").code == DONE
    (project / "data").symlink_to("/mnt/data")
    flags = ("--working-dir", ".", "--yes", "--output", "data/out")
    said = run(running_node, project, *flags, script="true")
    assert said.code != DONE
    assert "'data' is a link to '/mnt/data', so it cannot hold the output 'data/out'" in said.err
    (project / ".p2pignore").write_text("/data\n")
    assert run(running_node, project, *flags, script="mkdir -p data; echo 1 > data/out").code == DONE


def test_upload_of_more_than_a_gigabyte_needs_confirmation(running_node: NodeProcess, project: Path) -> None:
    with (project / "weights").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, (1 << 30) + 1)
    words = command(("submit", "--working-dir", ".", "--", "true"))
    env = environment(running_node, PYTHONPATH=str(ROOT))
    with OnTerminal(words, width=200, cwd=project, env=env) as seen:
        wait_until(lambda: "Send 1.07 GB? [y/N]" in seen.raw)
        seen.press("n\n")
        assert seen.end() != DONE
        assert "weights 1.07 GB" in seen.raw


def test_pipes_and_links_to_ignored_files_are_reported(running_node: NodeProcess, project: Path) -> None:
    (project / "latest").symlink_to("old.log")
    (project / "fine").symlink_to("sub")
    (project / "deeper").symlink_to("fine/here")
    os.mkfifo(project / "pipe")
    said = run(running_node, project, "--working-dir", ".", script="cat deeper")
    assert said.out == "as it was\n"
    assert said.err.splitlines()[1:3] == [
        "p2pctl: 'pipe' is neither a file nor a folder, and is not sent",
        "p2pctl: latest is a link to old.log, which is not sent",
    ]


def test_python_client_reports_skipped_files_and_applies_the_size_limit(
    running_node: NodeProcess, project: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project / "latest").symlink_to("old.log")
    os.mkfifo(project / "pipe")
    client = Client(running_node.url, working_dir=project, cpus=0.1)
    client.submit(["true"]).result(HUNG)
    assert "'pipe' is neither a file nor a folder" in caplog.text
    assert "latest is a link to old.log" in caplog.text
    monkeypatch.setattr(sender, "LARGE_BYTES", 1_000)
    with pytest.raises(InvalidInput, match="has 20 kB, and a working directory may have 1 GiB"):
        Client(running_node.url, working_dir=project).submit(["true"])


def test_empty_folder_is_accepted(running_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    said = run(running_node, tmp_path / "empty", "--working-dir", ".", script="ls -A; echo fine")
    assert (said.out, said.err) == ("fine\n", f"p2pctl: {tmp_path}/empty: 0 files, 0 B\n")


def test_working_dir_in_a_jobs_file_is_relative_to_the_file(running_node: NodeProcess, project: Path) -> None:
    file = project.parent / "jobs.yaml"
    file.write_text("""\
x-common: &common {working_dir: my project, requires: {cpus: 0.1}, max_attempts: 1}
jobs:
  - {<<: *common, name: top, command: [cat, train.py]}
  - {<<: *common, name: below, command: [cat, here], cwd: sub}
""")
    said = p2pctl("submit", "--wait", "--file", file, "--json", via=running_node)
    assert said.code == DONE, said.err
    assert said.err.count("the largest") == 1
    outputs = [p2pctl("logs", id, via=running_node).out for id in said.json["ids"]]
    assert outputs == ["print(1)\n", "as it was\n"]
    root = p2pctl("job", said.json["ids"][0], "--json", via=running_node).json["working_dir"]
    file.write_text(f"{{command: [cat, train.py], working_dir: {root}}}")
    assert p2pctl("submit", "--wait", "--file", file, via=running_node).code == DONE
    file.write_text("- command: [a]\n- command: [b]\n  cwd: old.log\n  working_dir: my project\n")
    p2pctl("submit", "--file", file, via=running_node).refused(
        USAGE, "jobs.yaml:3: job #1: cwd: nothing in old.log is uploaded"
    )


def test_missing_cwd_error_suggests_working_dir(running_node: NodeProcess, project: Path) -> None:
    said = run(running_node, project, "--cwd", "nowhere", script="true")
    assert "No such file or directory; `p2pctl submit --working-dir DIR` uploads a folder" in said.err
    said = run(running_node, project, "--working-dir", ".", "--cwd", "run-{n}", "--param", "n=1", script="true")
    assert "the folder that was uploaded with the job has no such directory" in said.err
