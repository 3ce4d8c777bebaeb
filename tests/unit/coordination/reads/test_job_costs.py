"""Finding one job by name, or one page of jobs, takes SQLite the same number of steps however old the cluster is."""

from __future__ import annotations

import json

import pytest

from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.reads.ended_jobs import EndedJobCursor, EndedJobs
from coordination.reads.job_list import JobListQuery
from coordination.reads.job_names import NameSearch
from tests.unit.coordination.drive import Queue, connection, new_job
from tests.unit.coordination.queue.test_query_plans import steps

FEW, MANY = 20, 400


def named(execute, name):
    search = NameSearch(None, name)
    while search.step(execute):
        pass
    return [job["id"] for job in search.result["jobs"]]


def listed(execute, **filters):
    query = JobListQuery(execute, lambda id: {"id": id}, lambda id: {"id": id})
    return [row["id"] for row in query.page(filters, 3)[0]]


def ended(execute):
    found, _ = EndedJobs(execute, lambda id: {"id": id}).page(EndedJobCursor(), 1_000, spans=[(1, 1)])
    return [row["id"] for row in found]


READS = {
    "name": (lambda execute: named(execute, "oldest"), ["old"]),
    "component": (lambda execute: named(execute, "learner"), ["old"]),
    "shown name of an array": (lambda execute: named(execute, "run 1-2"), ["pair"]),
    "user": (lambda execute: listed(execute, user="ann"), ["old"]),
    "new user": (lambda execute: listed(execute, user="newcomer"), []),
    "end of an old job": (ended, ["old"]),
    "page behind an array": (listed, ["sweep", "last", "pair"]),
}


def spec(**fields):
    return json.dumps({"command": ["true"], **fields}).encode()


def aged(count):
    queue = Queue()
    jobs = [new_job("old", spec=spec(name="oldest", user="ann", component={"name": "learner", "job": "old"}))]
    jobs += [new_job(f"j{n}", spec=spec(name=f"play {n}", user="bob")) for n in range(count)]
    jobs += [new_job("pair", array="1-2", spec=spec(name=f"run {PLACEHOLDER}"))]
    jobs += [new_job("last"), new_job("sweep", array=f"1-{count}")]
    for job in jobs:
        queue.submit(job)
        queue.now += 1
        queue.cancel(job.id)
        while queue.state.is_behind:
            queue.wake()
    return queue.state


@pytest.fixture(scope="module")
def states():
    return {count: aged(count) for count in (FEW, MANY)}


@pytest.mark.parametrize("name", READS)
def test_read_costs_the_same_with_many_finished_jobs(states, name):
    read, expected = READS[name]

    def cost(state):
        assert read(connection(state).execute) == expected
        return steps(state, lambda: read(connection(state).execute))

    assert cost(states[MANY]) <= cost(states[FEW]) + 10


def test_spec_that_sqlite_cannot_parse_does_not_stop_the_queue():
    queue = Queue()
    queue.submit(new_job("deep", spec=b'{"name":"x","component":null,"params":' + b"[" * 1001 + b"]" * 1001 + b"}"))
    queue.cancel("deep")
    assert queue.states("deep") == ["cancelled"]
