"""Steps run in the order of their list, and only the module that runs a list records what they return."""

import asyncio
import re
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

import p2p
from coordination import job_warnings
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.records import Preparation
from p2p.worker.hooks import AttemptHook, CannotStart, WorkerHooks
from p2p.worker.lifecycle import finishing, results
from p2p.worker.lifecycle.finishing import ExitBatch, FinishingParts
from p2p.worker.lifecycle.preparing import Preparer
from p2p.worker.lifecycle.results import collect_results, result_of
from tests.support.sources.documents import Page
from tests.unit.p2p.worker.attempt.test_occupancy import Machine

ROOT = Path(p2p.__file__).parent.parent


def test_check_from_the_documentation_adds_its_warning_to_the_result(tmp_path, monkeypatch):
    with Page("docs/internals/attempts.md") as page:
        kind, check = page.take("python")
    monkeypatch.setattr(job_warnings, "CATALOGUE", dict(job_warnings.CATALOGUE))
    names = vars(job_warnings) | vars(finishing)
    exec(kind + check, names)
    monkeypatch.setattr(job_warnings, "CORE_DUMP", names["CORE_DUMP"], raising=False)
    monkeypatch.setattr(finishing, "CHECKS", (*finishing.CHECKS, names["_core_dump"]))
    machine = Machine()
    job = machine.start("a")
    job.directory = str(tmp_path)
    (tmp_path / "core").touch()

    result = result_of(machine.node, AttemptReport("a", 1, "exited", reason="exit", signal=11), job)

    assert [warning["message"] for warning in result.details["warnings"]] == [f"it left a core dump: {tmp_path}/core"]


async def test_failed_preparing_step_skips_the_later_ones_and_keeps_the_findings_of_earlier_ones():
    warning, problem = job_warnings.OLD_IMAGE("the registry is down"), CannotStart("no room", "setup_failed")
    warns, fails, later = (Mock(AttemptHook) for _ in range(3))
    warns.prepare.return_value, fails.prepare.side_effect = Preparation([warning]), problem
    preparer = Preparer(
        Mock(), WorkerHooks([warns, fails, later]), fetch_secrets=AsyncMock(), record_restore=AsyncMock()
    )
    job, then = Machine().node.add({"id": "a", "attempt": 1, "requires": {}}), AsyncMock()

    preparer.begin(job, then)
    await asyncio.gather(*preparer.tasks.values())

    then.assert_awaited_once_with(job, problem)
    later.prepare.assert_not_called()
    assert job.preparation.warnings == [warning]


@pytest.mark.parametrize(("record", "writer"), [("preparation", "preparing"), ("outcome", "finishing")])
def test_record_of_the_steps_has_one_writer(record, writer):
    assignment = re.compile(rf"job\.{record}(\.\w+)?(, [\w.]+)* [+|]?= ")
    files = (file for package in ("worker", "loops", "features") for file in (ROOT / "p2p" / package).rglob("*.py"))
    assert [file.stem for file in files if assignment.search(file.read_text())] == [writer]


def raise_for_unlucky(job):
    if job.id == "unlucky":
        raise KeyError("planted")


def exited(machine, *ids):
    return [(machine.start(id), AttemptReport(id, 1, "exited", started_ms=1, reason="exit", exit_code=0)) for id in ids]


def codes_of(result):
    return [warning["code"] for warning in (result.details or {}).get("warnings", ())]


@pytest.mark.parametrize("stage", ["EXAMINE", "READ", "CHECKS"])
def test_step_that_raises_gives_only_its_attempt_a_warning(monkeypatch, stage):
    planted = {
        "EXAMINE": lambda parts, job, report: raise_for_unlucky(job),
        "READ": lambda parts, batch: [raise_for_unlucky(job) for job, _ in batch.ended] and batch,
        "CHECKS": lambda attempt: raise_for_unlucky(attempt.job) or (),
    }
    monkeypatch.setattr(finishing, stage, (planted[stage], *getattr(finishing, stage)))
    finisher, ended = finishing.Finisher(FinishingParts(WorkerHooks([]))), exited(machine := Machine(), "unlucky", "b")

    assert not any(finisher.holds(job, report) for job, report in ended)
    batch = finisher.read(ExitBatch(ended, ()))
    built = collect_results(machine.node, [(report, job) for job, report in batch.ended], batch.metrics)

    assert [(result.ok, codes_of(result)) for result in built] == [(True, ["step_failed"]), (True, [])]


async def test_storing_step_that_raises_fails_its_attempt(monkeypatch):
    monkeypatch.setattr(finishing, "STORE", (AsyncMock(side_effect=KeyError("planted")), *finishing.STORE))
    ((job, report),), stored = exited(machine := Machine(), "a"), asyncio.Event()

    finishing.Finisher(FinishingParts(WorkerHooks([]))).store(job, report, stored.set)
    await stored.wait()

    result = result_of(machine.node, report, job)
    assert (result.ok, result.retryable, "KeyError: 'planted'" in result.error) == (False, True, True)


def test_result_that_cannot_be_built_fails_only_its_attempt(monkeypatch):
    monkeypatch.setattr(results, "_read_files", lambda job, *_, ok: raise_for_unlucky(job) or (None, None, []))
    ended = exited(machine := Machine(), "unlucky", "b")
    built = collect_results(machine.node, [(report, job) for job, report in ended], {})
    assert [result.ok for result in built] == [False, True]
