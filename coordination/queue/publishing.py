"""Makes the outputs of a job with `publish` the newest version of that name, unless a rule is against it.

This is part of the entry that completes the job. It therefore happens exactly once, and before any dependent starts.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination import causes, job_warnings
from coordination.errors import Refused
from coordination.jobs import error_text
from coordination.jobs.series import MARK, WAS_STALE
from coordination.jobs.values import kept_paths, publish_if
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.files import FileTable, Outputs
from coordination.queue.versions import stale_starts

_NEWEST = "SELECT version, root, kind, tags, copies FROM files WHERE name = ? ORDER BY version DESC LIMIT 1"


class _Newest(NamedTuple):
    version: int = 0
    root: str = ""
    kind: str = "data"
    tags: str = ""
    copies: int = 0


class _Failed(Exception):
    """The job should have published, and cannot."""


class _Withheld(Exception):
    """The job completes without publishing. `reason` is a field of its warning."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


def publish(
    run: RunStatement, files: FileTable, seq: int, item: c.AttemptDone, now_ms: int, *, lineage: bool
) -> c.AttemptDone:
    """Publishes the outputs of a successful attempt, and notes the version in its job's spec. Returns the result to
    record: `item`, perhaps with a warning, or a failure without a retry. `lineage` is that of `commands.Finish`."""
    spec, kind = run("SELECT spec, kind FROM jobs WHERE seq = ?", (seq,)).fetchone()
    job = specs.parsed(spec)
    if (name := job.get("publish")) is None:
        return item
    newest = _Newest(*run(_NEWEST, (name,)).fetchone() or ())
    passed_on = _passed_on(job, item)
    try:
        left = _outputs_to_publish(run, kind, job, passed_on, newest)
        command = c.PutFiles(now_ms, name, *left, newest.kind, _tags(job, item, left, newest), newest.copies, 0,
                             **job["publisher"], numbers_once=lineage, job=item.id if lineage else "",
                             times=Outputs.times_in(passed_on.outputs or b"{}"))  # fmt: skip
        if isinstance(made := files.put(command, now_ms), Refused):
            raise _Failed(made.detail)
    except (_Failed, publish_if.LacksNumber) as problem:
        error = error_text.joined([f"its process succeeded, but {name} was not published: {problem}", item.error])
        return item._replace(ok=False, retryable=False, error=error, cause=causes.NOT_PUBLISHED)
    except _Withheld as withheld:
        _note_outcome(run, seq, spec, None, was_stale=withheld.reason == "stale")
        text = f"{name} was not published, because {withheld}"
        return _warned(item, job_warnings.NOT_PUBLISHED(text, name=name, reason=withheld.reason))
    _note_outcome(run, seq, spec, made["version"], was_stale=False)
    if lineage and (doubt := stale_starts.doubt(run, job, newest.version)):
        what = "was published, although" if made["created"] else "has the same content as its outputs, but"
        text = f"{name}@{made['version']} {what} {doubt}"
        return _warned(item, job_warnings.STALE_PUBLICATION(text, name=name))
    return item


def _passed_on(job: StoredSpec, item: c.AttemptDone) -> c.AttemptDone:
    """The result, with only the outputs that are meant for others."""
    if job.get(kept_paths.KEPT) != kept_paths.WRITTEN or item.outputs is None:
        return item
    return item._replace(outputs=Outputs.second_in(item.outputs) or item.outputs)


def _outputs_to_publish(run: RunStatement, kind: str, job: StoredSpec, item: c.AttemptDone, newest: _Newest) -> Outputs:
    """A stale start comes before the job's verdict, because a loss against a dropped model says nothing either."""
    condition = job.get("publish_if")
    unmet = publish_if.unmet(condition, item.result, item.metrics) if isinstance(condition, dict) else []
    if stale := stale_starts.why_stale(run, kind, job, newest.version):
        raise _Withheld("stale", stale)
    if unmet:
        raise _Withheld("publish_if", " and ".join(unmet))
    left = _complete_outputs(item, are_optional=condition == publish_if.HAS_OUTPUTS)
    is_triggered_and_new = "after" in job.get(MARK, ()) and left.root != newest.root
    if is_triggered_and_new and (dropped := stale_starts.dropped_version_with(run, job["publish"], left.root)):
        raise _Withheld("dropped", f"its outputs equal {job['publish']}@{dropped}, which was dropped by hand")
    return left


def _complete_outputs(item: c.AttemptDone, *, are_optional: bool) -> Outputs:
    warnings = warning_table.of_result(item, completed=True)
    problem = "it left no outputs"
    if any(map(job_warnings.OUTPUT_ABSENT.matches, warnings)):
        problem = "a declared output is missing"
    elif item.outputs is not None and (left := Outputs.unpacked(item.outputs)).files:
        return left
    lost = (job_warnings.OUTPUTS_DROPPED.code, job_warnings.SOME_OUTPUTS_DROPPED.code)
    if are_optional and not any(warning["code"] in lost for warning in warnings):
        raise _Withheld("publish_if", f"{problem}, as `publish_if: {publish_if.HAS_OUTPUTS}` allows")
    raise _Failed(problem)


def _tags(job: StoredSpec, item: c.AttemptDone, left: Outputs, newest: _Newest) -> tuple[str, ...]:
    if left.root == newest.root:
        return tuple(newest.tags.split())
    mark = job.get(origins.ATTEMPTS)
    return (f"job-{item.id}", origins.TAG) if mark and mark["last"] == item.attempt else (f"job-{item.id}",)


def _note_outcome(run: RunStatement, seq: int, spec: bytes, version: int | None, *, was_stale: bool) -> None:
    """Replaces what an earlier run of the job has noted."""
    changes = {"published": version, WAS_STALE: was_stale or None}
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, changes), seq))


def _warned(item: c.AttemptDone, warning: job_warnings.JobWarning) -> c.AttemptDone:
    details: c.Details = item.details or {"warnings": warning_table.of_result(item, completed=True)}
    return item._replace(details=details).with_warning(warning)
