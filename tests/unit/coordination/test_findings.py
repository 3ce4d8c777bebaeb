"""Findings as clients read them, from this release and from older ones, and the checks that several callers share."""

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


@pytest.mark.parametrize("diagnosis", [None, "busy", {"code": 1}, {"code": "over_quota", "lacks": 1, "details": [2]}])
def test_malformed_diagnosis_counts_as_missing(diagnosis: object) -> None:
    found = received.why_pending({"why_pending": "waits for quota: 2 GPUs", "diagnosis": diagnosis})
    assert (found.code, found.details) == (pending.OVER_QUOTA, ())


@pytest.mark.parametrize(
    ("says", "code", "lacks"),
    [
        ("fits on none of 3 nodes, even when idle: needs 64 GPUs", pending.FITS_NOWHERE, {pending.GPUS}),
        (
            "needs 2 nodes simultaneously; fits on 1 of 2 nodes, even when idle: waits for an upgrade of old",
            pending.TOO_FEW_NODES,
            {pending.UPGRADE},
        ),
        ("needs 2 nodes that can connect to each other, and there are none, even when idle: ", pending.NO_ROUTE, set()),
        ("each fits alone, but they do not fit together, even when idle", pending.COMPONENTS_DO_NOT_FIT, set()),
        ("waits for resources: needs 2 cores; needs 1 GB of disk", pending.BUSY, {pending.CPUS, pending.DISK}),
        ("waits for node n2, which is cordoned", pending.WAITS, set()),
    ],
)
def test_pending_reason_of_an_older_leader_gets_its_code(says: str, code: str, lacks: set[str]) -> None:
    found = received.why_pending({"why": says}, "why")
    assert (found.code, found.lacks, found.says) == (code, lacks, says)


@pytest.mark.parametrize(
    ("says", "code"),
    [
        ("no leader", readiness.NO_LEADER),
        ("its disk is full", readiness.DISK),
        ("waiting: n2 will found the cluster", readiness.JOINING),
        ("waiting: n2 cannot be reached (its clock is 40 s off from this node's)", readiness.WRONG_CLOCK),
        ("waiting: no peer belongs to a cluster yet, and n2 cannot be reached (refused)", readiness.NO_CLUSTER),
    ],
)
def test_unready_older_node_gets_its_code(says: str, code: str) -> None:
    assert received.not_ready(says, None).code == code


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
