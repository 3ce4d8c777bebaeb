"""The queue's part in keeping a service on its current model.

`coordination.leader.auto_submit.service_updates` decides when it changes.

A job keeps the versions that its first attempt got, because its work must fit together. A service has no result, so
each of its attempts chooses again. A *stand-in* is a second job that takes its connections meanwhile.

A service that follows or publishes a name carries what it has learned in its own files. A roll-back that reaches it
marks it as *spoiled*, and its next attempt starts without those files.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination.jobs.grids import fill
from coordination.jobs.lane import INSTANCE_OF
from coordination.jobs.provenance import INDIRECT, TEMPLATE, TEXTS
from coordination.jobs.records import Input
from coordination.jobs.sealing import with_texts
from coordination.jobs.series import MARK, STARTS
from coordination.jobs.spelling import RECURRING
from coordination.jobs.values import choices, services
from coordination.queue import specs
from coordination.queue.commands import NewJob, StartStandIn
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import job_notes
from coordination.queue.versions import choosing, descent, series
from coordination.queue.versions.choosing import late_inputs
from coordination.queue.versions.following import followed_inputs

STANDS_IN_FOR: Final = "stands_in_for"
WAITS_FOR = "it waits for the first version of "  # starts the reason for its state
LONGEST_WAIT_MS = 86_400_000  # the leader ends the wait when there is a version
# Keys of a spec that describe the relations of one job.
_NOT_COPIED = (MARK, RECURRING, specs.AWAITS, "depends_on", "depends_on_list", "notify", "rerun_of")
FROM_UNFINISHED = (
    "FROM jobs INDEXED BY jobs_unique WHERE unique_key IS NOT NULL "
    "AND state IN ('waiting', 'pending', 'claimed', 'running') AND max_attempts = ?2 "
    "AND unique_key >= ?1 AND unique_key < ?1 || char(1114111)"
)
# It may rightly publish the same again, as a repeated training does.
_FORGET_WITHDRAWN = (
    "UPDATE published_paths AS p SET root = '', content = '' WHERE seq = ? "
    "AND (version = 0 OR EXISTS (SELECT 1 FROM dropped_versions WHERE name = p.name AND version = p.version))"
)
_SEEDS_USED = "SELECT sum(n) FROM totals WHERE kind IN (SELECT value FROM json_each(?)) AND what IN ('submitted', ?)"
_JOB = (
    "SELECT kind, grp, priority, (SELECT requires FROM shapes s WHERE s.shape = j.shape), backoff_ms, timeout_ms, spec "
    "FROM jobs j WHERE seq = ?"
)
_OWN_FILES = (
    "SELECT root FROM needed_files WHERE seq = ?1 AND root NOT IN (SELECT held_root FROM readings WHERE seq = ?1) "
    "ORDER BY root"
)


class NoVersionYet(Exception):
    """A service must wait for the first version of an input. The message is the reason for its state."""


def unchosen_inputs(spec: Mapping[str, Any]) -> dict[str, Input]:
    """All inputs of a spec, without the versions of those that each attempt chooses again."""
    again = late_inputs(spec) if "service" in spec else followed_inputs(spec)
    return {**spec.get("inputs", {}), **{path: choosing.unchosen(given) for path, given in again.items()}}


def fixed_inputs(service: StoredSpec) -> list[Input]:
    """The late inputs that its last attempt has got, and that only a restart changes."""
    late = late_inputs(service).items()
    return [given for path, given in late if "count" in given and path not in service.get("follow", ())]


def awaited_name(run: RunStatement, service: StoredSpec) -> str:
    """A name without whose first version the service cannot start, or ""."""
    inputs = (f"{given['name']}@{given['choice']}" for given in late_inputs(service).values())
    names = (text.partition("@")[0] for text in services.awaited(inputs, service.get("publish")))
    return next((name for name in names if not choosing.select(run, name, choices.LATEST, 0)), "")


def new_seed(run: RunStatement, kind: str, instance: StoredSpec) -> dict[str, Any]:
    """The changes to the spec of an instance that is about to start. With its old seed, it would repeat its work. The
    queue's totals must be up to date."""
    if (param := instance[MARK].get("seed")) is None:
        return {}
    run("INSERT INTO totals VALUES (?, ?, 1) ON CONFLICT DO UPDATE SET n = n + 1", (kind, STARTS))
    names = json.dumps(series.names_of_kind(series.stored_former_names(run), kind))
    ((seed,),) = run(_SEEDS_USED, (names, STARTS)).fetchall()
    template: Mapping[str, Any] = instance[TEMPLATE]
    filled = with_texts(template, lambda text: fill(text, {param: str(seed)}))
    return {
        "params": instance["params"] | {param: seed},
        "command": filled["command"],
        "env": instance.get("env", {}) | filled[TEXTS]["env"] or None,
        "output_paths": filled["outputs"] or None,
        "resume_with": filled["resume_with"] or None,
    }


def learns(spec: StoredSpec) -> bool:
    """Whether a roll-back can spoil this service."""
    return "publish" in spec or bool(followed_inputs(spec))


def unfinished(run: RunStatement) -> list[tuple[int, str, StoredSpec]]:
    """The number, id and spec of each unfinished service."""
    query = f"SELECT seq, id, spec {FROM_UNFINISHED} ORDER BY seq"
    rows = run(query, (services.KEY_PREFIX, services.UNLIMITED)).fetchall()
    return [(seq, id, specs.parsed(spec)) for seq, id, spec in rows]


def is_reached(run: RunStatement, seq: int, service: StoredSpec, cuts: Sequence[descent.Cut]) -> bool:
    return learns(service) and any(cut.takes(descent.of_job(run, seq).highest) for cut in cuts)


def mark_spoiled(run: RunStatement, cuts: Sequence[descent.Cut], user: str | None) -> None:
    """For the services that new cuts have reached. With a `user`, those of others keep running, but publish nothing."""
    for seq, _, spec in unfinished(run):
        if user in (None, spec.get("user")) and is_reached(run, seq, spec, cuts):
            mark_if_spoiled(run, seq, spec)


def mark_if_spoiled(run: RunStatement, seq: int, service: StoredSpec) -> None:
    if learns(service):
        ancestors = descent.of_job(run, seq)
        if cut := descent.first_cut(run, ancestors):
            job_notes.change(run, seq, spoiled_by=f"{cut.name}@{ancestors.highest[cut.name]}")


def start_afresh(run: RunStatement, seq: int, service: StoredSpec) -> None:
    """Forgets all that the earlier attempts of a spoiled service have left or read."""
    for table in ("snapshots", "snapshot_trees", "saved_files", "job_descent"):
        run(f"DELETE FROM {table} WHERE seq = ?", (seq,))  # noqa: S608 - constants
    run(_FORGET_WITHDRAWN, (seq,))
    run("UPDATE jobs SET checkpoint = NULL WHERE seq = ?", (seq,))
    job_notes.change(run, seq, spoiled_by=None, resumed=None, checkpointed=None, passed_over=None, fallback=None)
    descent.note_job(run, seq, service | {"inputs": unchosen_inputs(service)})


def stand_in_for(run: RunStatement, seq: int, command: StartStandIn) -> NewJob:
    """A copy of service number `seq`. It ignores `no_retry_exit_codes`, so that it stays as a sign of a bad model."""
    ((kind, group, priority, requires, backoff_ms, timeout_ms, stored),) = run(_JOB, (seq,)).fetchall()
    spec, lane = specs.parsed(stored), json.loads(requires)
    lane.pop(INSTANCE_OF, None)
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
