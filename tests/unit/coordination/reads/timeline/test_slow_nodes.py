"""A node is called slow only for runs that are comparable with faster ones elsewhere."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import DAY, T0, Queue, new_job

GRID = {"command": ["train"], "params": {}}


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    made = Queue(str(tmp_path / "state.db"))
    yield made
    made.state.close()


def ran(queue: Queue, id: str, node: str, pace: float = 0, *, since: int = 0, seconds: int = 100, **facts: Any) -> None:
    """Runs one attempt. Without a pace it completes the job."""
    (claimed,) = queue.claim(id, worker=node)
    started = T0 + since * 1000
    times = {"started": started, "ended": started + seconds * 1000, "noted": started + seconds * 1000}
    facts = {"nodes": [node], "gpu": "1 x H100", **times, **({"paces": {"loss": pace}} if pace else {}), **facts}
    queue.apply(c.NoteAttempts(T0, (c.AttemptNote(id, claimed.attempt, json.dumps(facts)),)))
    queue.finish(id, ok=not pace, attempt=claimed.attempt, worker=node)


def submit(queue: Queue, id: str, spec: dict[str, Any], **changes: Any) -> None:
    queue.submit(new_job(id, spec=json.dumps(spec).encode(), max_attempts=9, **changes))


def slow(queue: Queue, now: int = T0) -> list[str]:
    reader = QueueReader(queue.state._path)
    try:
        return [row["says"] for row in reader.timelines.slow_nodes(now)]
    finally:
        reader.close()


@pytest.mark.parametrize(
    ("more", "gpu", "is_named"),
    [
        ({"grid": {"seed": ["1", "2", "3", "4"]}}, "1 x H100", True),
        ({"grid": {"seed": ["1", "2", "3", "4"]}}, "1 x T4", False),
        ({"grid": {"width": ["1", "2", "3", "4"]}}, "1 x H100", False),
        ({}, "1 x H100", False),
    ],
    ids=["seeds", "a smaller GPU", "a hyperparameter", "an index"],
)
def test_members_are_compared_only_if_they_differ_by_seed_on_the_same_gpu(
    queue: Queue, more: dict[str, Any], gpu: str, is_named: bool
) -> None:
    submit(queue, "g", {**GRID, **more}, array="0-3")
    for index, (node, pace) in enumerate([("n1", 10), ("n2", 11), ("n3", 4), ("n3", 4)]):
        ran(queue, f"g.{index}", node, pace, **({"gpu": gpu} if node == "n3" else {}))
    said = (
        "2 of 2 comparable runs were about 2.5 times slower on n3 than on other nodes with 1 x H100; for example, "
        "job g.3 made 4 steps/s on n3, and 10 elsewhere"
    )
    assert [text.replace("g.2", "g.3") for text in slow(queue)] == [said] * is_named
    assert slow(queue, T0 + 8 * DAY) == []


@pytest.mark.parametrize(("nodes", "is_named"), [("abab", True), ("aabb", False), ("ab", False)])
def test_job_that_slows_down_over_time_names_no_node(queue: Queue, nodes: str, is_named: bool) -> None:
    submit(queue, "j", {"command": ["train"]})
    for n, node in enumerate(nodes):
        ran(queue, "j", node, 10 if node == "a" else 3, since=200 * n)
    assert bool(slow(queue)) == is_named
    reader = QueueReader(queue.state._path)
    notes = reader.timelines.of_job(reader.job("j"), T0)["notes"]
    reader.close()
    assert notes[-1] == f"attempt {len(nodes)}: the job made 3 steps/s on b, and 10 elsewhere with the same GPU model"


@pytest.mark.parametrize(("code", "is_named"), [("aaaa", True), ("abab", False)])
def test_reruns_of_the_same_code_are_compared_by_duration(queue: Queue, code: str, is_named: bool) -> None:
    for n, root in enumerate(code):
        submit(queue, f"j{n}", {"command": ["train"], "working_dir": root * 64, "name": f"run {n}"})
        ran(queue, f"j{n}", f"n{n % 2}", since=1_000 * n, seconds=600 if n % 2 else 300)
    assert ["took 10 min on n1, and 5 min elsewhere" in text for text in slow(queue)] == [True] * is_named
