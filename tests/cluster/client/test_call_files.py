"""An executor's calls bring back their files, and run the modules that the program had loaded when it made them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from p2p import Client
from p2p.client.warm import channel, session, wire
from tests.cluster.client.test_executor import run_script
from tests.support.nodes import NEVER


@pytest.mark.parametrize(("warm", "working_dir"), [(True, "."), (True, None), (False, ".")])
def test_files_are_there_when_the_result_arrives(running_node, tmp_path, monkeypatch, caplog, warm, working_dir):
    monkeypatch.chdir(tmp_path)
    Path("train.py").touch()
    contents = {"small.pt": b"1", "large.pt": os.urandom(2 << 20), "empty": b""}
    with Client(running_node.url, working_dir=working_dir).executor(1, warm=warm, cpus=0.1) as pool:
        calls = {name: pool.submit(Path(name).write_bytes, content) for name, content in contents.items()}
        for name, call in calls.items():
            call.result(NEVER)
            assert Path(name).read_bytes() == contents[name]
    assert {path.name for path in tmp_path.iterdir()} == {"train.py", *contents}
    assert caplog.messages == []


def test_later_studies_update_the_ignored_files_of_earlier_ones(running_node, tmp_path, caplog):
    (tmp_path / ".gitignore").write_text("models/\n")
    first, second = (Client(running_node.url, working_dir=tmp_path) for _ in range(2))
    for number, client in enumerate([first, first, second]):
        with client.executor(1, cpus=0.1) as pool:
            pool.submit(os.system, f"mkdir -p models; echo {number} >> models/a").result(NEVER)
    assert ((tmp_path / "models/a").read_text(), caplog.messages) == ("0\n1\n2\n", [])


def test_connection_that_breaks_during_a_download_appends_once(running_node, tmp_path, monkeypatch):
    def append(data):
        with Path("log").open("ab") as file:
            file.write(data)

    def lose_second_read(self, *message):
        if message[0] == wire.READ and next(reads) == 1:
            raise channel.Broken
        send(self, *message)

    send, reads, data = channel.WorkerChannel.send, iter(range(100)), os.urandom(2 << 20)
    monkeypatch.setattr(channel.WorkerChannel, "send", lose_second_read)
    monkeypatch.setattr(session, "READ_BYTES", 1 << 20)
    (tmp_path / "log").write_bytes(b"first")
    with Client(running_node.url, working_dir=tmp_path).executor(1, cpus=0.1) as pool:
        list(pool.map(append, [data, b"last"], timeout=NEVER))
    assert (tmp_path / "log").read_bytes() == b"first" + data + b"last"


@pytest.mark.parametrize("warm", [True, False])
def test_reload_reaches_later_calls_but_not_waiting_ones(running_node, tmp_path, warm):
    (tmp_path / "loss.py").write_text("WEIGHT = 1\ndef weight(): return WEIGHT\n")
    program = f"""
import importlib, os, loss
from p2p import Client
with Client().executor(1, warm={warm}, cpus=0.1) as pool:
    calls = [pool.submit(loss.weight) for _ in range(2)]
    os.system("echo WEIGHT = 20 >> loss.py")
    importlib.reload(loss)
    calls.append(pool.submit(loss.weight))
    print([call.result() for call in calls])
"""
    done = run_script(running_node, tmp_path, program)
    assert (done.stdout, done.stderr) == ("[1, 1, 20]\n", "")
