"""The leader advances training loops without repeating or losing an iteration, whenever leadership changes."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.daemon_types import DaemonState
from coordination.errors import OutcomeUnknown
from coordination.jobs.kinds import EXAMPLE, Kind, Kinds
from coordination.jobs.training_loops import TrainingLoop
from coordination.leader.auto_submit import iterations
from coordination.leader.auto_submit.training_loops import KEPT_VERSIONS, REMEDY, REPORTED_SECONDS, TrainingLoopRunner
from coordination.leader.files.holders import FilesReport
from coordination.queue import commands as c
from coordination.queue.tables.definition import Applied
from coordination.queue.tables.files import Outputs
from coordination.reads.files.names import NameVersion
from coordination.unified_queue_populator import Populator
from tests.unit.coordination.leader.harness import LeaderWithWorkers

LOOP: dict[str, Any] = {
    "jobs": [{"command": ["play"]}, {"command": ["learn", "{iteration}"], "depends_on": ["#0"], "max_attempts": 1}],
    "until": {"iteration": 4, "accuracy": 0.9},
    "on_failure": "pause",
}


class Site(LeaderWithWorkers):
    """A cluster with training loops, and successive leaders on the same queue."""

    def __init__(self, path: str, loops: dict[str, Any]) -> None:
        super().__init__(path)
        self.loops = {name: TrainingLoop.model_validate(loop) for name, loop in loops.items()}
        self.roots: list[str] = []
        self.runner = TrainingLoopRunner(self.dispatcher)

    async def lead(self) -> None:
        """Start a new leader, which inherits only the queue."""
        self.dispatcher.end_term()
        self.dispatcher = self.successor()
        self.dispatcher.kinds = Kinds({}, {}, loops=self.loops)
        self.runner = TrainingLoopRunner(self.dispatcher)
        await self.dispatcher.begin_term()
        await self.dispatcher.declare_work()
        self.report()

    def report(self) -> None:
        """Report the files that the node has."""
        self.dispatcher.files.report(FilesReport("w", "life", 1, tuple(self.roots), whole=True))

    def jobs(self, *states: str) -> list[dict[str, Any]]:
        """Return the jobs in submission order."""
        page, _ = self.reader.jobs(filters={}, limit=1_000, before=None)
        return [job for job in reversed(page) if not states or job["state"] in states]

    def commands(self, *states: str) -> list[str]:
        return [" ".join(job["command"]) for job in self.jobs(*states)]

    def run_one(self, *, ok: bool = True, result: Any = None, leaves: bool = True, root: str = "") -> str:
        """Run the oldest pending job, which outputs the tree `root` (by default a new one)."""
        job = self.jobs("pending")[0]
        (claimed,) = self.apply(c.Claim(self.clock.now, "w", (c.Pick(job["number"], None),)))
        root = root or f"{len(self.roots) + 1:064x}"
        done = c.AttemptDone(
            job["id"], claimed.attempt, "w", ok, json.dumps(result).encode(), None if ok else "boom", 0 if ok else 1,
            False, 0, "exit", outputs=Outputs(root, 5, 1).packed(times="AAAA") if leaves else None,
        )  # fmt: skip
        assert self.apply(c.Finish(self.clock.now, (done,), projects=True, times=True)) == [None]
        if leaves:
            self.roots.append(root)
            self.report()
        return str(job["id"])

    def run_all(self, **last: Any) -> str:
        """Run both jobs of an iteration and return the root of the last job's output."""
        self.run_one()
        self.run_one(**last)
        return self.roots[-1]

    @property
    def versions(self) -> list[NameVersion]:
        return self.reader.files.versions("loops/x")

    @property
    def tags(self) -> list[str]:
        return [version.tags for version in self.versions]


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    site = Site(str(tmp_path / "state.db"), {"x": LOOP})
    await site.lead()
    yield site
    site.close()


async def test_each_iteration_continues_from_the_previous_one_until_the_limit(site: Site) -> None:
    roots = []
    for number in range(1, 5):
        assert await site.runner.turn() == 2
        assert await site.runner.turn() == 0
        assert site.commands("pending", "waiting") == ["play", f"learn {number}"]
        begun_with = [job["inputs"].get("state", {}).get("root") for job in site.jobs("pending", "waiting")]
        assert begun_with == [roots[-1] if roots else None] * 2
        assert site.runner.why["loops/x"].startswith(f"iteration {number} is under way")
        roots.append(site.run_all(result={"accuracy": number / 10}))
    assert await site.runner.turn() == 0
    assert [version.root for version in site.versions] == roots[::-1]
    assert site.tags == [
        "iteration-4 accuracy-0.4 done", "iteration-3 accuracy-0.3", "iteration-2 accuracy-0.2",
        "iteration-1 accuracy-0.1",
    ]  # fmt: skip
    assert site.runner.why == {"loops/x": "done after iteration 4; accuracy 0.4 of 0.9"}
    assert (site.runner.paused, {job["group"] for job in site.jobs()}) == ([], {"loops/x"})


async def test_state_has_the_modification_times_of_the_outputs(site: Site) -> None:
    await site.runner.turn()
    site.run_all()
    await site.runner.turn()
    assert [version.times for version in site.versions] == ["AAAA"]


async def test_loop_stops_when_a_result_reaches_its_target(site: Site) -> None:
    await site.runner.turn()
    site.run_all(result={"accuracy": 0.93})
    assert await site.runner.turn() == 0
    assert site.tags == ["iteration-1 accuracy-0.93 done"]


async def test_only_a_few_versions_are_kept(site: Site) -> None:
    site.loops["x"] = TrainingLoop.model_validate({**LOOP, "until": {}})
    await site.lead()
    for _ in range(KEPT_VERSIONS + 2):
        await site.runner.turn()
        site.run_all()
    await site.runner.turn()
    assert [version.version for version in site.versions] == [7, 6, 5, 4, 3]


# -- leader failures ---------------------------------------------------------------------------------------------------


async def test_next_leader_continues_the_loop_after_a_failure_at_any_entry(site: Site) -> None:
    """The leader dies after each journal entry, before it can propose the next one."""
    turns = 0
    while site.tags[:1] != ["iteration-4 done"]:
        proposed, propose = [], site.propose

        def once(body: bytes, proposed: list[bytes] = proposed, propose: Any = propose, **how: bool) -> Any:
            if proposed:
                raise ConnectionError("the leader is dead")
            proposed.append(body)
            return propose(body)

        site.propose = once  # type: ignore[method-assign]
        try:
            await site.runner.turn()
        except ConnectionError:
            pass
        site.propose = propose  # type: ignore[method-assign]
        await site.lead()
        if not proposed:
            site.run_one()
        turns += 1
        assert turns < 50
    assert site.commands() == [word for n in range(1, 5) for word in ("play", f"learn {n}")]
    assert {job["state"] for job in site.jobs()} == {"completed"}


async def test_submission_with_an_unknown_outcome_is_retried_idempotently(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The submission is applied late, and its first job finishes before the leader checks again."""
    submit, look = site.dispatcher.submitter.submit, site.reader.last_of_loop

    async def without_an_answer(*args: Any, **more: Any) -> Any:
        await submit(*args, **more)
        raise OutcomeUnknown("no answer in time")

    monkeypatch.setattr(site.dispatcher.submitter, "submit", without_an_answer)
    assert await site.runner.turn() == 0
    assert site.runner.paused == ["loop x cannot continue: no answer in time"]
    monkeypatch.setattr(site.dispatcher.submitter, "submit", submit)
    site.run_one()
    monkeypatch.setattr(site.reader, "last_of_loop", lambda group: None)
    assert await site.runner.turn() == 0
    monkeypatch.setattr(site.reader, "last_of_loop", look)
    assert (await site.runner.turn(), site.runner.paused) == (0, [])
    assert site.commands() == ["play", "learn 1"]


async def test_state_that_is_stored_late_is_stored_once(site: Site) -> None:
    """The leader missed the outcome of storing the state and checked again before the entry was applied."""
    await site.runner.turn()
    site.run_all()
    (left,) = site.jobs()[-1]["outputs"]

    def late() -> None:
        site.before_reading = lambda: None
        site.apply(c.PutFiles(site.clock.now, "loops/x", left["root"], 5, 1, "loop", ("iteration-1",), 0, 5))

    site.before_reading = late
    assert await site.runner.turn() == 2
    assert (site.commands("pending", "waiting"), site.tags) == (["play", "learn 2"], ["iteration-1"])


async def test_pruned_jobs_are_resubmitted_although_their_key_is_still_stored(site: Site) -> None:
    await site.runner.turn()
    site.run_one(ok=False)
    site.apply(c.Prune(site.clock.now, ("failed", "cancelled", "completed"), site.clock.now + 1, 0, 100))
    assert site.jobs() == []
    assert await site.runner.turn() == 2


async def test_new_leader_waits_for_file_reports(site: Site) -> None:
    await site.runner.turn()
    site.run_all()
    site.roots.clear()
    await site.lead()
    assert await site.runner.turn(force=True) == 0
    assert site.runner.why["loops/x"].startswith("waits: no node has reported the outputs of job")
    assert (site.runner.paused, site.versions) == ([], [])
    site.clock.advance(round(REPORTED_SECONDS * 1000))
    assert await site.runner.turn() == 0
    assert "no node has the outputs of job" in site.runner.paused[0]
    assert await site.runner.turn(force=True) == 2


async def test_loop_waits_for_the_report_of_new_outputs(site: Site) -> None:
    site.clock.advance(round(REPORTED_SECONDS * 1000))
    await site.runner.turn()
    site.run_all()
    for node in list(site.dispatcher.files.reported):
        site.dispatcher.files.forget(node)
    assert await site.runner.turn() == 0
    assert site.runner.why["loops/x"].startswith("waits: no node has reported")


# -- failures ----------------------------------------------------------------------------------------------------------


async def test_a_failed_iteration_pauses_until_it_is_forced(site: Site) -> None:
    await site.runner.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    for _ in range(3):
        assert await site.runner.turn() == 0
    sentence = f"loop x is paused in iteration 1: {failed} has failed: boom; {REMEDY}"
    assert site.runner.paused == [sentence]
    await site.lead()
    assert await site.runner.turn() == 0
    assert site.runner.paused == [sentence]
    assert await site.runner.turn(force=True) == 2
    assert site.runner.paused == []
    site.run_all()
    assert await site.runner.turn() == 2
    assert site.tags == ["iteration-1"]


async def test_loop_with_retry_repeats_an_iteration_after_a_growing_delay_across_leaders(site: Site) -> None:
    site.loops["x"] = TrainingLoop.model_validate({**LOOP, "on_failure": "retry"})
    await site.lead()
    await site.runner.turn()
    for delays in ((10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 3_600, 3_600), (10,)):
        for delay in delays:
            site.run_one(ok=False)
            await site.lead()
            site.clock.advance(delay * 1_000 - 1_000)
            assert await site.runner.turn() == 0
            assert "next in 1 s: " in site.runner.why["loops/x"]
            assert bool(site.runner.paused) == (delay >= 160)
            site.clock.advance(1_000)
            assert await site.runner.turn() == 2
        site.run_all()
        assert await site.runner.turn() == 2
    assert site.tags == ["iteration-2", "iteration-1"]


@pytest.mark.parametrize("is_applied_before_the_failure", [False, True])
async def test_changed_definition_repeats_a_failed_iteration_once(site: Site, is_applied_before_the_failure) -> None:
    await site.runner.turn()
    if not is_applied_before_the_failure:
        site.run_one(ok=False)
        assert await site.runner.turn() == 0
    site.loops["x"] = TrainingLoop.model_validate({"jobs": [{"command": ["fixed"]}], "on_failure": "pause"})
    await site.lead()
    if is_applied_before_the_failure:
        site.run_one(ok=False)
    assert await site.runner.turn() == 1
    assert site.commands("pending") == ["fixed"]
    site.run_one(ok=False)
    site.clock.advance(86_400_000)
    await site.lead()
    assert await site.runner.turn() == 0


async def test_iteration_of_release_0_5_is_repeated_after_a_later_definition_is_applied(site: Site) -> None:
    jobs = iterations.jobs_of("x", site.loops["x"], "loops/x/1/new", iterations.LoopProgress())
    await site.dispatcher.submitter.submit(jobs, batch=True, key="", digest="", user="loop x")
    site.run_one(ok=False)
    for after_ms, added in ((-1_000, 0), (1_000, 2)):
        site.dispatcher.definitions.applied = Applied(1, site.clock.now + after_ms, None, "", {})
        assert await site.runner.turn() == added


async def test_retrying_the_last_job_resumes_the_loop(site: Site) -> None:
    await site.runner.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    await site.runner.turn()
    await site.dispatcher.operator.retry(failed, key="")
    assert (await site.runner.turn(), site.runner.paused) == (0, [])
    site.run_one()
    assert await site.runner.turn() == 2


async def test_retrying_the_failed_job_restores_its_dependents(site: Site) -> None:
    await site.runner.turn()
    failed = site.run_one(ok=False)
    assert await site.runner.turn() == 0
    assert f"{failed} has failed: boom" in site.runner.paused[0]
    await site.dispatcher.operator.retry(failed, key="")
    assert (await site.runner.turn(), site.runner.paused) == (0, [])
    assert site.commands("pending", "waiting") == ["play", "learn 1"]
    site.run_all()
    assert await site.runner.turn() == 2


async def test_pause_message_names_the_failed_array_member(site: Site) -> None:
    play, learn = LOOP["jobs"]
    site.loops["x"] = TrainingLoop.model_validate(
        {**LOOP, "jobs": [{**play, "array": "1-2", "max_attempts": 1}, learn]}
    )
    await site.lead()
    await site.runner.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    assert failed.endswith(".2")
    assert await site.runner.turn() == 0
    assert f"{failed} has failed: boom; retry it" in site.runner.paused[0]
    await site.dispatcher.operator.retry(failed, key="")
    assert (await site.runner.turn(), site.runner.paused) == (0, [])
    site.run_all()
    assert await site.runner.turn() == 2


async def test_cancelled_job_pauses_the_loop(site: Site) -> None:
    await site.runner.turn()
    site.run_one()
    (learn,) = site.jobs("pending")
    await site.dispatcher.operator.cancel([learn["id"]], "enough", key="")
    assert await site.runner.turn() == 0
    assert f"{learn['id']} has been cancelled: enough" in site.runner.paused[0]


async def test_last_job_without_outputs_pauses_the_loop(site: Site) -> None:
    await site.runner.turn()
    site.run_all(leaves=False)
    assert await site.runner.turn() == 0
    assert "wrote nothing to $P2P_OUTPUT_DIR" in site.runner.paused[0]


async def test_a_loop_that_cannot_be_submitted_stops_no_other(site: Site) -> None:
    site.loops["a"] = TrainingLoop.model_validate({"jobs": [{"kind": "unheard-of"}]})
    await site.lead()
    assert await site.runner.turn() == 2
    (told,) = site.runner.paused
    assert told.startswith("loop a cannot continue: jobs[0].kind: there is no kind 'unheard-of'")


async def test_loop_that_is_behind_gets_more_weight(site: Site) -> None:
    site.loops |= {"y": site.loops["x"], "z": site.loops["x"]}
    await site.lead()
    site.dispatcher.placement._group_weights["loops/z"] = 7.0  # set by the configuration
    site.apply(c.PutFiles(site.clock.now, "loops/x", "f" * 64, 5, 1, "data", ("iteration-2",), 0, 0))
    await site.runner.turn()
    weights = site.dispatcher.rounds.planner.shares.weights
    assert (weights["loops/x"] < 1 < weights["loops/y"], weights["loops/z"]) == (True, 7.0)


# -- manual changes to the state ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("moment", ["under way", "done", "done after one iteration"])
async def test_dropping_the_state_restarts_the_loop(site: Site, moment: str) -> None:
    for _ in range({"under way": 2, "done": 3, "done after one iteration": 0}[moment]):
        await site.runner.turn()
        site.run_all()
    await site.runner.turn()
    if moment != "under way":
        site.run_all(result={"accuracy": 1})
        assert await site.runner.turn() == 0
    before = len(site.jobs())
    site.apply(c.DropFiles(site.clock.now, "loops/x", 0))
    for number in (1, 2, 3):
        assert await site.runner.turn() == 2
        assert site.commands("pending", "waiting") == ["play", f"learn {number}"]
        site.run_all()
    assert len(site.jobs()) == before + 6


async def test_loop_continues_from_an_uploaded_state(site: Site) -> None:
    root = "f" * 64
    site.apply(c.PutFiles(site.clock.now, "loops/x", root, 5, 1, "data", ("iteration-2",), 0, 0))
    assert await site.runner.turn() == 2
    assert site.commands() == ["play", "learn 3"]
    assert [job["inputs"]["state"]["root"] for job in site.jobs()] == [root] * 2


@pytest.mark.parametrize(("at", "begins_with"), [(1, "put"), (3, "put"), (3, "dropped")])
async def test_concurrent_manual_change_of_the_state_is_respected(site: Site, at: int, begins_with: str) -> None:
    for _ in range(at):
        await site.runner.turn()
        site.run_all()

    def meanwhile() -> None:
        site.before_reading = lambda: None
        if at > 1:
            site.apply(c.DropFiles(site.clock.now, "loops/x", 0))
        if begins_with == "put":
            site.apply(c.PutFiles(site.clock.now, "loops/x", "f" * 64, 5, 1, "data", (), 0, 0))

    site.before_reading = meanwhile
    assert await site.runner.turn() == 2
    assert site.commands("pending", "waiting") == ["play", "learn 1"]
    begun_with = [job["inputs"].get("state", {}).get("root") for job in site.jobs("pending")]
    assert begun_with == ["f" * 64 if begins_with == "put" else None]


async def test_equal_states_of_two_iterations_are_two_iterations(site: Site) -> None:
    for _ in range(4):
        assert await site.runner.turn() == 2
        site.run_one()
        site.run_one(root="e" * 64)
    assert await site.runner.turn() == 0
    assert site.tags == ["iteration-4 done", "iteration-3", "iteration-2", "iteration-1"]


async def test_state_rolls_back_like_any_name_and_the_loop_goes_on_from_there(site: Site) -> None:
    roots = []
    for _ in range(3):
        await site.runner.turn()
        roots.append(site.run_all())
    await site.runner.turn()
    plan = site.apply(c.RollBack(site.clock.now, "loops/x", 1))
    assert (plan["withdrawn"], plan["cancelled_count"]) == (["loops/x@2-3"], 2)
    assert await site.runner.turn() == 2
    assert [job["inputs"]["state"]["root"] for job in site.jobs("pending", "waiting")] == [roots[0]] * 2
    assert site.commands("waiting") == ["learn 2"]


async def test_new_leader_does_not_store_a_state_again_that_was_rolled_back(site: Site) -> None:
    for result in ({}, {"accuracy": 1}):
        await site.runner.turn()
        site.run_all(result=result)
    assert await site.runner.turn() == 0
    site.apply(c.RollBack(site.clock.now, "loops/x", 1))
    await site.lead()
    assert (await site.runner.turn(), site.tags) == (2, ["iteration-1"])


# -- the populator -----------------------------------------------------------------------------------------------------


async def test_populator_health_names_the_paused_loop(site: Site) -> None:
    populator = Populator(site.dispatcher)
    assert await populator.populate_by_itself() == 2
    health = await populator.health(DaemonState.RUNNING)
    assert (health["is_healthy"], health["details"]["kinds"]) == (True, {"loops/x": "iteration 1 is under way"})
    site.run_one()
    site.run_one(ok=False)
    await populator.populate_by_itself()
    health = await populator.health(DaemonState.RUNNING)
    assert not health["is_healthy"]
    assert health["message"].startswith("loop x is paused in iteration 1: ")
    assert await populator.populate(force=True) == 2
    assert (await populator.health(DaemonState.RUNNING))["is_healthy"]


async def test_loops_run_without_the_packages_of_the_example(site: Site) -> None:
    games = Kind.model_validate({"command": EXAMPLE, "populate": {"pending": 3}})
    site.dispatcher.kinds = Kinds({"games": games}, {}, loops=site.loops)
    populator = Populator(site.dispatcher, can_run_example=False)
    assert await populator.populate_by_itself() == 2
    assert await populator.populate() == 3  # an explicit request


async def test_finished_iteration_triggers_on_ready(site: Site) -> None:
    told: list[str] = []
    site.runner.on_ready = lambda: told.append("ready")
    await site.runner.turn()
    site.run_one()
    await site.turn()
    assert told == []
    site.run_one()
    await site.turn()
    assert told == ["ready"]
