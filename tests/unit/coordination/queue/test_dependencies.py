"""Jobs with many dependencies: their cost, and the bound on the work of each entry."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.submission import LISTED, Submission
from coordination.queue import commands as c
from coordination.queue import dependencies
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from tests.support.seeds import seeds
from tests.unit.coordination.drive import T0, Queue, connection, dump, new_job


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    made = Queue(str(tmp_path / "state.db"))
    yield made
    made.state.close()


def submit(queue: Queue, bodies: list[dict[str, Any]]) -> list[str]:
    """Submit the jobs as the leader does and return their ids."""
    submission = Submission(Kinds({}, {}), queue.now, batch=True)
    for body in bodies:
        submission.add({"command": ["true"], **body})
    jobs, lists = submission.finish(lists=True)
    answer = queue.apply(c.Submit(queue.now, jobs, "", "", bounded=True, lists=lists))
    assert isinstance(answer, dict), answer
    ids: list[str] = answer["ids"]
    return ids


def settle(queue: Queue) -> int:
    """Apply the entries that the leader writes while work is left, and return their number."""
    n = 0
    while queue.state.is_behind:
        queue.wake()
        n += 1
    return n


def count(queue: Queue, what: str) -> int:
    (n,) = connection(queue.state).execute(f"SELECT count(*) FROM {what}").fetchone()
    assert isinstance(n, int)
    return n


def work(queue: Queue, *ids: str, ok: bool = True) -> None:
    queue.claim(*ids)
    for id in ids:
        queue.finish(id, ok=ok, retryable=False)


def test_barrier_needs_a_linear_number_of_dependency_rows(queue: Queue) -> None:
    first = submit(queue, [{}] * 300)
    second = submit(queue, [{"depends_on": first}] * 200)
    third = submit(queue, [{"depends_on": first}])  # the same list, in an entry of its own
    assert count(queue, "deps") == 300 + 201
    assert count(queue, "lists") == 1
    assert len(queue.entries[1][2]) < 100 * 500, "the entry names each of the 300 once"
    work(queue, *first[:-1])
    assert set(queue.states(*second, *third)) == {"waiting"}
    work(queue, first[-1])
    assert set(queue.states(*second, *third)) == {"pending"}
    assert count(queue, "deps") == 0


def test_record_lists_dependencies_and_counts_the_unfinished_ones(queue: Queue, tmp_path: Path) -> None:
    first = submit(queue, [{}] * 12)
    (dependent, other) = submit(queue, [{"depends_on": first}, {"depends_on": first[:2]}])
    work(queue, first[0])
    reader = QueueReader(str(tmp_path / "state.db"))
    records = {id: reader.job(id) or {} for id in (dependent, other)}
    assert (records[dependent]["depends_on"], records[dependent]["unfinished_dependencies"]) == (first, 11)
    assert (records[other]["depends_on"], records[other]["unfinished_dependencies"]) == (first[:2], 1)
    assert "depends_on_list" not in records[dependent]
    reader.close()


def test_dependency_list_may_contain_batch_references(queue: Queue) -> None:
    ids = submit(queue, [{}] * 10 + [{"depends_on": [f"#{n}" for n in range(10)]}] * 2)
    work(queue, *ids[:10])
    assert queue.states(*ids[10:]) == ["pending", "pending"]


def test_failure_cancels_all_dependents_and_is_named_in_their_reason(queue: Queue) -> None:
    first = submit(queue, [{}] * 10)
    second = submit(queue, [{"depends_on": first}] * 3)
    (last,) = submit(queue, [{"depends_on": second[:1]}])
    work(queue, first[3], ok=False)
    assert set(queue.states(*second, last)) == {"cancelled"}
    assert queue.column(second[0], "reason") == f"dependency {first[3]} failed"
    assert count(queue, "deps") == 0
    (late,) = submit(queue, [{"depends_on": first}])
    assert queue.column(late, "reason") == f"dependency {first[3]} failed"

    queue.retry(first[3])
    queue.retry(second[0])
    assert queue.states(second[0]) == ["waiting"]
    queue.claim(first[3])
    queue.finish(first[3], attempt=2)
    work(queue, *(id for id in first if id != first[3]))
    assert queue.states(second[0], second[1]) == ["pending", "cancelled"]


def test_list_is_pruned_with_the_last_job_that_uses_it(queue: Queue) -> None:
    first = submit(queue, [{}] * 10)
    second = submit(queue, [{"depends_on": first}] * 2)
    queue.cancel(*second)
    queue.prune("cancelled", limit=1)
    assert count(queue, "lists") == 1
    queue.prune("cancelled")
    assert count(queue, "lists") == 0
    assert count(queue, "deps") == 0


def test_many_dependents_are_released_over_several_entries(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 10)
    (first,) = submit(queue, [{}])
    second = submit(queue, [{"depends_on": [first]}] * 25)
    work(queue, first)
    assert queue.states(*second).count("pending") == 10
    assert queue.prune("completed") == 1, "pruning selects it"
    assert queue.has(first), "but keeps it until all dependents are released"
    assert settle(queue) == 1
    assert set(queue.states(*second)) == {"pending"}


def test_dependents_not_yet_cancelled_keep_waiting_if_the_failure_is_retried(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 10)
    first = submit(queue, [{}] * 10)
    second = submit(queue, [{"depends_on": first}] * 25)
    work(queue, first[0], ok=False)
    assert queue.states(*second).count("cancelled") == 9  # the list is one of the ten
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 0)
    queue.retry(first[0])
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 10)
    settle(queue)
    assert queue.states(*second).count("waiting") == 16
    queue.claim(first[0])
    queue.finish(first[0], attempt=2)
    work(queue, *first[1:])
    settle(queue)
    assert queue.states(*second).count("pending") == 16


def graph(random: Random, jobs: int) -> list[c.Needs]:
    """Return random dependencies for each job, by position."""
    return [
        c.Needs(tuple(f"j{random.randrange(n)}" for _ in range(random.choice([0, 1, 2, 5]))) if n else (), (n,))
        for n in range(jobs)
    ]


@seeds(4, in_campaign=8)
def test_final_states_do_not_depend_on_the_work_limit_per_entry(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Random graphs are submitted in batches and finish in random order. Narrow limits, wide limits and the first
    release's entries must all run and cancel the same jobs."""
    ends = []
    for released, read in ((1 << 20, 1 << 20), (3, 4), (2, 1), (None, None)):
        random = Random(seed)
        if released is not None:
            monkeypatch.setattr(dependencies, "MOST_RELEASED", released)
            monkeypatch.setattr(dependencies, "MOST_READ", read)
        queue = Queue()
        needs = graph(random, 40)
        for at in range(0, 40, 10):
            batch = needs[at : at + 10]
            if released is None:
                queue.submit(*(new_job(f"j{at + n}", depends_on=command.ids) for n, command in enumerate(batch)))
            else:
                lists = tuple(c.Needs(command.ids, (n,)) for n, command in enumerate(batch) if command.ids)
                jobs = tuple(new_job(f"j{at + n}") for n in range(10))
                queue.apply(c.Submit(T0, jobs, "", "", bounded=True, lists=lists))
            for _ in range(5):
                settle(queue)
                ready = [
                    id
                    for (id,) in connection(queue.state).execute(
                        "SELECT id FROM jobs WHERE state = 'pending' ORDER BY seq"
                    )
                ]
                if ready:
                    work(queue, random.choice(ready), ok=random.random() < 0.8)
        settle(queue)
        while ready := [
            id for (id,) in connection(queue.state).execute("SELECT id FROM jobs WHERE state = 'pending' ORDER BY seq")
        ]:
            work(queue, ready[0])
            settle(queue)
        ends.append(queue.states(*(f"j{n}" for n in range(40))))
        assert set(ends[-1]) <= {"completed", "failed", "cancelled"}
        assert queue.rows("deps") == []
        queue.state.close()
    assert ends[1:] == ends[:-1]


def test_unfinished_dependency_work_survives_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 2)
    monkeypatch.setattr(dependencies, "MOST_READ", 2)
    queue = Queue(str(tmp_path / "state.db"))
    first = submit(queue, [{}] * 3)
    second = submit(queue, [{"depends_on": [id]} for id in first] + [{"depends_on": first[:1]}] * 6)
    work(queue, first[0])
    assert queue.state.is_behind
    before = dump(queue.state)
    queue.state.close()
    queue.state = QueueState(str(tmp_path / "state.db"))
    assert dump(queue.state) == before
    assert queue.state.is_behind
    settle(queue)
    assert queue.states(*second) == ["pending", "waiting", "waiting", *["pending"] * 6]
    queue.state.close()


def test_work_counts_as_deferred_until_readers_can_see_it(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 2)
    first = submit(queue, [{}])
    submit(queue, [{"depends_on": first}] * 3)
    queue.cancel(*first)
    before_commit = []

    def entries() -> Iterator[tuple[int, int, bytes]]:
        yield len(queue.entries) + 1, 1, c.encode(c.Wake(queue.now, 1))
        before_commit.append(queue.state.is_behind)

    queue.state.apply_batch(entries())
    assert before_commit == [True]
    assert not queue.state.is_behind


def test_array_waits_for_dependencies_that_are_resolved_later(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MOST_READ", 0)
    first = submit(queue, [{}] * 2)
    (array,) = submit(queue, [{"array": "1-2", "depends_on": first}])
    monkeypatch.setattr(dependencies, "MOST_READ", 10)
    settle(queue)
    assert not queue.has(f"{array}.1")
    work(queue, *first)
    settle(queue)
    assert queue.states(f"{array}.1", f"{array}.2") == ["pending", "pending"]


def test_submission_without_lists_keeps_the_dependencies_in_each_job() -> None:
    submission = Submission(Kinds({}, {}), T0, batch=True)
    for n in range(LISTED + 1):
        submission.add({"command": ["true"], "depends_on": [f"#{before}" for before in range(n)]})
    jobs, lists = submission.finish()
    assert lists == ()
    assert list(jobs[-1].depends_on) == json.loads(jobs[-1].spec)["depends_on"] == [job.id for job in jobs[:-1]]


# -- :ended and :failed ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("end", "ok", "state", "reason"),
    [
        ("ended", True, "pending", None),
        ("ended", False, "pending", None),
        ("failed", False, "pending", None),
        ("failed", True, "cancelled", "dependency {} did not fail"),
    ],
)
@pytest.mark.parametrize("before", [True, False], ids=["named before it ends", "named after it"])
def test_job_may_wait_for_any_final_state_or_for_a_failure(
    queue: Queue, end: str, ok: bool, state: str, reason: str | None, before: bool
) -> None:
    (first,) = submit(queue, [{}])
    if not before:
        work(queue, first, ok=ok)
    (clean_up,) = submit(queue, [{"depends_on": [f"{first}:{end}"]}])
    if before:
        assert queue.states(clean_up) == ["waiting"]
        work(queue, first, ok=ok)
    assert queue.states(clean_up) == [state]
    assert queue.column(clean_up, "reason") == (reason and reason.format(first))
    assert count(queue, "deps") == 0


def test_cancelled_dependent_satisfies_ended_and_failed_conditions(queue: Queue) -> None:
    ids = submit(
        queue, [{}, {"depends_on": ["#0"]}, {"depends_on": ["#1:ended"]}, {"depends_on": ["#1:failed", "#0:ended"]}]
    )
    queue.cancel(ids[0])
    assert queue.states(*ids) == ["cancelled", "cancelled", "pending", "pending"]


def test_ended_condition_works_for_arrays_and_in_lists(queue: Queue) -> None:
    (array,) = submit(queue, [{"array": "1-2"}])
    named = [f"{array}:ended", *submit(queue, [{}] * 10)]
    (last,) = submit(queue, [{"depends_on": named}])
    work(queue, f"{array}.1", ok=False)
    work(queue, f"{array}.2", *named[1:])
    settle(queue)
    assert queue.states(last) == ["pending"]


def test_dependents_of_a_failure_are_released_over_several_entries(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "MOST_RELEASED", 3)
    (first,) = submit(queue, [{}])
    second = submit(queue, [{"depends_on": [f"{first}:failed"]}] * 8)
    work(queue, first, ok=False)
    assert queue.prune("failed") == 1
    assert queue.has(first)
    settle(queue)
    assert set(queue.states(*second)) == {"pending"}


def test_unknown_condition_error_lists_the_valid_ones(queue: Queue) -> None:
    (first,) = submit(queue, [{}])
    answer = queue.apply(c.Submit(queue.now, (new_job("x", depends_on=(f"{first}:done",)),), "", "", bounded=True))
    assert answer.detail.endswith("after an id there may be :ended or :failed")
