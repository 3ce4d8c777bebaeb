"""``submit --file``: uploads the folders of the jobs that `p2p.jobfile.reader` has read, and submits them in batches.

`send_folders` uploads each `working_dir` once, and uploads nothing if any folder or `cwd` is invalid. `submit` then
sends the jobs in their order. ``"#n"`` may refer to a job in an earlier batch, and is then replaced by that job's id.
If a batch is rejected, the error names the job's line, and says how many jobs were accepted before.
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coordination.jobs.received import as_batch
from coordination.jobs.values.components import MAX_COMPONENTS
from coordination.jobs.values.image_paths import own_cwd
from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.submit import followed_results
from p2p.cli.submit.job_body import with_upload
from p2p.cli.submit.submission import report_reuse
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile.job_settings import is_other_component
from p2p.jobfile.reader import FileJob, problem_of, with_references
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.transfer.sending.omitted import JOB_FILE

if TYPE_CHECKING:
    from coordination.jobs.records import SubmittedBatch

BATCH_JOBS = 10_000
BATCH_BYTES = 8 << 20  # half of a node's request size limit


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


def submit(
    client: CliClient, jobs: Sequence[FileJob], path: Path, done: Callable[[int], None] = lambda n: None
) -> SubmittedBatch:
    """Return ``{"ids", "created"}`` in the file's order. A CliError reports how many jobs were accepted before."""
    ids: list[str] = []
    created: list[bool] = []
    cached: list[bool] = []
    for batch in _batches(jobs):
        bodies = [_linked(job.body, ids) for job in batch]
        try:
            response = as_batch(client.post_once("/jobs", {"jobs": bodies}))
        except CliError as error:
            raise _located(error, batch, len(ids), len(jobs), path) from None
        ids += response["ids"]
        created += response["created"]
        cached += response.get("cached") or [False] * len(batch)
        report_reuse(bodies, response["ids"], response.get("cached", ()))
        done(len(ids))
    order = [at for at, job in enumerate(jobs) if not is_other_component(job.body)]
    order.sort(key=lambda at: jobs[at].step or 0)
    whole: SubmittedBatch = {"ids": [ids[at] for at in order], "created": [created[at] for at in order]}
    if any(job.body.get("cache") for job in jobs):
        whole["cached"] = [cached[at] for at in order]
    return whole


def _batches(jobs: Sequence[FileJob]) -> Iterator[list[FileJob]]:
    """Slices of at most BATCH_JOBS jobs and about BATCH_BYTES. A job's components stay in one slice."""
    batch: list[FileJob] = []
    size = 0
    for job in jobs:
        weight = len(json.dumps(job.body)) + 2
        places = MAX_COMPONENTS if "component" in job.body else 1
        is_full = len(batch) + places > BATCH_JOBS or size + weight > BATCH_BYTES
        if batch and is_full and not is_other_component(job.body):
            yield batch
            batch, size = [], 0
        batch.append(job)
        size += weight
    if batch:
        yield batch


def _linked(body: dict[str, Any], ids: Sequence[str]) -> dict[str, Any]:
    """Translate ``"#n"`` to an id if job n was in an earlier batch, else to an index in this batch."""
    return with_references(body, lambda job, field: _link(job, ids))


def _link(dep: str, ids: Sequence[str]) -> str:
    number, colon, end = dep.partition(":")  # "#3:ended"
    if not (number.startswith("#") and number[1:].isascii() and number[1:].isdigit()):
        return dep
    n = int(number[1:])
    return (ids[n] if n < len(ids) else f"#{n - len(ids)}") + colon + end


def _located(error: CliError, batch: Sequence[FileJob], before: int, of: int, path: Path) -> CliError:
    """The same error with the job's line, and how many jobs were accepted before."""
    sentence = error.sentence
    field = error.field if isinstance(error, CommandFailed) else ""
    if field.startswith("jobs["):
        number, _, rest = field[5:].partition("]")
        if number.isdigit() and int(number) < len(batch):
            located = problem_of(batch[int(number)], before + int(number), of, rest.lstrip("."), error.sentence)
            sentence = located.at(path)
    if before:
        sentence = f"{sentence}; the first {before} of {of} jobs were already submitted"
    made = type(error)(sentence, error.hint)
    return made
