"""Which checkpoints of running jobs are sent to the leader, and when."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.queue.commands import Began
from coordination.scheduling.fit import Offer
from p2p.job_folder.small_files import MAX_CHECKPOINT_BYTES
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.to_leader.checkpoints import BATCH_BYTES, INTERVAL_SECONDS, Checkpoints


class Node:
    """A node's jobs, with a manual clock and a leader that records what it receives."""

    def __init__(self, folder: Path) -> None:
        self.place = Allocations("n1", Offer(node="n1", cpus=64), folder, 64)
        self.now = 1_000.0
        self.entries: list[dict[str, Any]] = []
        self.refuses = False
        self._checkpoints = Checkpoints(self._take, lambda: self.now)

    async def _take(self, saved: tuple[Began, ...]) -> None:
        if self.refuses:
            raise Refused(503, "nobody is known to lead")
        self.entries.append({item.id: json.loads(item.checkpoint or b"null") for item in saved})

    def run(self, name: str, **told: Any) -> LocalJob:
        job = self.place.add({"id": name, "attempt": 1, "requires": {}, **told})
        job.phase, job.started_ms = Phase.RUNNING, 5
        job.folder.mkdir()
        return job

    def look(self, seconds: float = 0) -> list[dict[str, Any]]:
        """Advance the clock by `seconds` and return the entries that are sent."""
        self.now += seconds
        self.entries.clear()
        news = self._checkpoints.due(self.place.jobs.values())
        if news:
            asyncio.run(self._checkpoints.send(news))
        return list(self.entries)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def save(job: LocalJob, text: str) -> None:
    """Replace the checkpoint atomically, so that it is a new file each time."""
    written = job.folder / "new"
    written.write_text(text)
    written.rename(job.folder / "checkpoint.json")


def test_checkpoint_that_is_rewritten_with_the_same_size_and_time_is_sent(node: Node) -> None:
    path = node.run("a").folder / "checkpoint.json"
    for step in (1, 2):
        path.write_text(json.dumps({"step": step}))
        os.utime(path, (1, 1))
        assert node.look(INTERVAL_SECONDS) == [{"a": {"step": step}}]


def test_first_checkpoint_is_sent_immediately_and_the_next_a_minute_later(node: Node) -> None:
    job = node.run("a")
    assert node.look() == []
    save(job, '{"step": 1}')
    assert node.look() == [{"a": {"step": 1}}]
    save(job, '{"step": 2}')
    assert node.look(5) == []
    save(job, '{"step": 3}')
    assert node.look(INTERVAL_SECONDS - 5) == [{"a": {"step": 3}}]
    assert node.look(INTERVAL_SECONDS) == []


def test_half_written_checkpoint_is_not_sent(node: Node) -> None:
    job = node.run("a")
    save(job, '{"step": 1')
    assert node.look() == []
    save(job, '{"step": 1}')
    assert node.look() == [{"a": {"step": 1}}]


def test_oversized_checkpoint_is_reported_once_it_stops_changing(node: Node) -> None:
    job = node.run("a")
    save(job, json.dumps("x" * MAX_CHECKPOINT_BYTES))
    assert (node.look(), job.heartbeat.checkpoint_problem) == ([], "")
    assert (node.look(5), job.heartbeat.checkpoint_problem) == ([], "checkpoint.json is larger than 65536 bytes")
    save(job, "1")
    assert (node.look(5), job.heartbeat.checkpoint_problem) == ([{"a": 1}], "")


def test_checkpoint_of_the_previous_attempt_is_not_sent_again(node: Node) -> None:
    job = node.run("a", checkpoint={"step": 1})
    save(job, '{"step": 1}')
    assert node.look() == []
    save(job, '{"step": 2}')
    assert node.look() == [{"a": {"step": 2}}]


def test_jobs_of_one_node_share_an_entry(node: Node) -> None:
    early, late = node.run("early"), node.run("late")
    save(early, "1")
    assert node.look() == [{"early": 1}]
    save(late, "1")
    assert node.look(INTERVAL_SECONDS / 3) == [{"late": 1}]
    for job in (early, late):
        save(job, "2")
    assert node.look(INTERVAL_SECONDS * 2 / 3) == [{"early": 2, "late": 2}]


def test_checkpoints_beyond_the_batch_limit_go_in_the_next_entry(node: Node) -> None:
    long = json.dumps("x" * (MAX_CHECKPOINT_BYTES - 100))
    for n in range(BATCH_BYTES // MAX_CHECKPOINT_BYTES + 2):
        save(node.run(f"j{n}"), long)
    told = [len(entry) for _ in range(3) for entry in node.look()]
    assert told == [BATCH_BYTES // MAX_CHECKPOINT_BYTES, 2]


def test_only_rank_0_of_a_gang_sends_checkpoints(node: Node) -> None:
    for rank in range(2):
        save(node.run(f"g{rank}", gang={"rank": rank}), str(rank))
    described = {"id": "old", "attempt": 1, "requires": {}, "members": [{"worker": "n1", "rank": 1, "gpus": []}]}
    old = node.place.adopt("old", 1, ClaimedSpec(described))
    old.phase, old.started_ms = Phase.RUNNING, 5
    old.folder.mkdir()
    save(old, "1")
    assert node.look() == [{"g0": 0}]


def test_rejected_checkpoint_is_sent_again(node: Node) -> None:
    save(node.run("a"), "1")
    node.refuses = True
    with pytest.raises(Refused):
        node.look()
    node.refuses = False
    assert node.look() == [{"a": 1}]
