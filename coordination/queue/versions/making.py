"""Makes versions, from the outputs of jobs, services (`published_paths`), reused steps and loops, and from uploads.

The invariant: `make_version` makes every version, and only from a whole result that has passed its gate. A job's
publication is part of the entry that completes it, so it happens exactly once, and before any dependent starts.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from coordination import causes, job_warnings
from coordination.errors import Refused
from coordination.jobs import error_text
from coordination.jobs.provenance import DEFINITION_VERSION
from coordination.jobs.series import MARK, WAS_STALE, place_of
from coordination.jobs.spelling import RECURRING
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import kept_paths, publish_if
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import file_times, lineage, verdicts
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.files import MAX_VERSIONS, FileTable, Outputs, PutAnswer, Version
from coordination.queue.versions import descent, keep_rules, keeping, stale_starts

_STORED_JOB = "SELECT seq, kind, spec FROM jobs WHERE id = ? AND state = 'completed'"
_SAME_AS = "SELECT coalesce((SELECT same_as FROM version_facts WHERE name = ?1 AND version = ?2), ?2)"
_DROPPED_CONTENT = "SELECT coalesce(max(version), 0) FROM dropped_versions WHERE name = ? AND content = ?"


class Failed(Exception):
    """The job should have published, and cannot."""


class Withheld(Exception):
    """The job completes without publishing. `reason` is a field of its warning."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Maker(NamedTuple):
    """A successful job or a running service, with what its gate judges."""

    id: str
    seq: int
    kind: str
    spec: StoredSpec
    gate: Any = (
        None  # its `publish_if`. A reused step has none, and a loop's state is stored whatever its job published
    )
    result: bytes | None = None
    metrics: bytes | None = None


class Offer(NamedTuple):
    """Content for the next version of a name."""

    name: str
    tree: Callable[[], Outputs]  # raises Failed or Withheld unless it is whole
    times: str
    kind: str
    tags: tuple[str, ...]
    copies: int
    user: str
    only_own: bool
    maker: Maker | None = None  # None for an upload
    keep: int = 0


def make_version(run: RunStatement, files: FileTable, offer: Offer, now_ms: int) -> PutAnswer:
    """Raises Failed, Withheld, LacksNumber and Refused, and has then changed nothing."""
    name, maker, newest = offer.name, offer.maker, files.newest(offer.name)
    if maker is not None:
        _check_gate(run, maker, name, newest)
    tree = offer.tree()
    if maker is not None:
        check_not_dropped(run, maker.spec, name, tree.root, newest)
    exists = files.exists(name)
    if exists and (refused := files.refusal(name, offer.user, only_own=offer.only_own)):
        raise refused
    if tree.root == newest.root and (maker is None or _brings_nothing_new(run, maker, newest)):
        return {"name": name, "version": newest.version, "created": False}
    if not (files.has_room() or _replaces_old_version(run, offer)):
        raise Refused(409, f"there are {MAX_VERSIONS} versions of files already; drop some first", field="name")

    version = files.next_number(name)
    files.insert(Version(name, version, *tree, offer.kind, " ".join(offer.tags), offer.copies, now_ms))
    file_times.put_for_version(run, name, version, offer.times)
    if not exists and offer.user:
        run("INSERT OR REPLACE INTO file_users VALUES (?, ?)", (name, offer.user))
    if maker is not None:
        lineage.add(run, name, version, maker.id)
        ancestors = json.dumps(descent.of_job(run, maker.seq).highest)
        same_as = run(_SAME_AS, (name, newest.version)).fetchall()[0][0] if tree.root == newest.root else version
        facts = (name, version, ancestors, same_as, definition_of(maker.spec))
        run("INSERT OR REPLACE INTO version_facts VALUES (?,?,?,?,?)", facts)
    return {"name": name, "version": version, "created": True}


def _check_gate(run: RunStatement, maker: Maker, name: str, newest: Version) -> None:
    """A stale start comes before the verdict, because a loss against a withdrawn model says nothing. The job must
    then run again instead of using up its trigger."""
    unmet = publish_if.unmet(maker.gate, maker.result, maker.metrics) if isinstance(maker.gate, dict) else []
    if "component" in maker.spec:  # the others may have started after it
        descent.note_job(run, maker.seq, maker.spec)
    if stale := stale_starts.why_stale(run, maker.seq, maker.kind, maker.spec, name, newest):
        if maker.spec.get(RECURRING) or "service" in maker.spec:
            raise Withheld("stale", stale)
        raise Failed(f"{stale}; its outputs are kept, and p2pctl fetch {maker.id} gets them")
    if unmet:
        raise Withheld("publish_if", " and ".join(unmet))


def check_not_dropped(run: RunStatement, job: StoredSpec, name: str, root: str, newest: Version) -> None:
    """A trigger must not bring back what a user has dropped."""
    if "after" in job.get(MARK, ()) and root != newest.root:
        ((dropped,),) = run(_DROPPED_CONTENT, (name, root)).fetchall()
        if dropped:
            raise Withheld("dropped", f"its outputs equal {name}@{dropped}, which was dropped by hand")


def _brings_nothing_new(run: RunStatement, maker: Maker, newest: Version) -> bool:
    """For outputs that equal the newest version: whether the job has only read that version, or has made it in an
    earlier run. A loop's state always gets a version, because its tags count the iterations."""
    if descent.publications(run, maker.seq).get(newest.name) == newest.version:
        return True
    read = (given.get("root") for given in maker.spec.get("inputs", {}).values() if given.get("name") == newest.name)
    return newest.root in read and not newest.name.startswith(name_of(""))


def _replaces_old_version(run: RunStatement, offer: Offer) -> bool:
    """Whether a `keep` will delete a version for this one, so that work continues at the cluster's limit."""
    if offer.keep:
        return keeping.edge_of_name(run, offer.name, offer.keep - 1) > 0
    if offer.maker is None or (mark := place_of(offer.maker.spec)) is None:
        return False
    keep = (keep_rules.stored(run) or keep_rules.NONE).keeps.get(offer.maker.kind)
    return keep is not None and keeping.edge_of_series(run, [mark["key"]], offer.name, keep - 1) > 0


def definition_of(job: StoredSpec) -> int | None:
    """The version of the definition under which a recurring job got its files. It is 0 for a node's own file. A job
    that has waited through a deploy may have read what the new code made, so it does not speak for the old."""
    return job.get("started_under", job.get(DEFINITION_VERSION, 0)) if job.get(RECURRING) else None


def later_definition(run: RunStatement, job: StoredSpec) -> int | None:
    """The value of ``started_under`` for a job that gets files now."""
    in_force = keep_rules.definition_in_force(run)
    return in_force if job.get(RECURRING) and in_force != job.get(DEFINITION_VERSION, 0) else None


# -- a job that finishes -----------------------------------------------------------------------------------------------


def publish(run: RunStatement, files: FileTable, seq: int, item: c.AttemptDone, now_ms: int) -> c.AttemptDone:
    """Publishes the outputs of a successful attempt, and notes the version in its job's spec. Returns the result to
    record: `item`, perhaps with a warning, or a failure without a retry."""
    spec, kind = run("SELECT spec, kind FROM jobs WHERE seq = ?", (seq,)).fetchone()
    job = specs.parsed(spec)
    if (name := job.get("publish")) is None:
        return item
    newest, left, gate = files.newest(name), passed_on(job, item), job.get("publish_if")
    offer = Offer(
        name,
        tree=partial(whole_outputs, left, are_optional=gate == publish_if.HAS_OUTPUTS),
        times=Outputs.times_in(left.outputs or b"{}"),
        kind=newest.kind,
        tags=tags_of(job, item.id, item.attempt),
        copies=newest.copies,
        maker=Maker(item.id, seq, kind, job, gate, item.result, item.metrics),
        **job["publisher"],
    )
    try:
        made = make_version(run, files, offer, now_ms)
    except (Failed, publish_if.LacksNumber, Refused) as problem:
        return as_failed(item, name, problem)
    except Withheld as withheld:
        if withheld.reason == "publish_if":
            _note_verdict(run, kind, job, item, None)
        return as_withheld(run, seq, spec, item, name, withheld)
    _note_verdict(run, kind, job, item, made)
    note_outcome(run, seq, spec, made["version"], was_stale=False)
    descent.note_publication(run, seq, name, made["version"])
    if made["created"] and (caveat := stale_starts.caveat(run, job, newest.version)):
        text = f"{name}@{made['version']} was published, although {caveat}"
        return warned(item, job_warnings.STALE_PUBLICATION(text, name=name))
    return item


def _note_verdict(run: RunStatement, kind: str, job: StoredSpec, item: c.AttemptDone, made: PutAnswer | None) -> None:
    """`made` is None if the job's gate has rejected its outputs."""
    if not job.get(RECURRING):
        return
    name, mark = job["publish"], place_of(job)
    verdict = verdicts.REJECTED if made is None else verdicts.EQUAL
    if made is not None and made["created"]:
        verdict = verdicts.of_version(run, name, made["version"], mark["key"] if mark else "")
    if verdict == verdicts.NEW:
        verdicts.note_new(run, kind, name)
    else:
        gate = job.get("publish_if")
        numbers = publish_if.judged(gate, item.result, item.metrics) if isinstance(gate, dict) else {}
        verdicts.note_nothing_new(run, kind, name, verdict, item.id, gate, numbers)


def passed_on(job: StoredSpec, item: c.AttemptDone) -> c.AttemptDone:
    """The result, with only the outputs that are meant for others."""
    if job.get(kept_paths.KEPT) != kept_paths.WRITTEN or item.outputs is None:
        return item
    return item._replace(outputs=Outputs.second_in(item.outputs) or item.outputs)


def whole_outputs(item: c.AttemptDone, *, are_optional: bool) -> Outputs:
    """Raises Failed, or Withheld if the job may leave none."""
    warnings = warning_table.of_result(item, completed=True)
    problem = "it left no outputs"
    if any(map(job_warnings.OUTPUT_ABSENT.matches, warnings)):
        problem = "a declared output is missing"
    elif item.outputs is not None and (left := Outputs.unpacked(item.outputs)).files:
        return left
    lost = (job_warnings.OUTPUTS_DROPPED.code, job_warnings.SOME_OUTPUTS_DROPPED.code)
    if are_optional and not any(warning["code"] in lost for warning in warnings):
        raise Withheld("publish_if", f"{problem}, as `publish_if: {publish_if.HAS_OUTPUTS}` allows")
    raise Failed(problem)


def tags_of(job: StoredSpec, id: str, attempt: int) -> tuple[str, ...]:
    mark = job.get(origins.ATTEMPTS)
    return (f"job-{id}", origins.TAG) if mark and mark["last"] == attempt else (f"job-{id}",)


def as_failed(item: c.AttemptDone, name: str, problem: Exception) -> c.AttemptDone:
    error = error_text.joined([f"its process succeeded, but {name} was not published: {problem}", item.error])
    return item._replace(ok=False, retryable=False, error=error, cause=causes.NOT_PUBLISHED)


def as_withheld(
    run: RunStatement, seq: int, spec: bytes, item: c.AttemptDone, name: str, withheld: Withheld
) -> c.AttemptDone:
    note_outcome(run, seq, spec, None, was_stale=withheld.reason == "stale")
    text = f"{name} was not published, because {withheld}"
    return warned(item, job_warnings.NOT_PUBLISHED(text, name=name, reason=withheld.reason))


def note_outcome(run: RunStatement, seq: int, spec: bytes, version: int | None, *, was_stale: bool) -> None:
    """Replaces what an earlier run of the job has noted."""
    changes = {"published": version, WAS_STALE: was_stale or None}
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, changes), seq))


def warned(item: c.AttemptDone, warning: job_warnings.JobWarning) -> c.AttemptDone:
    details: c.Details = item.details or {"warnings": warning_table.of_result(item, completed=True)}
    return item._replace(details=details).with_warning(warning)


# -- uploads, and the outputs of jobs that have completed earlier ------------------------------------------------------


def put(run: RunStatement, files: FileTable, command: c.PutFiles, now_ms: int) -> PutAnswer | Refused:
    """The version is 0 if the outputs of `command.job` are withheld."""
    name, tree = command.name, Outputs(command.root, command.size, command.files)
    offer = Offer(name, lambda: tree, command.times, command.kind, command.tags, command.copies, command.user,
                  command.only_own, keep=command.keep)  # fmt: skip
    try:
        made = _put_outputs(run, files, offer, command, now_ms) if command.job else _upload(run, files, offer, now_ms)
    except Refused as refused:
        return refused
    except Failed as problem:
        return Refused(409, f"{command.job} cannot publish {name}: {problem}", field="publish")
    except Withheld:
        return {"name": name, "version": 0, "created": False}
    if command.keep or not command.job:
        keeping.trim_name(run, name, command.keep, is_upload=not command.job)
    return made


def _upload(run: RunStatement, files: FileTable, offer: Offer, now_ms: int) -> PutAnswer:
    """An unchanged upload adds its tags to those that the version has."""
    made = make_version(run, files, offer, now_ms)
    if not made["created"]:
        changes = (offer.kind, offer.copies, offer.name, made["version"])
        run("UPDATE files SET kind = ?, copies = ? WHERE name = ? AND version = ?", changes)
    keeping.change_marks(run, offer.name, made["version"], add=offer.tags)
    return made


def _put_outputs(run: RunStatement, files: FileTable, offer: Offer, command: c.PutFiles, now_ms: int) -> PutAnswer:
    """A job gives each name one version, however often its outputs are offered, and even if that version is gone."""
    rows = run(_STORED_JOB, (command.job,)).fetchall()
    if not rows:
        raise Failed("it has been retried or deleted")
    ((seq, kind, spec),) = rows
    if version := descent.publications(run, seq).get(offer.name):
        return {"name": offer.name, "version": version, "created": False}
    maker = Maker(command.job, seq, kind, specs.parsed(spec))
    made = make_version(run, files, offer._replace(maker=maker), now_ms)
    descent.note_publication(run, seq, offer.name, made["version"])
    return made
