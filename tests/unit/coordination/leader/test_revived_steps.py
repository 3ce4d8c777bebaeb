"""A retry revives the steps that were cancelled because of the job, and no others."""

from __future__ import annotations

import pytest

from coordination.access.callers import CALLER, Caller, Role
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.submission import Submission
from coordination.queue import commands as c
from coordination.reads import cancelled_steps
from coordination.releases import PREVIOUS_LEVEL
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import leading


class Pipeline(LeaderWithWorkers):
    def step(self, id, *needs, user="ann", **body):
        submission = Submission(Kinds({}, {}), 0, batch=False)
        submission.add({"command": ["true"], "max_attempts": 1, "depends_on": list(needs), **body})
        job = submission.finish()[0][0]
        job = job._replace(id=id, spec=job.spec[:-1] + b',"user":"%s"}' % user.encode())
        self.apply(c.Submit(self.clock.now, (job,), "", "", bounded=True))

    def end(self, id, *, ok=False):
        (job,) = self.apply(c.Claim(self.clock.now, "n1", (c.Pick(self.reader.job(id)["number"], None),)))
        done = c.AttemptDone(id, job.attempt, "n1", ok, None, None if ok else "boom", int(not ok), True, 1, "exit")
        self.apply(c.Finish(self.clock.now, (done,)))

    def states(self, *ids):
        return [(self.reader.job(id) or self.reader.array(id))["state"] for id in ids]

    async def retry(self, id):
        return await self.dispatcher.operator.retry(id, key="")


@pytest.fixture
async def steps(tmp_path, monkeypatch):
    monkeypatch.setattr(cancelled_steps, "SCAN_LIMIT", 2)
    async with leading(Pipeline(str(tmp_path / "state.db"))) as leader:
        leader.step("a")
        yield leader


async def test_retry_revives_a_chain_through_an_array_in_order(steps):
    steps.step("b", "a")
    steps.step("grid", "b", array="1-2")
    steps.step("c", "grid")
    steps.end("a")
    assert await steps.retry("a") == ["b", "grid", "c"]
    for id in ("a", "b", "grid.1", "grid.2"):
        assert steps.states("c") == ["waiting"]
        steps.end(id, ok=True)
    assert steps.states("grid", "c") == ["completed", "pending"]


async def test_revived_steps_are_cancelled_again_by_a_second_failure(steps):
    steps.step("grid", "a", array="1-2")
    steps.step("c", "grid")
    for _ in range(2):
        steps.end("a")
        assert steps.states("grid", "c") == ["cancelled"] * 2
        assert await steps.retry("a") == ["grid", "c"]


async def test_steps_that_were_cancelled_for_another_reason_stay_cancelled(steps):
    steps.step("other")
    for id, need in (("unwanted", "a"), ("after-unwanted", "unwanted"), ("after-other", "other")):
        steps.step(id, need)
    steps.step("handler", "a:failed")
    await steps.dispatcher.operator.cancel(["unwanted"], "not needed", key="")
    for id in ("a", "other", "handler"):
        steps.end(id, ok=id == "handler")
    assert await steps.retry("a") == []


@pytest.mark.parametrize("array", [None, "1-2"])
@pytest.mark.parametrize("order", ["ab", "ba"])
async def test_step_with_two_failed_dependencies_is_revived_with_the_second(steps, order, array):
    steps.step("b")
    steps.step("both", "a", "b", array=array)
    steps.step("last", "both")
    steps.end("a")
    steps.end("b")
    assert [await steps.retry(id) for id in order] == [[], ["both", "last"]]


async def test_retry_of_all_failed_runs_revives_the_step_after_their_array(steps):
    steps.step("grid", array="1-2")
    steps.step("c", "grid")
    steps.end("grid.1")
    steps.end("grid.2")
    retry = steps.dispatcher.operator.retry_failed(kind=None, group=None, array="grid", max_age_ms=9, limit=9)
    assert await retry == (2, ["c"])


async def test_member_revives_only_their_own_steps(steps):
    steps.step("own", "a")
    steps.step("foreign", "a", user="bob")
    steps.end("a")
    CALLER.set(Caller("ann", Role.MEMBER, "token"))
    assert await steps.retry("a") == ["own"]


def test_previous_release_gets_an_entry_that_it_can_read():
    assert c.encode(c.RetryMany(1, ("a",), revives=True), PREVIOUS_LEVEL) == c.encode(c.RetryMany(1, ("a",)))
