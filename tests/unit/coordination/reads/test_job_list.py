"""The job list for users: one row per array, ordered by running, waiting and finished, with complete pagination."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coordination.reads import job_list
from coordination.reads.ended_jobs import EndedJobCursor
from coordination.reads.job_list import FIRST, place_of
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import MINUTE, Queue, new_job

Look = Callable[..., list[str]]


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    queue = Queue(str(tmp_path / "state.db"))
    yield queue
    queue.state.close()


@pytest.fixture
def look(queue: Queue, tmp_path: Path) -> Iterator[Look]:
    """Return a function that collects the ids from all pages."""
    reader = QueueReader(str(tmp_path / "state.db"))

    def all_pages(limit: int = 100, **filters: str) -> list[str]:
        found: list[str] = []
        after = FIRST
        while True:
            page, next_ = reader.list.page(filters, limit, after)
            assert len(page) <= limit
            found += [str(record["id"]) for record in page]
            if next_ is None:
                return found
            after = place_of(str(next_))

    yield all_pages
    reader.close()


def run(queue: Queue, *ids: str, ok: bool | None = None) -> None:
    for id in ids:
        queue.claim(id)
        queue.begin(id)
        if ok is not None:
            queue.now += MINUTE
            queue.finish(id, ok=ok, retryable=False)


def test_order_is_running_then_waiting_then_most_recently_finished(queue: Queue, look: Look) -> None:
    queue.submit(new_job("long"), new_job("short"), new_job("runs"), new_job("broken"), new_job("waits"))
    queue.submit(new_job("later", not_before_ms=queue.now + MINUTE), new_job("runs-too"))
    run(queue, "runs", "runs-too")
    run(queue, "short", ok=True)
    run(queue, "broken", ok=False)
    run(queue, "long", ok=True)
    for limit in (1, 2, 100):
        assert look(limit) == ["runs-too", "runs", "later", "waits", "long", "broken", "short"]
    assert look(state="failed") == ["broken"]
    assert look(1, state="completed") == ["long", "short"]


def test_an_array_is_one_row_in_each_state_that_a_member_is_in(queue: Queue, look: Look) -> None:
    queue.submit(new_job("x"), new_job("sweep", array="1-900"), new_job("y"), new_job("next", array="1-3", kind="k"))
    assert look() == ["next", "y", "sweep", "x"]
    run(queue, "sweep.1", ok=True)
    run(queue, "sweep.2", ok=False)
    run(queue, "sweep.3", "x")
    assert look() == ["sweep", "x", "next", "y"]
    for state in ("running", "pending", "completed", "failed"):
        assert look(state=state)[-1 if state == "pending" else 0] == "sweep"
    assert look(kind="k") == ["next"]
    assert look(kind="command", state="pending") == ["y", "sweep"]
    queue.cancel("sweep", "next")
    while queue.state.is_behind:
        queue.wake()
    assert look(2) == ["x", "y", "next", "sweep"]
    assert look(state="cancelled") == ["next", "sweep"]


def test_pages_have_no_gaps_or_duplicates(queue: Queue, look: Look, monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(5)
    expected = set()
    for n in range(60):
        size = draw.choice([0, 0, 1, 7])
        queue.submit(new_job(f"j{n}", array=f"1-{size}" if size else "", group=draw.choice("ab")))
        expected.add(f"j{n}")
        for id in [f"j{n}.{k}" for k in range(1, size + 1)] if size else [f"j{n}"]:
            if draw.random() < 0.7:
                run(queue, id, ok=draw.choice([True, False, None]))
    whole = look()
    assert (len(whole), set(whole)) == (60, expected)
    for limit in (1, 3, 7):
        assert look(limit) == whole
    monkeypatch.setattr(job_list, "SCAN_LIMIT", 4)
    assert look(5) == whole, "short pages"
    assert set(look(grp="a")) | set(look(grp="b")) == expected


def test_remaining_time_of_an_array_is_estimated_from_its_members(queue: Queue, tmp_path: Path) -> None:
    queue.submit(new_job("a", array="1-12"))
    reader = QueueReader(str(tmp_path / "state.db"))

    def left() -> float | None:
        record = reader.array("a")
        assert record is not None
        return record["seconds_left"] if record["seconds_left"] is None else float(record["seconds_left"])

    run(queue, "a.1", "a.2")
    assert left() is None, "none has completed"
    run(queue, "a.3", "a.4", ok=True)
    assert left() == 60 * (8 / 2 + 0.5)
    following = reader.next_member("a")
    assert following is not None
    assert following["id"] == "a.5"
    reader.close()


@pytest.mark.parametrize("cursor", ["", "1", "3.0.1", "1.0.x", "1.0.1 ", "1.0.٣", "1.0." + "9" * 17])
def test_invalid_cursor_is_rejected(cursor: str) -> None:
    with pytest.raises(ValueError, match="cursor"):
        place_of(cursor)


def test_jobs_and_arrays_are_selected_by_their_owner(
    queue: Queue, look: Look, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.reads.reader.SEARCH_SECONDS", float("inf"))  # load must not end the search
    ann, bob = b'{"command":["true"],"user":"ann"}', b'{"command":["true"],"params":{"user":"ann"},"user":"bob"}'
    queue.submit(new_job("a", spec=ann), new_job("b", spec=bob), new_job("unowned"))
    queue.submit(new_job("as", spec=ann, array="1-9%1"), new_job("bs", spec=bob, array="1-2"))
    run(queue, "a", "b", ok=False)
    assert look(1, user="ann") == ["as", "a"]
    assert look(user="an") == []
    reader = QueueReader(str(tmp_path / "state.db"))
    assert reader.owners(["b", "unowned", "as", "as.1", "as.9", "unknown"]) == {
        "b": "bob", "unowned": None, "as": "ann", "as.1": "ann", "as.9": "ann",
    }  # fmt: skip
    assert [job["id"] for job in reader.jobs(filters={"user": "ann"}, limit=9, before=None)[0]] == ["as.1", "a"]
    assert [job["id"] for job in reader.ended(EndedJobCursor(), 9, filters={"user": "bob"})[0]] == ["b"]
    assert [job["id"] for job in reader.ids("", 9, "bob")[0]] == ["bs", "b"]
    failed, _ = reader.failed(kind=None, group=None, array=None, since_ms=0, until=(1 << 60, 0), limit=9, user="ann")
    assert failed == ["a"]
    reader.close()
