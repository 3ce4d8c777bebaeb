"""The leader keeps training loops going: no iteration twice, none lost, whenever a leader dies."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import OutcomeUnknown
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.training_loops import TrainingLoop
from coordination.leader.file_holders import FilesReport
from coordination.leader.loop_keeper import KEPT_VERSIONS, REPORTED_SECONDS, LoopKeeper
from coordination.queue import commands as c
from coordination.queue.file_table import Outputs
from coordination.reads.files import Version
from coordination.unified_queue_populator import Populator
from tests.unit.coordination.leader.harness import LeaderWithWorkers

LOOP: dict[str, Any] = {
    "jobs": [{"command": ["play"]}, {"command": ["learn", "{iteration}"], "depends_on": ["#0"], "max_attempts": 1}],
    "until": {"iteration": 4, "accuracy": 0.9},
}


class Site(LeaderWithWorkers):
    """A cluster with loops, and leaders that come and go over the same queue."""

    def __init__(self, path: str, loops: dict[str, Any]) -> None:
        super().__init__(path)
        self.loops = {name: TrainingLoop.model_validate(loop) for name, loop in loops.items()}
        self.roots: list[str] = []
        self.keeper = LoopKeeper(self.dispatcher)

    async def lead(self) -> None:
        """Another node leads. Of what the one before knew, only the queue is left."""
        self.dispatcher.end_term()
        self.dispatcher = self.successor()
        self.dispatcher.kinds = Kinds({}, {}, loops=self.loops)
        self.keeper = LoopKeeper(self.dispatcher)
        await self.dispatcher.begin_term()
        self.report()

    def report(self) -> None:
        """The node says which files it has."""
        self.dispatcher.report_files(FilesReport("w", "life", 1, tuple(self.roots), whole=True))

    def jobs(self, *states: str) -> list[dict[str, Any]]:
        """In the order in which they were submitted."""
        page, _ = self.reader.jobs(filters={}, limit=1_000, before=None)
        return [job for job in reversed(page) if not states or job["state"] in states]

    def commands(self, *states: str) -> list[str]:
        return [" ".join(job["command"]) for job in self.jobs(*states)]

    def run_one(self, *, ok: bool = True, result: Any = None, leaves: bool = True, root: str = "") -> str:
        """The oldest pending job has its attempt, and leaves a tree that is new unless it is given."""
        job = self.jobs("pending")[0]
        (claimed,) = self.apply(c.Claim(self.clock.now, "w", (c.Pick(job["number"], None),)))
        root = root or f"{len(self.roots) + 1:064x}"
        done = c.AttemptDone(
            job["id"], claimed.attempt, "w", ok, json.dumps(result).encode(), None if ok else "boom", 0 if ok else 1,
            False, 0, "exit", outputs=Outputs(root, 5, 1).packed() if leaves else None,
        )  # fmt: skip
        assert self.apply(c.Finish(self.clock.now, (done,))) == [None]
        if leaves:
            self.roots.append(root)
            self.report()
        return str(job["id"])

    def run_all(self, **last: Any) -> str:
        """An iteration with two jobs; what the last one left."""
        self.run_one()
        self.run_one(**last)
        return self.roots[-1]

    @property
    def versions(self) -> list[Version]:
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


async def test_each_iteration_goes_on_from_the_one_before_until_it_is_enough(site: Site) -> None:
    roots = []
    for number in range(1, 5):
        assert await site.keeper.turn() == 2
        assert await site.keeper.turn() == 0
        assert site.commands("pending", "waiting") == ["play", f"learn {number}"]
        begun_with = [job["inputs"].get("state", {}).get("root") for job in site.jobs("pending", "waiting")]
        assert begun_with == [roots[-1] if roots else None] * 2
        assert site.keeper.why["loops/x"].startswith(f"iteration {number} is under way")
        roots.append(site.run_all(result={"accuracy": number / 10}))
    assert await site.keeper.turn() == 0
    assert [version.root for version in site.versions] == roots[::-1]
    assert site.tags == [
        "iteration-4 accuracy-0.4 done", "iteration-3 accuracy-0.3", "iteration-2 accuracy-0.2",
        "iteration-1 accuracy-0.1",
    ]  # fmt: skip
    assert site.keeper.why == {"loops/x": "done after iteration 4; accuracy 0.4 of 0.9"}
    assert (site.keeper.paused, {job["group"] for job in site.jobs()}) == ([], {"loops/x"})


async def test_a_number_in_the_result_ends_it(site: Site) -> None:
    await site.keeper.turn()
    site.run_all(result={"accuracy": 0.93})
    assert await site.keeper.turn() == 0
    assert site.tags == ["iteration-1 accuracy-0.93 done"]


async def test_only_a_few_versions_are_kept(site: Site) -> None:
    site.loops["x"] = TrainingLoop.model_validate({**LOOP, "until": {}})
    await site.lead()
    for _ in range(KEPT_VERSIONS + 2):
        await site.keeper.turn()
        site.run_all()
    await site.keeper.turn()
    assert [version.version for version in site.versions] == [7, 6, 5, 4, 3]


# -- leaders that die --------------------------------------------------------------------------------------------------


async def test_whenever_a_leader_dies_the_next_one_goes_on(site: Site) -> None:
    """After every entry of the journal: each time the loop had got that far, and what follows was never asked for."""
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
            await site.keeper.turn()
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


async def test_a_submission_of_unknown_outcome_is_repeated_as_the_same(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is applied late, and the first of its jobs has ended before the leader looks again."""
    submit, look = site.dispatcher.submit, site.reader.last_of_loop

    async def without_an_answer(*args: Any, **more: Any) -> Any:
        await submit(*args, **more)
        raise OutcomeUnknown("no answer in time")

    monkeypatch.setattr(site.dispatcher, "submit", without_an_answer)
    assert await site.keeper.turn() == 0
    assert site.keeper.paused == ["loop x cannot go on: no answer in time"]
    monkeypatch.setattr(site.dispatcher, "submit", submit)
    site.run_one()
    monkeypatch.setattr(site.reader, "last_of_loop", lambda group: None)
    assert await site.keeper.turn() == 0
    monkeypatch.setattr(site.reader, "last_of_loop", look)
    assert (await site.keeper.turn(), site.keeper.paused) == (0, [])
    assert site.commands() == ["play", "learn 1"]


async def test_a_state_that_is_kept_late_is_kept_once(site: Site) -> None:
    """The leader did not learn that it had kept it, and looked again before the entry was applied."""
    await site.keeper.turn()
    site.run_all()
    (left,) = site.jobs()[-1]["outputs"]

    def late() -> None:
        site.before_reading = lambda: None
        site.apply(c.PutFiles(site.clock.now, "loops/x", left["root"], 5, 1, "loop", ("iteration-1",), 0, 5))

    site.before_reading = late
    assert await site.keeper.turn() == 2
    assert (site.commands("pending", "waiting"), site.tags) == (["play", "learn 2"], ["iteration-1"])


async def test_jobs_that_are_forgotten_while_their_key_is_known_are_made_again(site: Site) -> None:
    await site.keeper.turn()
    site.run_one(ok=False)
    site.apply(c.Prune(site.clock.now, ("failed", "cancelled", "completed"), site.clock.now + 1, 0, 100))
    assert site.jobs() == []
    assert await site.keeper.turn() == 2


async def test_a_new_leader_waits_for_word_of_the_files(site: Site) -> None:
    await site.keeper.turn()
    site.run_all()
    site.roots.clear()
    await site.lead()
    assert await site.keeper.turn(force=True) == 0
    assert site.keeper.why["loops/x"].startswith("waits: no node has told this leader yet")
    assert (site.keeper.paused, site.versions) == ([], [])
    site.clock.advance(round(REPORTED_SECONDS * 1000))
    assert await site.keeper.turn() == 0
    assert "no node has what job" in site.keeper.paused[0]
    assert await site.keeper.turn(force=True) == 2


async def test_nothing_begins_before_every_voter_knows_files(site: Site) -> None:
    site.dispatcher.level = lambda: c.FILES - 1
    assert await site.keeper.turn() == 0
    assert site.keeper.why["loops/x"].startswith("waits: a voter of an earlier version")


# -- failures ----------------------------------------------------------------------------------------------------------


async def test_a_failed_iteration_pauses_until_it_is_forced(site: Site) -> None:
    await site.keeper.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    for _ in range(3):
        assert await site.keeper.turn() == 0
    sentence = f"loop x is paused in iteration 1: {failed} has failed: boom; retry it, or populate with force"
    assert site.keeper.paused == [sentence]
    await site.lead()
    assert await site.keeper.turn() == 0
    assert site.keeper.paused == [sentence]
    assert await site.keeper.turn(force=True) == 2
    assert site.keeper.paused == []
    site.run_all()
    assert await site.keeper.turn() == 2
    assert site.tags == ["iteration-1"]


async def test_a_retry_of_the_last_job_makes_it_go_on(site: Site) -> None:
    await site.keeper.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    await site.keeper.turn()
    await site.dispatcher.retry(failed, key="")
    assert (await site.keeper.turn(), site.keeper.paused) == (0, [])
    site.run_one()
    assert await site.keeper.turn() == 2


async def test_a_retry_of_the_job_that_failed_brings_back_those_that_depend_on_it(site: Site) -> None:
    await site.keeper.turn()
    failed = site.run_one(ok=False)
    assert await site.keeper.turn() == 0
    assert f"{failed} has failed: boom" in site.keeper.paused[0]
    await site.dispatcher.retry(failed, key="")
    assert (await site.keeper.turn(), site.keeper.paused) == (0, [])
    assert site.commands("pending", "waiting") == ["play", "learn 1"]
    site.run_all()
    assert await site.keeper.turn() == 2


async def test_of_an_array_the_member_that_failed_is_named(site: Site) -> None:
    play, learn = LOOP["jobs"]
    site.loops["x"] = TrainingLoop.model_validate({"jobs": [{**play, "array": "1-2", "max_attempts": 1}, learn]})
    await site.lead()
    await site.keeper.turn()
    site.run_one()
    failed = site.run_one(ok=False)
    assert failed.endswith(".2")
    assert await site.keeper.turn() == 0
    assert f"{failed} has failed: boom; retry it" in site.keeper.paused[0]
    await site.dispatcher.retry(failed, key="")
    assert (await site.keeper.turn(), site.keeper.paused) == (0, [])
    site.run_all()
    assert await site.keeper.turn() == 2


async def test_what_a_person_has_cancelled_stays_so(site: Site) -> None:
    await site.keeper.turn()
    site.run_one()
    (learn,) = site.jobs("pending")
    await site.dispatcher.cancel([learn["id"]], "enough", key="")
    assert await site.keeper.turn() == 0
    assert f"{learn['id']} has been cancelled: enough" in site.keeper.paused[0]


async def test_a_last_job_that_leaves_nothing_is_told(site: Site) -> None:
    await site.keeper.turn()
    site.run_all(leaves=False)
    assert await site.keeper.turn() == 0
    assert "has left nothing in $P2P_OUTPUT_DIR" in site.keeper.paused[0]


async def test_a_loop_that_cannot_be_submitted_stops_no_other(site: Site) -> None:
    site.loops["a"] = TrainingLoop.model_validate({"jobs": [{"kind": "unheard-of"}]})
    await site.lead()
    assert await site.keeper.turn() == 2
    (told,) = site.keeper.paused
    assert told.startswith("loop a cannot go on: jobs[0].kind: there is no kind 'unheard-of'")


async def test_the_loop_that_is_behind_weighs_more(site: Site) -> None:
    site.loops |= {"y": site.loops["x"], "z": site.loops["x"]}
    await site.lead()
    site.dispatcher._group_weights["loops/z"] = 7.0  # as the settings say
    site.apply(c.PutFiles(site.clock.now, "loops/x", "f" * 64, 5, 1, "data", ("iteration-2",), 0, 0))
    await site.keeper.turn()
    weights = site.dispatcher.rounds.planner.shares.weights
    assert (weights["loops/x"] < 1 < weights["loops/y"], weights["loops/z"]) == (True, 7.0)


# -- what people do with the state -------------------------------------------------------------------------------------


@pytest.mark.parametrize("moment", ["under way", "done", "done at once"])
async def test_a_dropped_state_begins_the_loop_anew(site: Site, moment: str) -> None:
    for _ in range({"under way": 2, "done": 3, "done at once": 0}[moment]):
        await site.keeper.turn()
        site.run_all()
    await site.keeper.turn()
    if moment != "under way":
        site.run_all(result={"accuracy": 1})
        assert await site.keeper.turn() == 0
    before = len(site.jobs())
    site.apply(c.DropFiles(site.clock.now, "loops/x", 0))
    for number in (1, 2, 3):
        assert await site.keeper.turn() == 2
        assert site.commands("pending", "waiting") == ["play", f"learn {number}"]
        site.run_all()
    assert len(site.jobs()) == before + 6


async def test_a_state_from_elsewhere_is_gone_on_from(site: Site) -> None:
    root = "f" * 64
    site.apply(c.PutFiles(site.clock.now, "loops/x", root, 5, 1, "data", ("iteration-2",), 0, 0))
    assert await site.keeper.turn() == 2
    assert site.commands() == ["play", "learn 3"]
    assert [job["inputs"]["state"]["root"] for job in site.jobs()] == [root] * 2


@pytest.mark.parametrize(("at", "begins_with"), [(1, "put"), (3, "put"), (3, "dropped")])
async def test_what_a_person_does_while_the_leader_looks_counts(site: Site, at: int, begins_with: str) -> None:
    for _ in range(at):
        await site.keeper.turn()
        site.run_all()

    def meanwhile() -> None:
        site.before_reading = lambda: None
        if at > 1:
            site.apply(c.DropFiles(site.clock.now, "loops/x", 0))
        if begins_with == "put":
            site.apply(c.PutFiles(site.clock.now, "loops/x", "f" * 64, 5, 1, "data", (), 0, 0))

    site.before_reading = meanwhile
    assert await site.keeper.turn() == 2
    assert site.commands("pending", "waiting") == ["play", "learn 1"]
    begun_with = [job["inputs"].get("state", {}).get("root") for job in site.jobs("pending")]
    assert begun_with == ["f" * 64 if begins_with == "put" else None]


async def test_equal_states_of_two_iterations_are_two_iterations(site: Site) -> None:
    for _ in range(4):
        assert await site.keeper.turn() == 2
        site.run_one()
        site.run_one(root="e" * 64)
    assert await site.keeper.turn() == 0
    assert site.tags == ["iteration-4 done"]


# -- the populator -----------------------------------------------------------------------------------------------------


async def test_the_populators_health_says_which_loop_is_paused(site: Site) -> None:
    populator = Populator(site.dispatcher)
    assert await populator.populate_by_itself() == 2
    health = await populator.health()
    assert (health["is_healthy"], health["details"]["kinds"]) == (True, {"loops/x": "iteration 1 is under way"})
    site.run_one()
    site.run_one(ok=False)
    await populator.populate_by_itself()
    health = await populator.health()
    assert not health["is_healthy"]
    assert health["message"].startswith("loop x is paused in iteration 1: ")
    assert await populator.populate(force=True) == 2
    assert (await populator.health())["is_healthy"]


async def test_loops_go_on_where_the_kinds_cannot_run(site: Site) -> None:
    games = Kind.model_validate({"command": ["play"], "populate": {"pending": 3}})
    site.dispatcher.kinds = Kinds({"games": games}, {}, loops=site.loops)
    populator = Populator(site.dispatcher, stocks_kinds=False)
    assert await populator.populate_by_itself() == 2
    assert await populator.populate() == 3  # a person wants them


async def test_the_end_of_an_iteration_calls_for_the_next(site: Site) -> None:
    told: list[str] = []
    site.keeper.on_ready = lambda: told.append("ready")
    await site.keeper.turn()
    site.run_one()
    await site.turn()
    assert told == []
    site.run_one()
    await site.turn()
    assert told == ["ready"]
