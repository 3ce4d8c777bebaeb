"""A client that polls for results gets every finished job in order, even if jobs finish while it reads."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coordination.reads import ended_jobs
from coordination.reads.ended_jobs import EndedJobCursor, mark_of
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import Queue, new_job

Read = Callable[..., list[str]]


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    queue = Queue(str(tmp_path / "state.db"))
    yield queue
    queue.state.close()


@pytest.fixture
def reader(queue: Queue, tmp_path: Path) -> Iterator[QueueReader]:
    reader = QueueReader(str(tmp_path / "state.db"))
    yield reader
    reader.close()


class Waiter:
    """A client that continues reading from its cursor."""

    def __init__(self, reader: QueueReader, **filters: str) -> None:
        self._reader, self._filters = reader, filters
        self.mark, self.came = str(EndedJobCursor()), list[str]()

    def read(self, limit: int = 100, ids: list[str] | None = None) -> list[str]:
        found, mark = self._reader.ended(mark_of(self.mark), limit, filters=self._filters, ids=ids)
        self.mark = str(mark)
        self.came += [record["id"] for record in found]
        return [record["id"] for record in found]


def end(queue: Queue, *ids: str, ok: bool = True) -> None:
    for id in ids:
        queue.claim(id)
        queue.finish(id, ok=ok, retryable=False)


def test_jobs_are_returned_in_finishing_order_for_every_final_state(queue: Queue, reader: QueueReader) -> None:
    queue.submit(*map(new_job, ("a", "b", "c", "d")))
    waiter = Waiter(reader)
    assert waiter.read() == []
    end(queue, "c")
    queue.now += 5
    end(queue, "a", ok=False)
    assert waiter.read() == ["c", "a"]
    queue.now += 5
    queue.cancel("d")
    assert waiter.read() == ["d"]
    assert waiter.read() == []


def test_job_finishing_in_the_millisecond_of_the_cursor_is_not_missed(queue: Queue, reader: QueueReader) -> None:
    queue.submit(*map(new_job, ("a", "b", "c")))
    waiter = Waiter(reader)
    end(queue, "b")
    assert waiter.read() == ["b"]
    end(queue, "a")  # its number is smaller
    assert waiter.read() == ["a", "b"], "a duplicate is better than a miss"
    end(queue, "c")
    assert waiter.read() == ["c"]
    assert waiter.read() == []


def test_jobs_finished_in_one_millisecond_can_span_pages(queue: Queue, reader: QueueReader) -> None:
    ids = [f"j{n}" for n in range(7)]
    queue.submit(*map(new_job, ids))
    queue.cancel(*ids)
    waiter = Waiter(reader)
    assert [waiter.read(limit=3) for _ in range(4)] == [ids[:3], ids[3:6], ids[6:], []]


def test_cursor_advances_past_jobs_that_the_filter_excludes(
    queue: Queue, reader: QueueReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ended_jobs, "SCAN_LIMIT", 2)
    queue.submit(*(new_job(f"x{n}") for n in range(5)), new_job("mine", group="sweep"), new_job("bad", group="sweep"))
    end(queue, *(f"x{n}" for n in range(5)), "mine")
    end(queue, "bad", ok=False)
    waiter = Waiter(reader, grp="sweep")
    assert [waiter.read() for _ in range(4)] == [[], [], ["mine"], ["bad"]]
    assert Waiter(reader, grp="sweep", state="failed").read() == ["bad"]


def test_array_id_selects_its_members(queue: Queue, reader: QueueReader) -> None:
    queue.submit(new_job("before"), new_job("arr", array="1-3"), new_job("after"))
    end(queue, "before", "arr.2", "after", "arr.1")
    waiter = Waiter(reader)
    assert waiter.read(ids=["arr", "after"]) == ["arr.1", "arr.2", "after"]
    assert Waiter(reader).read(ids=["arr.2"]) == ["arr.2"]
    with pytest.raises(KeyError, match="nobody"):
        waiter.read(ids=["arr", "nobody"])


def test_every_job_is_returned_under_any_interleaving(queue: Queue, reader: QueueReader) -> None:
    for seed in range(20):
        dice, ids = random.Random(seed), [f"{seed}-{n}" for n in range(12)]
        queue.submit(*map(new_job, ids))
        waiter, left = Waiter(reader), dice.sample(ids, len(ids))
        while left:
            match dice.randrange(4):
                case 0:
                    waiter.read(limit=dice.randint(1, 4))
                case 1:
                    queue.now += dice.randrange(2)
                case _:
                    end(queue, left.pop(), ok=dice.random() < 0.7)
        while waiter.read(limit=5):
            pass
        assert set(ids) <= set(waiter.came), f"seed {seed}"


@pytest.mark.parametrize("text", ["", "yesterday", "1-2", "-1", "1e9", "²", "1-2-3-4"])
def test_invalid_cursor_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="unix seconds, or the `cursor`"):
        mark_of(text)


def test_cursor_may_be_a_timestamp() -> None:
    assert mark_of("1700000000.5") == EndedJobCursor(1_700_000_000_500)
    assert mark_of(str(EndedJobCursor(5, 6, 7))) == EndedJobCursor(5, 6, 7)
