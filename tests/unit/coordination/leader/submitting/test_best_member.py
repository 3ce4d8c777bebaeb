"""The member that ``best`` chooses, and the checks of ``best`` and ``stop_early`` at submission."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.causes import STOPPED_EARLY
from coordination.errors import InvalidInput
from coordination.jobs import outcome
from coordination.leader.submitting import submission
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.reads import notifications
from tests.unit.coordination.leader.submitting.test_pipelines import BEST, Leader, root_of
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.reads.experiments.test_metric_summaries import packed


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


def train(leader: Leader, job: str, *values: float, stopped: bool = False, files: int = 1) -> None:
    """Completes a job that reports these values of ``val``."""
    leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(leader.record(job)["number"], None),)))
    if stopped:
        leader.apply(c.ReachRungs(leader.clock.now, (c.Rung(1, None),), job, 1, "val", False, 3))
    done = c.AttemptDone(job, 1, "w", True, None, None, 0, True, 1, STOPPED_EARLY if stopped else "exit")
    outputs = Outputs(root_of(job), 5, files).packed() if files else None
    leader.apply(c.Finish(leader.clock.now, (done._replace(outputs=outputs, metrics=packed(val=values)),)))


@pytest.mark.parametrize(("best", "index", "score"), [("val", 3, 3), ("val:last", 4, 4), ("val:last:max", 3, 5)])
async def test_diverged_or_stopped_member_is_not_the_best(leader: Leader, best: str, index: int, score: int) -> None:
    source, job = await leader.post({"array": "1-4"}, {"from": {"model": {"job": "#0", "best": best}}})
    train(leader, f"{source}.1", 1, math.nan)
    train(leader, f"{source}.2", 2, stopped=True)
    train(leader, f"{source}.3", 3, 5)
    train(leader, f"{source}.4", 4)
    record = await leader.settled(job)
    assert (record["from"]["model"]["member"], record["from"]["model"]["score"]) == (f"{source}.{index}", score)
    [warning] = record["warnings"]
    assert f"{source}.1 was passed over, because its last val is NaN" in warning
    assert (f"p2pctl rerun {source}.2" in warning) == ("max" not in best)


async def test_step_states_its_choice_and_has_the_warnings_of_the_results(leader: Leader) -> None:
    source, job = await leader.post({"array": 2}, BEST | {"notify": "end"})
    train(leader, f"{source}.1", 0, 9)
    train(leader, f"{source}.2", 0, 5)
    record = await leader.settled(job)
    [choice], [warning] = outcome.choices(record), record["warnings"]
    assert choice.startswith(f"'model' is from {source}.1, which has the lowest val: 0 ({source}.1 ended at 9; ")
    assert "all 2 runs tie for the lowest val (0)" in warning
    assert "for the highest, use val:max" in warning
    leader.complete(job)
    message = notifications.summary(*leader.reader.notifications.of_job(job, 1))
    assert (choice in message, "all 2 runs tie" in message) == (True, True)


async def test_stored_job_does_not_get_the_worst_run(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(submission, "check_directions", lambda spec: None)  # as in an earlier release
    source, job = await leader.post({"array": 1}, {"from": {"m": {"job": "#0", "best": "win_rate"}}})
    train(leader, f"{source}.1", 1)
    assert "best needs a direction" in (await leader.settled(job))["error"]


async def test_stopped_source_without_outputs_is_named_as_the_cause(leader: Leader) -> None:
    source, job = await leader.post({"array": 1}, BEST)
    train(leader, f"{source}.1", 1, stopped=True, files=0)
    assert f"{source}.1 was stopped early, before it had saved" in (await leader.settled(job))["error"]


@pytest.mark.parametrize(
    ("fields", "forms"),
    [
        ({"array": 2, "stop_early": "win_rate"}, "win_rate:max .* win_rate:min"),
        ({"array": 2, "stop_early": "val_acc,after=3"}, "val_acc:max .* val_acc:min"),
        ({"from": {"m": {"job": "#0", "best": "val_acc"}}}, "val_acc:max .* val_acc:min"),
        ({"from": {"m": {"job": "#0", "best": "f1:last"}}}, "f1:last:max .* f1:last:min"),
        ({"array": 2, "stop_early": "val:last"}, "without :last"),
    ],
)
async def test_ambiguous_objective_is_rejected(leader: Leader, fields: dict[str, Any], forms: str) -> None:
    with pytest.raises(InvalidInput, match=forms):
        await leader.post({"array": 2}, fields)
    await leader.post({"array": 2, "stop_early": "val_acc:min"}, {"from": {"m": {"job": "#0", "best": "acc:max"}}})


@pytest.mark.parametrize(("name", "is_typo"), [("val_los", True), ("val_loss", False), ("eval/error", False)])
async def test_name_that_is_close_to_a_pattern_gives_a_warning(leader: Leader, name: str, is_typo: bool) -> None:
    async def warned(*jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], **job} for job in jobs]
        found = (await leader.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")).get("warnings", [])
        return [warning.partition(":")[0] for warning in found if "did you mean val_loss?" in warning]

    array = {"array": 2, "metrics": {"val_loss": "loss (.+)"}}
    (earlier,) = await leader.post(array)
    steps = [{"from": {"m": {"job": job, "best": f"{name}:last"}}} for job in ("#0", earlier)]
    assert await warned(array, *steps) == ["jobs[1].from.m.best", "jobs[2].from.m.best"] * is_typo
    for _ in range(2):
        assert await warned({**array, "stop_early": name}) == ["jobs[0].stop_early"] * is_typo
