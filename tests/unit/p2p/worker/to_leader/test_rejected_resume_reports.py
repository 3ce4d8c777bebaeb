"""A report about resuming that the leader rejects costs only its warning."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from coordination.errors import Refused
from coordination.queue import commands as c
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.records import Resumption
from p2p.worker.snapshots.resume_check.checks import ResumeChecks, ResumeWarningDetails
from p2p.worker.to_leader.resume_reports import ResumeReports


@pytest.mark.parametrize("status", [409, 422])
async def test_rejected_report_does_not_hold_back_the_result(monkeypatch, status):
    job = LocalJob(
        id="a", attempt=2, spec=ClaimedSpec({}), directory="", resumption=Resumption(steps_restarted="step 1")
    )
    dispatcher = SimpleNamespace(keep_resume_checks=AsyncMock(side_effect=Refused(status, "no")))
    monkeypatch.setattr(ResumeChecks, "details", lambda self, job: ResumeWarningDetails(restored_from=1))
    reports = ResumeReports(ResumeChecks(), SimpleNamespace(jobs={job.key: job}), dispatcher)
    await reports.before_results((c.AttemptDone("a", 2, "w", False, None, "boom", 1, True, 1, "exit"),))
    dispatcher.keep_resume_checks.assert_awaited_once()
