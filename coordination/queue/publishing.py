"""Makes the outputs of a job with `publish` the newest version of that name.

This is part of the entry that completes the job. It therefore happens exactly once, and before any dependent starts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination import job_warnings
from coordination.errors import Refused
from coordination.jobs import error_text
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.files import FileTable, Outputs

CAUSE = "not_published"
_NEWEST = "SELECT root, kind, tags, copies FROM files WHERE name = ? ORDER BY version DESC LIMIT 1"


def publish(run: Callable[..., Any], files: FileTable, seq: int, item: c.AttemptDone, now_ms: int) -> c.AttemptDone:
    """Publishes the outputs of a successful attempt, and notes the version in its job's spec. Returns the result to
    record: `item`, or a failure without a retry if nothing could be published."""
    (spec,) = run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()
    job = specs.parsed(spec)
    if (name := job.get("publish")) is None:
        return item
    problem = "it left no outputs"
    if any(map(job_warnings.OUTPUT_ABSENT.matches, warning_table.of_result(item, completed=True))):
        problem = "a declared output is missing"
    elif item.outputs is not None and (left := Outputs.unpacked(item.outputs)).files:
        root, kind, tags, copies = run(_NEWEST, (name,)).fetchone() or ("", "data", "", 0)
        tags = tuple(tags.split()) if root == left.root else (f"job-{item.id}",)
        if root != left.root and (mark := job.get(origins.ATTEMPTS)) and mark["last"] == item.attempt:
            tags += (origins.TAG,)
        made = files.put(c.PutFiles(now_ms, name, *left, kind, tags, copies, 0, **job["publisher"]), now_ms)
        if not isinstance(made, Refused):
            run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, {"published": made["version"]}), seq))
            return item
        problem = made.detail
    error = error_text.joined([f"its process succeeded, but {name} was not published: {problem}", item.error])
    return item._replace(ok=False, retryable=False, error=error, cause=CAUSE)
