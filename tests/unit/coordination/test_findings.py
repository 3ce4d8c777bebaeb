"""Findings as clients read them, and the checks that several callers share."""

from __future__ import annotations

import pytest

from coordination.findings import checks, pending, readiness, received
from coordination.findings.checks import PendingJobs
from coordination.findings.diagnosis import diagnosis_of
from coordination.findings.finding import Finding, Level


def test_code_decides_whatever_the_message_says() -> None:
    sent = pending.reason(pending.BUSY, "fits on no node, even when idle: GPU", [pending.CPUS], ["needs 2 cores"])
    assert received.why_pending({"why_pending": sent.says, "diagnosis": diagnosis_of(sent)}) == sent
    assert received.not_ready("no leader", readiness.DISK).code == readiness.DISK


@pytest.mark.parametrize("diagnosis", [None, "busy", {"code": 1}, {"code": "waits", "lacks": 1, "details": [2]}])
def test_malformed_diagnosis_counts_as_missing(diagnosis: object) -> None:
    found = received.why_pending({"why_pending": "waits for quota: 2 GPUs", "diagnosis": diagnosis})
    assert (found.code, found.details) == (pending.WAITS, ())


@pytest.mark.parametrize(
    ("lacks", "command"),
    [
        ([pending.GPUS], "p2pctl cancel j2"),
        ([pending.CONFINEMENT], "p2pctl cluster confinement"),
        ([pending.CONFINEMENT, pending.UPGRADE], "p2pctl fleet upgrade"),
    ],
)
def test_fix_for_jobs_that_never_start_follows_from_what_the_nodes_lack(lacks: list[str], command: str) -> None:
    busy = PendingJobs("j1", 9, pending.reason(pending.BUSY, "busy"))
    never = PendingJobs("j2", 3, pending.reason(pending.TOO_FEW_NODES, "never", lacks, ["first", "second"]))
    found = checks.fits_nowhere([busy, never])
    assert found.says == "3 jobs (such as j2) fit on no node: first; second" and found.fix.endswith(command)
    assert checks.fits_nowhere([busy]) is None


def test_alert_keeps_the_problem_apart_from_the_fix() -> None:
    found = Finding("disk_low", Level.PROBLEM, "the disk is full: 1.5 MB are free", "Delete jobs. Then wait")
    assert Finding.of_alert(found.code, found.as_alert()) == found
