"""Uploads each `working_dir` of a job file once. Nothing is uploaded if any folder or `cwd` is invalid."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from coordination.jobs.values.image_paths import own_cwd
from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.submit import followed_results
from p2p.cli.submit.job_body import with_upload
from p2p.cli.submit.jobs_file import FileJob, problem_of
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.system.errors import Usage
from p2p.transfer.sending.omitted import JOB_FILE


def send_folders(client: CliClient, jobs: Sequence[FileJob], path: Path, *, yes: bool) -> list[FileJob]:
    """Upload the folders, and return the jobs with their tree roots. Raises CliError."""
    found: dict[Path, WorkingFolder] = {}
    sent: dict[Path, dict[str, Any]] = {}

    def refused(number: int, field: str, error: Usage) -> Usage:
        return Usage(
            f"--file: {problem_of(jobs[number], number, len(jobs), field, error.sentence).at(path)}", error.hint
        )

    uploads = [(number, job, job.folder) for number, job in enumerate(jobs) if job.folder is not None]
    for number, job, folder in uploads:
        try:
            found[folder] = found.get(folder) or WorkingFolder(folder)
        except Usage as error:
            raise refused(number, "working_dir", error) from None
        place = posixpath.normpath(own_cwd(job.body.get("cwd"), job.body.get("image_mode")) or ".")
        if place != "." and not found[folder].has(place):
            raise refused(number, "cwd", Usage(f"nothing in {place} is uploaded with working_dir"))
    if any(job.body.get("cache") for job in jobs):  # otherwise an edit of one step, or a fetch, would run all again
        for folder, working in found.items():
            working.leave_out(path, JOB_FILE)
            working.leave_out_outputs([job.body for job in jobs if job.folder == folder])
    for number, _, folder in uploads:
        try:
            if folder not in sent:
                bodies = [job.body for job in jobs if job.folder == folder]
                if warning := followed_results.warning(found[folder], bodies):
                    say(warning)
                sent[folder] = found[folder].send(client, bodies, yes=yes)
        except Usage as error:
            raise refused(number, "working_dir", error) from None
    return [
        job if job.folder is None else job._replace(body=with_upload(job.body, sent[job.folder]), folder=None)
        for job in jobs
    ]
