"""Which node ``p2pctl node stop`` means when it is given no flags."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from config.settings import default_node_id, load
from p2p.cli.main import main


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("p2p.cli.commands.node._health", lambda _: None)
    monkeypatch.setattr("p2p.cli.local_node.folder", lambda: tmp_path / "local")
    (tmp_path / "config").mkdir()
    (tmp_path / "config/cluster.yaml").write_text("{}")  # so that a node in the checkout is never meant


@contextmanager
def node(name: str, *, has_lock: bool = True) -> Iterator[subprocess.Popen[bytes]]:
    (folder := Path("data", name)).mkdir(parents=True)
    (folder / "raft.db").touch()
    with (
        (folder / "node.lock").open("w") as lock,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=lock if has_lock else None) as process,
    ):
        print(process.pid, file=lock, flush=True)
        yield process


def test_only_node_of_the_folder_is_stopped(capsys: pytest.CaptureFixture[str]) -> None:
    with node("gpu-a"):
        assert main(["node", "stop"]) == 0
    assert capsys.readouterr().out == "node gpu-a has stopped\n"


def test_several_nodes_are_named_and_keep_running(capsys: pytest.CaptureFixture[str]) -> None:
    with node("gpu-a") as first, node("gpu-b") as second:
        assert (main(["node", "stop"]), first.poll(), second.poll()) == (1, None, None)
    assert "--node-id: gpu-a, gpu-b" in capsys.readouterr().err


def test_node_is_not_stopped_in_place_of_a_default_one_without_a_journal() -> None:
    Path("data", default_node_id()).mkdir(parents=True)
    with node("gpu-a") as process:
        assert (main(["node", "stop"]), process.poll()) == (1, None)


def test_named_node_of_the_checkout_is_not_stopped_from_another_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    in_checkout = {flags: load(flags) for flags in [(), ("--node-id", "gpu-a")]}
    monkeypatch.setattr("p2p.cli.commands.node._settings", lambda flags: in_checkout[tuple(flags or ())])
    with node("gpu-a") as process:
        monkeypatch.chdir("config")
        assert (main(["node", "stop"]), process.poll()) == (1, None)


@pytest.mark.parametrize("name", ["gpu-b", default_node_id()], ids=["own id", "hostname"])
def test_node_is_not_stopped_in_place_of_a_named_one(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv("P2P_NODE_ID", name)
    with node("gpu-a") as process:
        assert (main(["node", "stop"]), process.poll()) == (1, None)


def test_pid_of_a_node_on_another_machine_gets_no_signal() -> None:
    with node("gpu-a", has_lock=False) as process:
        assert (main(["node", "stop"]), process.poll()) == (1, None)
