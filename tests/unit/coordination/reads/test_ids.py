"""``/job_ids``: prefix search for jobs and arrays, compared with a full scan."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.jobs.ids import new_ids
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import Queue, new_job


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    queue = Queue(str(tmp_path / "state.db"))
    yield queue
    queue.state.close()


@pytest.fixture
def reader(queue: Queue) -> Iterator[QueueReader]:
    reader = QueueReader(queue.state._path)
    yield reader
    reader.close()


def test_only_ids_are_matched_and_only_by_prefix(queue: Queue, reader: QueueReader) -> None:
    draw = random.Random(5)
    jobs = [new_ids(draw.randrange(1 << 45), 1, draw.randbytes)[0] for _ in range(200)]
    arrays = jobs[::10]
    for id in jobs:
        more = {"array": "0-3"} if id in arrays else {}
        queue.submit(
            new_job(id, kind=jobs[0][:5], group=jobs[1][:5], spec=b'{"command":["%s"]}' % jobs[2].encode(), **more)
        )
    prefixes = {id[:length] for id in jobs[:40] for length in (1, 2, 3, 9, 20, 21)} | {
        "",
        "zzz",
        f"{arrays[0]}.",
        "%",
        "_",
    }
    for prefix in sorted(prefixes):
        wanted = sorted((id for id in jobs if id.startswith(prefix)), reverse=True)
        for limit in (1, 5, 300):
            found, more = reader.ids(prefix, limit)
            assert ([job["id"] for job in found], more) == (wanted[:limit], len(wanted) > limit), prefix
    (whole,), _ = reader.ids(jobs[3], 5)
    assert whole == {"id": jobs[3], "number": 8, "name": None, "kind": jobs[0][:5], "state": "pending"}


def test_array_is_returned_without_its_members(queue: Queue, reader: QueueReader) -> None:
    queue.submit(new_job("a" * 21, array="0-19999"), new_job("a" * 20 + "b"))
    asked: list[str] = []
    connection = reader._db
    connection.set_exec_trace(lambda cursor, sql, values: asked.append(sql) is None)
    found, more = reader.ids("aa", 5)
    connection.set_exec_trace(None)
    assert ([job["id"] for job in found], more) == (["a" * 20 + "b", "a" * 21], False)
    assert len(asked) < 30, "the members are not read"
