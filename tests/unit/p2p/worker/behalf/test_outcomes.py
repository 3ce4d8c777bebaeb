"""The node records a folder's outcome with its own rights, because the records are outside the job's reach."""

from __future__ import annotations

from p2p.worker.attempt.phases import Phase
from p2p.worker.folders.job_folders import FolderOutcomes
from p2p.worker.outputs.undeclared import UndeclaredFiles


def test_folder_whose_undeclared_files_exceed_the_limit_is_protected(host):
    job, policy = host.job(working_dir="0" * 64), UndeclaredFiles(limit_bytes=10)
    policy.mark_start(job)
    job.phase, job.started_ms = Phase.RUNNING, 1
    (job.work / "model.pt").write_bytes(bytes(100))
    assert [warning["code"] for warning in policy.collect(job).warnings] == ["some_outputs_dropped"]
    assert FolderOutcomes(host.jobs).read() == {"a.1": {"large-results"}}
