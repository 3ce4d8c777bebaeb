"""``scripts/start``: starting a node in the background and reporting its state."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import IO

import psutil
import pytest

from config import contexts
from p2p import background
from tests.support import forked
from tests.support.cli import environment
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.fake_driver import H100, FakeDriver
from tests.support.processes import wait_ended


@pytest.fixture
def place(tmp_path: Path) -> Iterator[NodeProcess]:
    """A folder and port for a node. The node and its runner are stopped at teardown."""
    node = NodeProcess(tmp_path)
    yield node
    lock = tmp_path / "data/n1/node.lock"
    if lock.exists() and lock.read_text().strip():
        os.kill(int(lock.read_text()), signal.SIGTERM)
        wait_until(lambda: not answers(node))
    node.destroy()


@pytest.fixture
def inside(place: NodeProcess, monkeypatch: pytest.MonkeyPatch) -> NodeProcess:
    """Like `place`, for calling `background.main` in this process. The node is started as a fork."""

    def begin(command: Sequence[str], *, stdin: int, stdout: IO[bytes], stderr: IO[bytes], **_: object) -> forked.Fork:
        with Path(os.devnull).open("rb") as nothing:
            streams = [nothing.fileno(), stdout.fileno(), stderr.fileno()]
            return forked.nodes[0].begin(command[2:], streams, env=environment(), cwd=place.folder)

    monkeypatch.chdir(place.folder)
    monkeypatch.setattr(background, "subprocess", SimpleNamespace(Popen=begin, DEVNULL=subprocess.DEVNULL))
    monkeypatch.setattr(background, "_start_respawn", lambda *_: None)
    return place


def answers(node: NodeProcess) -> bool:
    try:
        return node.request("GET", "/ready")[0] == 200
    except OSError:
        return False


def flags(node: NodeProcess) -> list[str]:
    return ["--no-populate", "--node-id", "n1", "--port", str(node.port)]


def test_node_offers_only_its_visible_gpus_and_says_so(place: NodeProcess, tmp_path: Path) -> None:
    driver = FakeDriver(tmp_path / "driver", [H100] * 4)
    env = environment() | driver.env | {"CUDA_VISIBLE_DEVICES": "2,3"}
    command = [sys.executable, "-m", "p2p.background", *flags(place)]
    started = subprocess.check_output(command, cwd=place.folder, env=env, text=True, timeout=2 * HUNG)
    assert [gpu["uuid"] for gpu in place.request("GET", "/gpus")[1]["gpus"]] == driver.uuids[2:]
    for output in (started, p2pctl("nodes", "gpus", via=place).out, p2pctl("cluster", "doctor", via=place).out):
        assert "offers 2 of 4 GPUs, because it was started with CUDA_VISIBLE_DEVICES=2,3" in output
    assert "CUDA_VISIBLE_DEVICES=2,3 " in place.request("GET", "/nodes")[1]["nodes"]["n1"]["resources"]["start"]


def test_start_returns_when_the_node_is_ready_and_is_idempotent(
    place: NodeProcess, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Runs the command in a real subprocess."""
    command = [sys.executable, "-m", "p2p.background", *flags(place)]
    first = subprocess.run(
        command, cwd=place.folder, env=environment(), capture_output=True, text=True, timeout=2 * HUNG
    )
    assert first.returncode == 0, first.stderr
    assert "node n1 is ready" in first.stdout
    pid = (place.folder / "data/n1/node.lock").read_text().strip()
    assert f"process {pid}" in first.stdout
    assert answers(place)
    assert os.getsid(int(pid)) != os.getsid(0), "the node must not get the terminal's SIGHUP"
    monkeypatch.chdir(place.folder)
    assert background.main(flags(place)) == 0
    assert "already" in capsys.readouterr().out
    assert (place.folder / "data/n1/node.lock").read_text().strip() == pid

    os.kill(int(pid), signal.SIGKILL)
    again = wait_until(lambda: (lock := place.folder / "data/n1/node.lock").read_text().strip() != pid and lock)
    wait_until(lambda: answers(place))
    keeper = psutil.Process(int(again.read_text())).parent()
    assert keeper is not None
    os.kill(int(again.read_text()), signal.SIGTERM)
    wait_ended([keeper])  # a node that exits cleanly is not restarted
    assert not answers(place)


def test_start_reports_a_node_that_waits_for_peers(inside: NodeProcess, capsys: pytest.CaptureFixture[str]) -> None:
    assert background.main([*flags(inside), "--peers", f"127.0.0.1:{inside.port},127.0.0.1:1"]) == 0
    told = capsys.readouterr().out
    assert "node n1 runs: waiting" in told
    assert "127.0.0.1:1" in told


def test_start_prints_the_error_of_a_node_that_exits_immediately(
    inside: NodeProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    (inside.folder / "data").write_text("not a folder")
    assert background.main(flags(inside)) == 1
    told = capsys.readouterr().err
    assert "the node exited immediately" in told
    assert f"cannot create the folder {inside.folder}/data/n1" in told


def test_start_reports_a_port_in_use(inside: NodeProcess, capsys: pytest.CaptureFixture[str]) -> None:
    (inside.folder / "cluster.yaml").write_text("start_wait_seconds: 0.5\n")
    with socket.create_server(("127.0.0.1", inside.port)):
        assert background.main([*flags(inside), "--config", "cluster.yaml"]) == 1
    assert f"port {inside.port} is still in use" in capsys.readouterr().err


@pytest.mark.parametrize(("wrong", "names"), [(["--port", "0"], "--port"), (["--priority", "5000"], "priority")])
def test_start_rejects_a_bad_flag_like_the_node_does(
    wrong: list[str], names: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert background.main(wrong) == 2
    assert names in capsys.readouterr().err


def test_start_reports_an_unwritable_log_directory(inside: NodeProcess, capsys: pytest.CaptureFixture[str]) -> None:
    (inside.folder / "file").write_text("not a folder")
    assert background.main([*flags(inside), "--log-dir", "file/logs"]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert "--log-dir" in line


def test_ctrl_c_during_start_leaves_the_node_running_and_prints_its_pid(
    inside: NodeProcess, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lock = inside.folder / "data/n1/node.lock"

    def interrupted(*_: object) -> bool:
        wait_until(lambda: lock.exists() and bool(lock.read_text().strip()))
        raise KeyboardInterrupt

    monkeypatch.setattr(background, "_answers", interrupted)
    assert background.main(flags(inside)) == 130
    assert f"kill {lock.read_text().strip()}" in capsys.readouterr().err
    wait_until(lambda: answers(inside))


def test_start_warns_that_a_single_node_survives_no_failure(
    inside: NodeProcess, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "READY_SECONDS", HUNG)
    assert background.main(flags(inside)) == 0
    assert "the cluster cannot survive a failure: only n1 votes" in capsys.readouterr().out


def test_start_says_that_the_populator_adds_jobs(inside: NodeProcess, capsys, monkeypatch) -> None:
    monkeypatch.setattr(background, "READY_SECONDS", HUNG)
    (jobs := inside.folder / "jobs.yaml").write_text("kinds: {games: {command: ['true'], populate: {pending: 1}}}")
    assert background.main([*flags(inside)[1:], "--no-worker", "--jobs-file", str(jobs)]) == 0
    assert "it keeps the queue filled with games jobs" in capsys.readouterr().out


@pytest.mark.campaign("variants")
def test_start_of_the_last_node_returns_once_all_three_vote(
    inside: NodeProcess, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node that is started last is not the founder, so it first has to wait for that one."""
    monkeypatch.setattr(background, "READY_SECONDS", HUNG)
    monkeypatch.setattr(background, "VOTERS_SECONDS", HUNG)
    with ClusterProcesses(inside.folder / "others", 0) as others:
        nodes = [others.make("n2"), others.make("n3")]
        peers = ["--peers", f"{inside.address},{others.peers()}"]
        for node in nodes:
            node.flags += peers
            node.start(wait=False)
        wait_until(lambda: all(node.status() for node in nodes))
        assert background.main([*flags(inside), "--no-worker", *peers]) == 0
        assert inside.status()["voters"] == ["n1", "n2", "n3"]
    printed = capsys.readouterr().out
    assert "node n1 is ready" in printed and "cannot survive" not in printed


def test_start_names_the_current_context(inside: NodeProcess, capsys) -> None:
    contexts.save("lab", ["https://127.0.0.1:1"], None, None)
    assert background.main(flags(inside)) == 0
    said = capsys.readouterr()
    assert "p2pctl uses the context 'lab'" in said.out
