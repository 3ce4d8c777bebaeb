"""Lost files are reported by an alert and in their job's record, until a holder returns or the job is retried."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.errors import Refused
from coordination.leader.files.lost import AWAY, LOST, Absence, reports_loss
from coordination.leader.files.reports import missing_of_job
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from tests.unit.p2p.filestore.test_file_alerts import Watch

OUTPUT, INPUT, TIMES = "d" * 64, "e" * 64, "f" * 64


@pytest.fixture
async def watch(tmp_path: Path) -> AsyncIterator[Watch]:
    """The job `train` has completed with the outputs `OUTPUT`."""
    made = Watch(tmp_path)
    leader = made.leader
    await leader.dispatcher.begin_term()
    for node in made.reports:
        made.has(node)
    leader.submit("train", files=(INPUT,))
    leader.give("train", "n2")
    done = c.AttemptDone("train", 1, "n2", True, None, None, 0, True, 0, "exit", outputs=Outputs(OUTPUT, 1, 1).packed())
    leader.apply(c.Finish(leader.clock.now, (done,)))
    yield made
    leader.close()


def survey(watch: Watch, state: str, *roots: str) -> None:
    watch.leader.dispatcher.files.note_survey(dict.fromkeys(roots, Absence(state, ("n2",))), set(), {})


async def warnings(watch: Watch, job: str) -> list[str]:
    return [loss.warning() for loss in await missing_of_job(watch.leader.dispatcher, job)]


async def test_lost_outputs_are_reported_until_the_job_is_retried(watch: Watch) -> None:
    survey(watch, LOST, OUTPUT)
    severity, message = (await watch.look())["files_lost"]
    assert severity == "critical" and message.startswith("files are lost with node n2 (outputs of train)")
    assert await warnings(watch, "train") == ["its outputs are lost with node n2; to run it again: p2pctl retry train"]
    await watch.leader.dispatcher.operator.retry("train", key="")
    record = await watch.leader.dispatcher.ask(lambda reader: reader.job("train"))
    assert record is not None and (record["state"], record["outputs"]) == ("pending", [])
    assert await watch.look() == {} and await warnings(watch, "train") == []


async def test_report_clears_when_the_files_of_the_job_are_deleted(watch: Watch) -> None:
    survey(watch, LOST, OUTPUT)
    assert "files_lost" in await watch.look()
    watch.leader.apply(c.DeleteFiles(watch.leader.clock.now, ("train",), "requested by ada"))
    assert await watch.look() == {} and await warnings(watch, "train") == []


async def test_report_clears_when_a_holder_returns(watch: Watch) -> None:
    survey(watch, LOST, OUTPUT)
    assert await watch.look()
    watch.leader.dispatcher.files.note_copy(OUTPUT, "n2")
    assert await watch.look() == {} and await warnings(watch, "train") == []


async def test_outputs_on_a_node_that_is_away_are_not_lost(watch: Watch) -> None:
    survey(watch, AWAY, OUTPUT)
    assert await watch.look() == {}
    assert await warnings(watch, "train") == ["its outputs are unavailable: only on node n2, which is away"]
    with pytest.raises(Refused, match="completed"):
        await watch.leader.dispatcher.operator.retry("train", key="")


async def test_lost_inputs_matter_only_to_jobs_that_would_start(watch: Watch) -> None:
    survey(watch, LOST, INPUT)
    assert await watch.look() == {}
    watch.leader.submit("waiting", files=(INPUT,))
    assert "(working directory or inputs of waiting)" in (await watch.look())["files_lost"][1]
    survey(watch, LOST, INPUT, OUTPUT)
    with pytest.raises(Refused, match="inputs are lost with node n2"):
        await watch.leader.dispatcher.operator.retry("train", key="")


async def test_lost_times_of_an_input_do_not_prevent_a_retry(watch: Watch) -> None:
    given = {"name": "data", "version": 1, "root": INPUT, "times": f"tree:{TIMES}"}
    spec = json.dumps({"inputs": {"data": given}}).encode()
    watch.leader.submit("dated", spec=spec, files=(INPUT, TIMES))
    await watch.leader.dispatcher.operator.cancel(["dated"], "later", key="")
    survey(watch, LOST, TIMES)
    await watch.leader.dispatcher.operator.retry("dated", key="")
    assert (await watch.leader.dispatcher.ask(lambda reader: reader.job("dated")))["state"] == "pending"


async def test_outputs_that_stay_short_of_copies_are_an_alert(watch: Watch) -> None:
    watch.leader.dispatcher.files.note_survey({}, {OUTPUT}, {})
    assert await watch.look() == {}
    assert "outputs of train" in (await watch.look(after=3600))["files_few_copies"][1]


def test_client_recognizes_a_loss_in_an_error_message() -> None:
    assert reports_loss(Absence(LOST, ("n2", "n3")).about(OUTPUT)) and reports_loss(Absence(LOST).about(OUTPUT))
    assert not reports_loss(Absence(AWAY, ("n2",)).about(OUTPUT))
