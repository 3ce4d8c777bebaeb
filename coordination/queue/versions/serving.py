"""The queue's part in keeping a service on its current model. `coordination.leader.service_updates` decides when.

A job keeps the versions that its first attempt got, because its work must fit together. A service has no result, so
each of its attempts chooses again. A *stand-in* is a second job that takes its connections meanwhile.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from coordination.jobs.provenance import INDIRECT
from coordination.jobs.records import Input
from coordination.jobs.series import MARK
from coordination.jobs.spelling import RECURRING
from coordination.jobs.values import services
from coordination.queue import specs
from coordination.queue.commands import NewJob, StartStandIn
from coordination.queue.rows import RunStatement
from coordination.queue.versions.choosing import late_inputs

STANDS_IN_FOR: Final = "stands_in_for"
# Keys of a spec that describe the past or the relations of one job.
_NOT_COPIED = (
    MARK, RECURRING, specs.AWAITS, "depends_on", "depends_on_list", "notify", "rerun_of", "started_under", "resumed",
    "uncounted", "checkpointed", "passed_over", "fallback", "untrusted_attempts",
)  # fmt: skip
_JOB = (
    "SELECT kind, grp, priority, (SELECT requires FROM shapes s WHERE s.shape = j.shape), backoff_ms, timeout_ms, spec "
    "FROM jobs j WHERE seq = ?"
)
_OWN_FILES = (
    "SELECT root FROM needed_files WHERE seq = ?1 AND root NOT IN (SELECT held_root FROM readings WHERE seq = ?1) "
    "ORDER BY root"
)


def unchosen_inputs(spec: Mapping[str, Any]) -> dict[str, Input]:
    """All inputs of a spec, without the versions that were chosen for the late ones."""
    late = {
        path: Input(name=given["name"], version=0, choice=given["choice"]) for path, given in late_inputs(spec).items()
    }
    return {**spec.get("inputs", {}), **late}


def stand_in_for(run: RunStatement, seq: int, command: StartStandIn) -> NewJob:
    """A copy of service number `seq`. It ignores `no_retry_exit_codes`, so that it stays as a sign of a bad model."""
    ((kind, group, priority, requires, backoff_ms, timeout_ms, stored),) = run(_JOB, (seq,)).fetchall()
    spec, lane = specs.parsed(stored), json.loads(requires)
    if command.not_on:
        lane["not_nodes"] = sorted({*lane.get("not_nodes", ()), command.not_on})
    changes = dict.fromkeys(_NOT_COPIED) | {
        "name": f"{spec['name']}-stand-in",
        "inputs": unchosen_inputs(spec),
        STANDS_IN_FOR: command.id,
        INDIRECT: True,
    }
    return NewJob(
        id=command.new_id,
        kind=kind,
        group=group,
        priority=priority,
        requires=json.dumps(lane, sort_keys=True, separators=(",", ":")),
        max_attempts=services.UNLIMITED,
        backoff_ms=backoff_ms,
        timeout_ms=timeout_ms,
        not_before_ms=0,
        unique_key=services.stand_in_key(command.id),
        depends_on=(),
        spec=specs.changed(stored, changes),
        files=tuple(root for (root,) in run(_OWN_FILES, (seq,)).fetchall()),
    )


def copy_pins(run: RunStatement, seq: int, to_seq: int) -> None:
    """A stand-in differs from its service only in the model, so it gets the same image and the same URL inputs."""
    run(
        "INSERT INTO image_pins SELECT ?, '', image, '', 0 FROM image_pins WHERE seq = ? AND image <> ''", (to_seq, seq)
    )
    run("INSERT INTO url_pins SELECT ?, url, root, mark, is_trusted FROM url_pins WHERE seq = ?", (to_seq, seq))
