"""The confined jobs of ``doctor --gpus``, on a scripted cluster with one GPU."""

from __future__ import annotations

import pytest

from p2p.cli.doctor import gpu_jobs

UUID = "00000000-0000-0000-0000-000000000001"
WORKS, FAILS = {"variable": "0", "seen": [UUID]}, {"variable": "0", "failed": "cuInit", "code": 999}


class Cluster:
    """The id of an array says whether it is confined."""

    def __init__(self, *, enabled=True, obstacle=None, record=None, confined=WORKS, plain=WORKS):
        self.state = {"enabled": enabled, "has_token": True, "nodes": [{"node": "n", "cannot_confine": obstacle}]}
        self.record = record or {}
        self.reports, self.submitted = {"confined.1": confined, "plain.1": plain}, []

    def get(self, path):
        if path == "/gpus":
            return {"gpus": [{"node": "n", "index": 0, "uuid": f"GPU-{UUID}", "state": "free"}], "unreachable": []}
        if path == "/confinement":
            return self.state
        return {"id": "j", "state": "running", "gpus": [f"GPU-{UUID}"], **(self.record if "confined" in path else {})}

    def post_once(self, path, body, key=None):
        if path != "/jobs":
            return {}
        is_confined = body["jobs"][0].get("confine")
        self.submitted.append("confined" if is_confined else "plain")
        return {"ids": self.submitted[-1:]}

    def check(self) -> list[str]:
        return [f"{finding.level}: {finding.says}" for finding in gpu_jobs.check(self, lambda words: None)]


@pytest.fixture(autouse=True)
def _scripted(monkeypatch):
    monkeypatch.setattr(gpu_jobs, "_report", lambda client, id: client.reports[id])
    monkeypatch.setattr(gpu_jobs, "START_SECONDS", -1)


def test_confined_jobs_run_first_and_only_while_confinement_is_on():
    on, off = Cluster(), Cluster(enabled=False)
    assert [said.endswith("it works in a confined job") for said in on.check() + off.check()] == [True, False]
    assert (on.submitted, off.submitted) == (["confined", "plain", "plain"], ["plain", "plain"])


@pytest.mark.parametrize(
    "options",
    [{"confined": FAILS}, {"confined": FAILS, "plain": FAILS}, {"record": {"state": "failed", "exit_code": 126}}],
    ids=["only confined", "all jobs", "the job fails"],
)
def test_failure_of_a_confined_job_says_that_members_are_affected(options):
    worst = Cluster(**options).check()[0]
    assert worst.startswith("problem") and "members' jobs are affected" in worst


@pytest.mark.parametrize(
    "options",
    [{"record": {"state": "pending"}}, {"obstacle": "it is old"}, {"record": {"unconfined_on": ["n"]}}],
    ids=["does not start", "host", "ran unconfined"],
)
def test_check_that_cannot_be_confined_is_skipped_with_a_line(options):
    skipped, plain = Cluster(**options).check()
    assert skipped.startswith("warning: not checked for members' jobs") and plain.endswith("by UUID and by index")
