"""The client against a real node, in a Python from which everything that Windows or macOS lacks has been removed."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cli import environment
from tests.support.nodes import ROOT, NodeProcess
from tests.support.patience import HUNG
from tests.support.platforms import other_platform

# Runs several command lines in one process, because starting Python takes longer than most of them.
COMMANDS = """
import json, sys
from p2p.cli.main import main
sys.exit(max(main(words) for words in json.loads(sys.argv[1])))
"""
BINARY = b"a\r\nb\n\x1a" * 700_000  # two chunks


@dataclass
class Laptop:
    platform: str
    node: NodeProcess
    folder: Path

    def python(self, code: str, *arguments: str, exit_code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, other_platform.__file__, self.platform, code, *arguments]
        env = environment(self.node, PYTHONPATH=str(ROOT), P2P_TRACEBACK="1")
        done = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, timeout=4 * HUNG)
        assert done.returncode == exit_code, done.stderr
        return done

    def p2pctl(self, *lines: list[str], exit_code: int = 0) -> subprocess.CompletedProcess[str]:
        return self.python(COMMANDS, json.dumps(lines), exit_code=exit_code)


@pytest.fixture(params=["win32", "darwin"])
def laptop(request: pytest.FixtureRequest, running_node: NodeProcess, tmp_path: Path) -> Laptop:
    (tmp_path / "project/data").mkdir(parents=True)
    (tmp_path / "project/data/x.bin").write_bytes(BINARY)
    return Laptop(request.param, running_node, tmp_path / "project")


# Windows lacks everything that macOS lacks, and these commands have no code for macOS alone.
windows_only = pytest.mark.parametrize("laptop", ["win32"], indirect=True)


def test_job_is_submitted_with_its_folder_and_fetched(laptop: Laptop) -> None:
    script = laptop.folder / "run.sh"
    script.write_text('#!/bin/sh\necho hello; cp data/x.bin "$P2P_OUTPUT_DIR"; cd "$P2P_OUTPUT_DIR"; touch A a 12:30\n')
    script.chmod(0o644 if laptop.platform == "win32" else 0o755)
    job = laptop.p2pctl(["submit", "--cpus", "0.1", "--working-dir", ".", "--", "./run.sh"]).stdout.strip()
    fetch = ["fetch", job, "../out"]
    done = laptop.p2pctl(["wait", job], ["logs", job], ["logs", "-f", job], ["job", job], fetch, fetch)
    assert done.stdout.count("hello\n") >= 2
    out = laptop.folder.parent / "out"
    time = "12%3A30" if laptop.platform == "win32" else "12:30"
    assert {path.name for path in out.iterdir()} == {"x.bin", "A", "a~2", time}
    assert (out / "x.bin").read_bytes() == BINARY
    assert "'a' as 'a~2'" in done.stderr


def test_files_are_put_and_got_and_backed_up(laptop: Laptop) -> None:
    name = f"from-{laptop.platform}"
    laptop.p2pctl(["files", "put", "data", name], ["files", "get", name, "back"], ["cluster", "backup", "../backup"])
    assert (laptop.folder / "back/x.bin").read_bytes() == BINARY


@windows_only
def test_job_without_a_working_dir_does_not_start_in_the_laptops_folder(laptop: Laptop) -> None:
    (laptop.folder / "train.py").touch()
    done = laptop.p2pctl(["submit", "--cpus", "0.1", "--wait", "--", "sh", "-c", "pwd", "train.py"])
    assert done.stdout.strip() != str(laptop.folder)
    assert "train.py will not be there; add --working-dir ." in done.stderr


@windows_only
def test_python_client_runs_a_call_and_fetches_files(laptop: Laptop) -> None:
    code = """
import os, coordination.work_queue, p2p
client = p2p.Client(cpus=0.1)
print(client.submit(os.path.getsize, "data/x.bin").result())
job = client.submit(["sh", "-c", 'cp data/x.bin "$P2P_OUTPUT_DIR"'])
job.result()
client.fetch(job, "../out")
"""
    assert laptop.python(code).stdout == f"{len(BINARY)}\n"
    assert (laptop.folder.parent / "out/x.bin").read_bytes() == BINARY


def test_every_command_loads_or_reports_that_it_needs_linux(laptop: Laptop) -> None:
    from p2p.cli.app import COMMANDS

    unavailable = ["node", *(["fleet"] if laptop.platform == "win32" else []), "restore", "recover"]
    done = laptop.p2pctl(*([*place.spelling(name).split(), "--help"] for name, place in COMMANDS.items()), exit_code=1)
    assert [line.partition(" needs ")[0].split()[-1] for line in done.stderr.splitlines()] == unavailable
    assert done.stderr.splitlines()[0].startswith("p2pctl: node needs Linux; ")


def test_cluster_is_inspected(laptop: Laptop) -> None:
    laptop.p2pctl(
        ["status"], ["nodes"], ["jobs"], ["jobs", "stats"], ["cluster", "events"], ["squeue"], ["cluster", "top"]
    )
    doctor = "from p2p.cli.main import main; main(['cluster', 'doctor', '--json'])"
    checks = {finding["check"] for finding in json.loads(laptop.python(doctor).stdout)["findings"]}
    assert "port" in checks and "doctor" not in checks


def test_run_brings_back_its_files_and_continues(laptop: Laptop) -> None:
    run = ["run", "--cpus", "0.1", "--", "sh", "-c", "echo step >> steps"]
    laptop.p2pctl(run, run)
    assert (laptop.folder / "steps").read_text() == "step\nstep\n"
