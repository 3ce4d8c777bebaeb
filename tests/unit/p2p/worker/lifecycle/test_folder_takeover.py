"""An attempt stops the earlier ones of its job before it starts in their folder."""

from __future__ import annotations

import signal
import subprocess
from contextlib import ExitStack

import pytest

from coordination import causes
from p2p.runner import takeover
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle import folder_takeover
from tests.support.patience import HUNG


@pytest.fixture
def attempt(tmp_path, monkeypatch):
    monkeypatch.setattr(folder_takeover, "WAIT_SECONDS", 0)
    (tmp_path / "shared").mkdir()

    def make(number, **fields):
        spec = ClaimedSpec({"cwd": str(tmp_path / "shared"), **fields})
        return LocalJob(id="job", attempt=number, spec=spec, directory=str(tmp_path / f"job.{number}"))

    return make


async def test_folder_names_the_newest_attempt_until_that_has_finished(attempt, tmp_path):
    for number in (3, 2):
        await folder_takeover.take_over(attempt(number))
    await folder_takeover.release([attempt(2)])
    assert takeover.newest_attempt(str(tmp_path / "shared"), "job") == 3
    await folder_takeover.release([attempt(3)])
    assert not list((tmp_path / "shared").iterdir())


async def test_only_an_earlier_attempt_in_the_same_folder_is_killed_on_this_machine(attempt, tmp_path):
    with ExitStack() as stack:

        def start(job, number, cwd):
            env = {"P2P_JOB_ID": job, "P2P_ATTEMPT": str(number), "P2P_JOB_DIR": f"{cwd}/{job}.{number}"}
            command = ["/bin/sh", "-c", "echo; read line"]
            process = subprocess.Popen(command, env=env, cwd=cwd, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            stack.enter_context(process).stdout.readline()
            return process

        shared = tmp_path / "shared"
        earlier, *others = (
            start("job", 1, shared),
            start("job", 2, shared),
            start("b", 1, shared),
            start("job", 1, tmp_path),
        )
        await folder_takeover.take_over(attempt(2))
        assert earlier.wait(HUNG) == -signal.SIGKILL
        assert [process.poll() for process in others] == [None] * 3


def test_uploaded_folder_is_private(attempt):
    assert attempt(1, cwd="sub", working_dir="root").host_folder == ""


@pytest.mark.parametrize(
    ("reasons", "may_run"),
    [
        (["retry: exit", "exit", causes.BY_HAND], False),
        (["retry: lease_lapsed", "retry: spawn_failed"], True),
        (["operator", causes.BY_HAND], True),
        (["released: operator"], True),
    ],
)
def test_attempt_may_still_run_unless_its_worker_has_reported_it(reasons, may_run):
    assert causes.may_still_run(reasons) == may_run
