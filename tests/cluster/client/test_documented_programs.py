"""Programs may rewrite files between calls, and may store the job of an executor's future."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from coordination.errors import InvalidInput
from p2p import Client
from p2p.client.calls import Failed
from p2p.client.own_writes import unrecorded
from tests.support.nodes import NEVER


def test_rewritten_file_arrives_while_edited_source_stays_pinned(running_node, tmp_path):
    def read(_=None):
        return Path("config.txt").read_text(), Path("train.py").read_text()

    client = Client(running_node.url, working_dir=tmp_path)
    (tmp_path / "train.py").write_text("original")
    (tmp_path / "config.txt").write_text("1")
    first = client.submit(read)
    with unrecorded():  # as by someone else
        (tmp_path / "train.py").write_text("edited")
    (tmp_path / "config.txt").write_text("2")
    second = client.map(read, [0])
    (tmp_path / "config.txt").write_text("3")
    with client.executor(1) as pool:
        third = pool.submit(read).result(NEVER)
    assert [first.result(NEVER), *second.result(NEVER), third] == [(value, "original") for value in "123"]
    with client.executor(1, warm=False) as pool:
        for value in "45":
            (tmp_path / "config.txt").write_text(value)
            assert pool.submit(read).result(NEVER) == (value, "original")


def test_job_of_an_executors_future_has_the_calls_result(running_node):
    client = Client(running_node.url, working_dir=None)
    with client.executor(1, initializer=int, idle_seconds=NEVER) as pool:
        calls = [pool.submit(pow, 2, n) for n in (3, 4)]
        assert [call.result(NEVER) for call in calls] == [8, 16]
        assert [client.job(call.job).result(0) for call in calls] == [8, 16]
    (stored,) = {call.job.encode().decode() for call in calls}
    assert client.job(stored).result(NEVER) == [8, 16]
    with pytest.raises(InvalidInput, match="only once a worker has taken its call"):
        client.job("")


def test_stored_id_of_a_worker_gives_a_small_result_and_explains_a_large_one(running_node):
    client = Client(running_node.url, working_dir=None)
    with client.executor(1) as executor, client.executor(1) as other:
        calls = [executor.submit(bytes, 3), other.submit(os.urandom, 100_000)]
    small, large = (client.job(call.job.encode().decode()) for call in calls)
    assert small.result(NEVER) == bytes(3)
    with pytest.raises(Failed, match=r"completed as an executor's worker.*warm=False"):
        large.result(NEVER)
