"""The client on the real operating system. .github/workflows/client.yml runs this file on macOS and Windows.

No node runs there, and tests/conftest.py needs Linux, so these tests use a fake node and none of its fixtures.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from p2p.cli.app import COMMANDS
from p2p.cli.main import main
from p2p.system import portable
from p2p.transfer.content import CHUNK_BYTES, read_sparse
from p2p.transfer.sending.scan import scan
from tests.support.patience import HUNG
from tests.unit.p2p.cli.cluster_files import fake_node

JOB = "1mas20mzvzwg3hnt3bxa5"
BINARY = b"a\r\nb\n\x1a" * 700_000  # two chunks, which a file in text mode would change


def p2pctl(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("P2P_")}
    env |= {f"XDG_{kind}_HOME": str(folder / kind) for kind in ("CONFIG", "STATE", "CACHE")}
    command = [sys.executable, "-m", "p2p", *words]
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, errors="replace", timeout=4 * HUNG)


def test_every_command_loads_or_names_the_system_that_it_needs(capsys: pytest.CaptureFixture[str]) -> None:
    unavailable = [name for name, place in COMMANDS.items() if main([*place.spelling(name).split(), "--help"])]
    needs_linux = [] if portable.LINUX else ["node", "restore", "recover"]
    assert sorted(unavailable) == sorted(needs_linux + ["fleet"] * portable.WINDOWS)
    assert capsys.readouterr().err.count(" needs Linux") == len(unavailable)


def test_project_is_read_unchanged_and_with_forward_slashes(tmp_path: Path) -> None:
    files = {"data/größe.bin": BINARY, "train.py": b"print(1)\r\n"}
    (tmp_path / "data").mkdir()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    with fake_node() as node:
        expected = node.trees[node.add(files)["root"]]
    found = {entry.path: entry.content for entry in scan(tmp_path).tree.entries if entry.is_file}
    assert found == {entry.path: entry.content for entry in expected.entries}


def test_fetch_keeps_every_file_whatever_names_the_file_system_allows(tmp_path: Path) -> None:
    files = {"out/model.bin": BINARY, "A": b"upper", "a": b"lower", "12:30.log": b"colon", "größe": b"umlaut"}
    with fake_node() as node:
        outputs = [{"attempt": 1, "rank": 0, "ok": True, **node.add(files)}]
        record = {"id": JOB, "state": "completed", "attempt": 1, "finished_at": time.time(), "nodes": 1}
        node.records[JOB] = record | {"outputs": outputs}
        for _ in range(2):  # the second one finds the files in place
            done = p2pctl(tmp_path, "--url", node.url, "fetch", JOB, "./results")
            assert done.returncode == 0, done.stderr
    fetched = [path.read_bytes() for path in (tmp_path / "results").rglob("*") if path.is_file()]
    assert sorted(fetched) == sorted(files.values())
    assert (tmp_path / "results/out/model.bin").exists()


def test_fetch_appends_the_new_lines_of_a_log(tmp_path: Path) -> None:
    log = b"epoch 1\n" * 1_000
    with fake_node() as node:
        for content in (log, log + b"epoch 2\n" * 1_000):
            outputs = [{"attempt": 1, "rank": 0, "ok": True, **node.add({"train.log": content})}]
            record = {"id": JOB, "state": "completed", "attempt": 1, "finished_at": time.time(), "nodes": 1}
            node.records[JOB] = record | {"outputs": outputs}
            done = p2pctl(tmp_path, "--url", node.url, "fetch", JOB, "./results")
            assert done.returncode == 0, done.stderr
            assert (tmp_path / "results/train.log").read_bytes() == content


def test_sparse_file_is_uploaded_with_all_its_data(tmp_path: Path) -> None:
    with (tmp_path / "replay.bin").open("wb") as file:
        file.write(BINARY * 3)  # its data crosses the starts of several chunks
        file.seek(60 << 20)
        file.write(b"end")
    content = (tmp_path / "replay.bin").read_bytes()
    with fake_node() as node:
        (expected,) = node.trees[node.add({"replay.bin": content})["root"]].entries
    assert [entry.content for entry in scan(tmp_path).tree.entries] == [expected.content]
    with (tmp_path / "replay.bin").open("rb") as file:
        assert read_sparse(file.fileno(), CHUNK_BYTES, CHUNK_BYTES) == content[CHUNK_BYTES : 2 * CHUNK_BYTES]


def test_folder_is_locked_by_one_fetch_at_a_time(tmp_path: Path) -> None:
    for _ in range(2):  # the lock is released
        with portable.lock_folder(tmp_path), pytest.raises(BlockingIOError), portable.lock_folder(tmp_path):
            pass


def test_unreachable_node_gives_exit_code_3(tmp_path: Path) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        done = p2pctl(tmp_path, "--url", f"http://127.0.0.1:{not_listening.getsockname()[1]}", "jobs")
    assert done.returncode == 3, done.stderr
