"""The cost of a command does not grow with the queue: every hot statement has an index, and claims take constant
work."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from coordination.queue import commands as c
from coordination.queue.database import statements
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from tests.support.queues import open_queue
from tests.unit.coordination.drive import T0, connection, new_job

# These statements scan whole tables on purpose. Only the table of `ahead` grows with the number of jobs, and that query
# runs on the reader's thread when a user inspects one pending job.
SMALL = {
    "ahead": "jobs",
    "counts": "counts",
    "counts_by_kind": "counts",
    "totals": "totals",
    "workers": "w",
    "shape_counts": "c",
    "keys_beyond": "keys",
    "nodes": "nodes",
    "schedules": "schedules",
}
GIVEN = {("insert_alike", "SCAN CONSTANT ROW"), ("insert_alike", "SCAN own")}  # steps through its own VALUES


@pytest.fixture(scope="module")
def empty() -> QueueState:
    return open_queue()


@pytest.mark.parametrize("name", sorted(statements()))
def test_statement_uses_an_index(empty: QueueState, name: str) -> None:
    statement = statements()[name]
    numbered = set(re.findall(r"\?(\d+)", statement))
    values = (1,) * (len(numbered) or statement.count("?"))
    plan = [str(row[3]) for row in connection(empty).execute(f"EXPLAIN QUERY PLAN {statement}", values)]
    for step in plan:
        assert "TEMP B-TREE" not in step, f"{name} sorts: {step}"
        scanned = re.match(r"SCAN (\w+)\b(?! VIRTUAL TABLE)", step)  # virtual tables are list parameters
        if (name, step) in GIVEN:
            continue
        assert scanned is None or SMALL.get(name) == scanned[1], f"{name} reads a whole table: {step}"


def steps(state: QueueState, work: Callable[[], Any], interval: int = 1) -> int:
    """Return the number of SQLite VM instructions that `work` takes, in units of `interval`."""
    n = 0

    def count() -> bool:
        nonlocal n
        n += 1
        return False

    connection(state).set_progress_handler(count, interval)
    try:
        work()
    finally:
        connection(state).set_progress_handler(None)
    return n


def filled(n: int) -> QueueState:
    state = open_queue()
    jobs = [new_job(f"j{k}", priority=k % 100, requires=f'{{"gpus":{k % 5}}}') for k in range(n)]
    state.apply_batch([(1, 1, c.encode(c.Submit(T0, tuple(jobs), "", "")))])
    waiting = tuple(new_job(f"w{k}", not_before_ms=T0 + 1_000 + k) for k in range(n))
    state.apply_batch([(2, 1, c.encode(c.Submit(T0, waiting, "", "")))])
    return state


@pytest.fixture(scope="module")
def small() -> QueueState:
    return filled(10)


@pytest.fixture(scope="module")
def large() -> QueueState:
    return filled(3_000)


def choose(state: QueueState) -> list[int]:
    return [head.seq for lane in state.lanes.changed(2).lanes for head in lane.heads]


def step(state: QueueState, command: c.Command) -> Any:
    return state.apply_batch([(state.applied_index + 1, 1, c.encode(command))])[0][0]


def a_life(state: QueueState) -> dict[str, int]:
    """The cost of each command in the life of one job, in the presence of all the others."""
    seq = choose(state)[0]
    (job,) = [(job := step(state, c.Claim(T0, "w", (c.Pick(seq, None),))))]
    id = job[0].id
    done = c.AttemptDone(id, 2, "w", True, None, None, 0, True, 0, "exit")
    return {
        "choose": steps(state, lambda: choose(state)),
        "release": steps(state, lambda: step(state, c.Release(T0, (id,), "why"))),
        "claim": steps(state, lambda: step(state, c.Claim(T0, "w", (c.Pick(seq, None),)))),
        "begin": steps(state, lambda: step(state, c.Begin(T0, "w", (c.Began(id, 2, T0),)))),
        "finish": steps(state, lambda: step(state, c.Finish(T0, (done,)))),
        "wake": steps(state, lambda: step(state, c.Wake(T0 + 1_001, 2))),
        "submit": steps(state, lambda: step(state, c.Submit(T0, (new_job(f"late{seq}"),), "key", "d"))),
        "clear": steps(state, lambda: step(state, c.Clear(T0, 1 << 40, False, 2))),
        "prune": steps(state, lambda: step(state, c.Prune(T0, ("completed", "cancelled"), T0 + 9_999, -1, 1))),
    }


def test_cost_of_a_command_does_not_grow_with_the_queue(small: QueueState, large: QueueState) -> None:
    few, many = a_life(small), a_life(large)
    assert min(few.values()) > 10, "the instruction counter works"
    grown = {name: (few[name], many[name]) for name in few if many[name] > 2 * few[name]}
    assert not grown


def test_the_counter_would_see_a_scan(small: QueueState, large: QueueState) -> None:
    scan = "SELECT count(*) FROM jobs WHERE timeout_ms = 1"
    costs = [steps(state, lambda state=state: connection(state).execute(scan).fetchall()) for state in (small, large)]
    assert costs[1] > 100 * costs[0]


def test_jobs_of_a_batch_are_written_together() -> None:
    """With one statement per job, statements would dominate the apply time of the largest batch."""
    state, statements = open_queue(), []
    connection(state).exec_trace = lambda cursor, statement, values: bool(statements.append(statement)) or True
    step(state, c.Submit(T0, tuple(new_job(f"j{k}", requires=f'{{"gpus":{k % 5}}}') for k in range(200)), "key", "d"))
    assert state.pending_total == 200
    assert 20 < len(statements) < 100


def chain(n: int) -> list[c.NewJob]:
    return [new_job("root"), *(new_job(f"j{k}", depends_on=(f"j{k - 1}" if k else "root",)) for k in range(n - 1))]


def fan_out(n: int) -> list[c.NewJob]:
    return [new_job("root"), *(new_job(f"j{k}", depends_on=("root",)) for k in range(n - 1))]


def diamond(n: int) -> list[c.NewJob]:
    """A thousand that wait for the root, one that waits for them, and so on."""
    jobs = [new_job("root")]
    while len(jobs) < n:
        width = min(999, n - len(jobs) - 1) or 1
        last = jobs[-1].id
        layer = [new_job(f"j{len(jobs)}.{k}", depends_on=(last,)) for k in range(width)]
        jobs += [*layer, new_job(f"d{len(jobs)}", depends_on=tuple(job.id for job in layer))]
    return jobs


def settle(jobs: list[c.NewJob], end: str) -> int:
    """Return the cost of the command that finishes the root, in hundreds of instructions."""
    state = open_queue()
    step(state, c.Submit(T0, tuple(jobs), "", ""))
    if end == "cancelled":
        cost = steps(state, lambda: step(state, c.Cancel(T0, ("root",), "enough")), interval=100)
    else:
        ok = end == "completed"
        (root,) = step(state, c.Claim(T0, "w", (c.Pick(1, None),)))
        done = c.AttemptDone(root.id, 1, "w", ok, None, None, 0 if ok else 1, False, 0, "exit")
        cost = steps(state, lambda: step(state, c.Finish(T0, (done,))), interval=100)
    assert state.unfinished_total == (len(jobs) - 1 if end == "completed" else 0)
    return cost


@pytest.mark.parametrize("end", ["completed", "failed", "cancelled"])
@pytest.mark.parametrize("shape", [chain, fan_out, diamond])
def test_cost_of_finishing_a_root_is_linear_in_its_dependents(shape: Callable[[int], list[c.NewJob]], end: str) -> None:
    small, large = settle(shape(150), end), settle(shape(1_200), end)
    assert large < 10 * small


def test_reader_runs_every_query_on_a_real_file(tmp_path: Path) -> None:
    """Each named query runs once, so a statement that SQLite cannot plan fails here and not in production."""
    path = str(tmp_path / "state.db")
    state = open_queue(path)
    step(state, c.Submit(T0, (new_job("a", max_attempts=1), new_job("b"), new_job("c", not_before_ms=T0 + 5)), "", ""))
    step(state, c.Claim(T0, "w", (c.Pick(1, '["GPU-1"]'), c.Pick(2, None))))
    step(state, c.Finish(T0 + 1, (c.AttemptDone("a", 1, "w", False, None, "boom", 3, True, T0, "exit"),)))
    reader = QueueReader(path)
    (failure,) = reader.recent_failures(5)
    assert (failure["id"], failure["error"], failure["exit_code"], failure["failed_at"]) == (
        "a",
        "boom",
        3,
        (T0 + 1) / 1000,
    )
    assert [row.job for row in reader.held()] == ["b"]
    assert reader.next_due_ms() == T0 + 5
    assert reader.oldest_pending_ms() is None
    assert reader.last_completion_ms() is None
    assert reader.last_seq() == 3
    assert reader.applied() == (1, 3)
    assert [tuple(book) for book in reader.workers()] == [("w", 0, 1, 1)]
    assert {(state, n) for state, _, _, n in reader.counts()} == {("failed", 1), ("claimed", 1), ("waiting", 1)}
    assert reader.shapes() == []
    assert reader.totals()[("command", "submitted")] == 3
    assert (T0 // 60_000, "command", "failed", 1) in reader.ends_since(T0 // 60_000)
    record = reader.job("a")
    assert record is not None
    assert [step["state"] for step in record["history"]] == ["pending", "claimed", "running", "failed"]
    page, cursor = reader.jobs(filters={"state": "claimed"}, limit=10, before=None)
    assert ([job["id"] for job in page], cursor) == (["b"], None)
    page, cursor = reader.jobs(filters={"kind": "command", "grp": "default"}, limit=2, before=None)
    assert [job["id"] for job in page] == ["c", "b"]
    assert [job["id"] for job in reader.jobs(filters={}, limit=2, before=cursor)[0]] == ["a"]
    reader.close()
    state.close()
