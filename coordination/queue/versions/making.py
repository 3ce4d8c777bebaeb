"""Makes the versions of named files, from jobs' outputs, running services' saves, reused steps, loops and uploads.

The invariant: `make_version` makes every version, and only from a whole result that has passed its gate. Other jobs
trust a version without checking it, so a second way to make one would let an incomplete or outdated model reach them. A
job's publication is part of the journal entry that completes the job. It therefore happens exactly once, even if the
leader changes, and before any dependent starts.

A job with the field `publish` gets its version as follows:

1. The state machine applies a `Finish` with a successful attempt (`_finish_attempt` in
   `coordination.queue.state_machine`), and calls `publish`. That describes the job's outputs as an `Offer`. The worker
   has already failed an attempt whose result is not whole (`judge` in `p2p.worker.lifecycle.results`).
2. `make_version` checks the gate. The job must not be *stale*, which means that what it has read was replaced or
   withdrawn while it ran (`_why_stale`). Its numbers must meet its `publish_if`, which `unmet` in
   `coordination.jobs.values.publish_if` judges.
3. It checks the content. The outputs must be whole (`whole_outputs`), and a triggered job must not bring back what a
   user has dropped. The job's user must be allowed to change the name, and the cluster must be within its limit on
   versions. Outputs that equal the newest version make no new one if the job has read or made that version.
4. It adds the row to the table ``files``, under a number that the name has never had. It also records the version's
   ancestors (`descent`), by which a roll-back finds it.
5. `publish` returns the result that the state machine records. If a check has raised `Withheld`, the job completes with
   a warning and no version. That happens for an unmet `publish_if`, for dropped content, and for a stale job that is
   recurring. Any other problem, including a stale job that a user has submitted, fails the job without a retry.
6. The state machine finishes the job. A completed job of the populator then uses up the versions that triggered it,
   unless it was stale (`Tracking.finished` in `tracking`, which calls `note_completed` in `series`).

The other sources join at step 2, and have no `publish_if`:

- `put` applies a `PutFiles`. That is an upload, which has no job and so no gate, or it offers the outputs of a job that
  has completed earlier. The leader sends the second form for a reused step (`leader.submitting.cache`) and for the
  state of a loop (`leader.auto_submit.training_loops`).
- `publish_saves` applies a `PublishPaths`, which has the paths that a running service has saved.

The state machine calls all three through `names`, which only diverts the entries of release 0.6.0 to their old rules.
Those rules (`coordination.migrations.versions_35`) share several functions with this module. Every voter stores the
texts of these errors and warnings, so their wording must never change.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from coordination import causes, job_warnings
from coordination.errors import Refused
from coordination.jobs import error_text
from coordination.jobs.instances import OUTDATED
from coordination.jobs.provenance import DEFINITION_VERSION
from coordination.jobs.records import Input
from coordination.jobs.series import MARK, place_of
from coordination.jobs.spelling import RECURRING
from coordination.jobs.states import IN_PROGRESS, JobState
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, kept_paths, publish_if
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import file_times, job_notes, lineage, verdicts
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.files import MAX_VERSIONS, FileTable, Outputs, PutAnswer, Version
from coordination.queue.tables.job_notes import JobNotes
from coordination.queue.versions import descent, keeping, series

_STORED_JOB = "SELECT seq, kind, spec FROM jobs WHERE id = ? AND state = 'completed'"
_SAME_AS = "SELECT coalesce((SELECT same_as FROM version_facts WHERE name = ?1 AND version = ?2), ?2)"
_DROPPED_CONTENT = "SELECT coalesce(max(version), 0) FROM dropped_versions WHERE name = ? AND content = ?"


class Failed(Exception):
    """The job should have published, and cannot. It fails, and is not retried."""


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
    # Its `publish_if`. A reused step has none, and a loop's state is stored whatever its job has published.
    gate: Any = None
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


# -- the one way to make a version -------------------------------------------------------------------------------------


def make_version(run: RunStatement, files: FileTable, offer: Offer, now_ms: int) -> PutAnswer:
    """Adds the offered content as the next version of its name. If it only repeats the newest version, that one is
    returned instead. Raises Failed, Withheld, LacksNumber or Refused, and has then made no version."""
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
        facts = (name, version, ancestors, same_as, definition_of(maker.spec, job_notes.of(run, maker.seq)))
        run("INSERT OR REPLACE INTO version_facts VALUES (?,?,?,?,?)", facts)
    return {"name": name, "version": version, "created": True}


def _check_gate(run: RunStatement, maker: Maker, name: str, newest: Version) -> None:
    """Raises unless the job may publish. A stale job is reported as stale even if it also misses its `publish_if`,
    because a loss against a withdrawn model does not show that the candidate is bad. Unlike a rejected job, a stale
    one does not use up its trigger, so the populator submits the work again."""
    unmet = publish_if.unmet(maker.gate, maker.result, maker.metrics) if isinstance(maker.gate, dict) else []
    if "component" in maker.spec:  # it inherits the ancestors of the other components, which may have started later
        descent.note_job(run, maker.seq, maker.spec)
    if stale := _why_stale(run, maker.seq, maker.kind, maker.spec, name, newest):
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
    keep = keeping.rules_in_force(run).keeps.get(offer.maker.kind)
    return keep is not None and keeping.edge_of_series(run, [mark["key"]], offer.name, keep - 1) > 0


# -- a job that finishes -----------------------------------------------------------------------------------------------


def publish(run: RunStatement, files: FileTable, seq: int, item: c.AttemptDone, now_ms: int) -> c.AttemptDone:
    """Publishes the outputs of a successful attempt, and adds the version to its job's notes. Returns the result to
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
        tags=tags_of(job_notes.of(run, seq), item.id, item.attempt),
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
        return as_withheld(run, seq, item, name, withheld)
    _note_verdict(run, kind, job, item, made)
    note_outcome(run, seq, made["version"], was_stale=False)
    descent.note_publication(run, seq, name, made["version"])
    if made["created"] and (caveat := stale_caveat(run, job, newest.version)):
        text = f"{name}@{made['version']} was published, although {caveat}"
        return warned(item, job_warnings.STALE_PUBLICATION(text, name=name))
    return item


def _note_verdict(run: RunStatement, kind: str, job: StoredSpec, item: c.AttemptDone, made: PutAnswer | None) -> None:
    """Records whether a recurring job has added anything new, for the alert about work that makes no progress. `made`
    is None if the job's gate has rejected its outputs."""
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
    """The tree of an attempt's outputs. Raises Failed if it is empty or lacks a declared output. If the outputs
    `are_optional`, that raises Withheld instead, unless the worker has dropped some of them."""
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


def tags_of(notes: JobNotes, id: str, attempt: int) -> tuple[str, ...]:
    """The tags of a job's version: the job's id, and a mark if the attempt may have run untrusted code."""
    mark = notes.get("untrusted_attempts")
    return (f"job-{id}", origins.TAG) if mark and mark["last"] == attempt else (f"job-{id}",)


def as_failed(item: c.AttemptDone, name: str, problem: Exception) -> c.AttemptDone:
    error = error_text.joined([f"its process succeeded, but {name} was not published: {problem}", item.error])
    return item._replace(ok=False, retryable=False, error=error, cause=causes.NOT_PUBLISHED)


def as_withheld(run: RunStatement, seq: int, item: c.AttemptDone, name: str, withheld: Withheld) -> c.AttemptDone:
    note_outcome(run, seq, None, was_stale=withheld.reason == "stale")
    text = f"{name} was not published, because {withheld}"
    return warned(item, job_warnings.NOT_PUBLISHED(text, name=name, reason=withheld.reason))


def note_outcome(run: RunStatement, seq: int, version: int | None, *, was_stale: bool) -> None:
    """Notes which version a job has published, or that it was stale. This replaces what an earlier run has noted."""
    job_notes.change(run, seq, published=version, was_stale=was_stale or None)


def warned(item: c.AttemptDone, warning: job_warnings.JobWarning) -> c.AttemptDone:
    details: c.Details = item.details or {"warnings": warning_table.of_result(item, completed=True)}
    return item._replace(details=details).with_warning(warning)


# -- stale jobs --------------------------------------------------------------------------------------------------------

# A training that started from ``net@7`` must not replace ``net@8``, and a gauntlet must not undo a roll-back that came
# after its start.


def _why_stale(run: RunStatement, seq: int, kind: str, job: StoredSpec, name: str, newest: Version) -> str:
    """Why job number `seq` must not publish `name`, whose present version is `newest`, or ""."""
    ancestors = descent.of_job(run, seq)
    if cut := descent.first_cut(run, ancestors):
        return f"it descends from {cut.name}@{ancestors.highest[cut.name]}, which was withdrawn or dropped"
    inputs = list(job.get("inputs", {}).values())
    own = [given for given in inputs if given.get("name") == name and not choices.is_window(given.get("choice", ""))]
    if name.startswith(name_of("")) or any(_follows_name(job, given) for given in own):
        if dropped := first_dropped(run, [given for given in inputs if given.get("choice") == choices.LATEST]):
            return f"it has read {dropped}, which was dropped by hand"
        if is_behind(run, seq, own, name, newest):
            return outdated_start(name, max((given["version"] for given in own), default=0), newest.version)
    if MARK in job and series.is_superseded(run, kind, job[MARK], job_notes.of(run, seq).get("uses", {})):
        return "the versions that triggered it have already been used"
    return ""


def is_behind(run: RunStatement, seq: int, own: list[Input], name: str, newest: Version) -> bool:
    """Whether a job has neither started from the newest version through its inputs `own`, nor published it last."""
    known = [given.get("newest", given["version"]) for given in own] or [0]
    is_own = descent.publications(run, seq).get(name) == newest.version
    return not (newest.version in known or newest.root in (given.get("root") for given in own) or is_own)


def _follows_name(job: StoredSpec, given: Input) -> bool:
    """False if the user has named the version by its number. A rerun has numbers that its user never wrote."""
    return "choice" in given or "was_newest" in given or "published_by" in given or "rerun_of" in job


def first_dropped(run: RunStatement, inputs: list[Input]) -> str:
    query = "SELECT version FROM dropped_versions WHERE name = ? AND version BETWEEN ? AND ? ORDER BY version LIMIT 1"
    for given in inputs:
        for first, last in descent.ranges_of(given):
            for (version,) in run(query, (given["name"], first, last)).fetchall():
                return f"{given['name']}@{version}"
    return ""


def outdated_start(name: str, read: int, newest: int) -> str:
    return f"it started from {_version_in_words(name, read)}, but the newest is now {_version_in_words(name, newest)}"


def stale_caveat(run: RunStatement, job: StoredSpec, newest: int) -> str:
    """The warning for a job that may publish although it has read outdated versions, or "". `newest` is the version
    that it replaces."""
    name = job["publish"]
    named = [given for given in job.get("inputs", {}).values() if "name" in given]
    if dropped := first_dropped(run, [given for given in named if given["name"] == name or "choice" in given]):
        return f"it has read {dropped}, which was dropped by hand"
    read = [given["version"] for given in named if given["name"] == name and "root" in given]
    if read and newest not in read:
        remedy = f"the input {name}@latest would prevent that"
        return f"it started from {name}@{max(read)}, and the newest was {_version_in_words(name, newest)}; {remedy}"
    if "rerun_of" in job and (replaced := lineage.of_version(run, name, newest)):
        for given in named:
            for used in replaced["made_from"]:
                if (
                    "choice" in given
                    and used.get("name") == given["name"]
                    and _last_number(used["versions"]) > given["version"]
                ):
                    return f"it is a rerun, and {name}@{newest} was made from a newer version of {given['name']}"
    return ""


def _last_number(versions: str) -> int:
    return max((last for _, last in choices.ranges_of(versions)), default=0)


def _version_in_words(name: str, version: int) -> str:
    return f"{name}@{version}" if version else f"no version of {name}"


# -- uploads, and the outputs of jobs that have completed earlier ------------------------------------------------------


def put(run: RunStatement, files: FileTable, command: c.PutFiles, now_ms: int) -> PutAnswer | Refused:
    """Makes a version, and then applies the command's own `keep`. The returned version is 0 if the outputs of
    `command.job` are withheld."""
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


# -- the saves of a running service ------------------------------------------------------------------------------------

# No save is published twice. A worker may offer one again after a lost response, after a restart of its node, or
# because an older snapshot has brought it back. The entry that makes a version therefore also records its path and
# content in the table ``published_paths``. A path gets a version for content that it has had before only if the same
# attempt has changed it back.


_REMEMBERED_SAVES = 1_000  # saves of one service
_IS_REPEATED_SAVE = (
    "SELECT 1 FROM published_paths WHERE seq = ?1 AND path = ?2 AND root = ?3 "
    "AND (attempt < ?4 OR mtime_us = ?5 OR n = (SELECT max(n) FROM published_paths WHERE seq = ?1 AND path = ?2))"
)
_REMEMBER_SAVE = (
    "INSERT INTO published_paths SELECT ?1, coalesce(max(n), 0) + 1, ?2, ?3, ?4, ?5, ?6, ?7, ?8 "
    "FROM published_paths WHERE seq = ?1 RETURNING n"
)
_SAVES_OF_JOB = (
    "SELECT path, mtime_us, n, version FROM published_paths WHERE seq = (SELECT seq FROM jobs WHERE id = ?) ORDER BY n"
)
_HAS_EQUAL_SAVE = "SELECT 1 FROM published_paths WHERE content = ? AND name = ? AND version >= ? LIMIT 1"


class SaveOutcome(NamedTuple):
    """What has become of one save. Unless it `is_settled`, the worker must offer it again."""

    version: int = 0  # if it has become a new one
    problem: str = ""  # why it was not published
    is_settled: bool = True


class SaveHistory(NamedTuple):
    """What a service has published, so that a worker need not read those files again."""

    saves: list[tuple[bytes, int, bool]]  # each path, its `SavedPath.mtime_us`, and whether it became a version
    forgotten_us: int  # all saves up to this time are settled, but are no longer listed


def may_publish_saves(run: RunStatement, seq: int) -> bool:
    """An instance that a deploy has cancelled gets its grace period to save, so it may publish too."""
    state, reason = run("SELECT state, reason FROM jobs WHERE seq = ?", (seq,)).fetchone()
    return state in IN_PROGRESS or (state == JobState.CANCELLED and reason == OUTDATED)


def publish_saves(
    run: RunStatement, files: FileTable, seq: int, command: c.PublishPaths, now_ms: int
) -> list[SaveOutcome]:
    """Makes a version of each new save of the last attempt of service number `seq`."""
    spec, kind = run("SELECT spec, kind FROM jobs WHERE seq = ?", (seq,)).fetchone()
    maker = Maker(command.id, seq, kind, specs.parsed(spec))
    return [_publish_save(run, files, maker, command.attempt, saved, now_ms) for saved in command.items]


def _publish_save(
    run: RunStatement, files: FileTable, maker: Maker, attempt: int, saved: c.SavedPath, now_ms: int
) -> SaveOutcome:
    if run(_IS_REPEATED_SAVE, (maker.seq, saved.path, saved.root, attempt, saved.mtime_us)).fetchall():
        return SaveOutcome()
    name, tree = str(maker.spec["publish"]), Outputs(saved.root, saved.size, saved.files)
    newest, tags = files.newest(name), tags_of(job_notes.of(run, maker.seq), maker.id, attempt)
    offer = Offer(
        name, lambda: tree, saved.times, newest.kind, tags, newest.copies, maker=maker, **maker.spec["publisher"]
    )
    try:
        made = make_version(run, files, offer, now_ms)
    except Refused as refused:
        return SaveOutcome(problem=refused.detail, is_settled=False)
    except Withheld as withheld:
        outcome = SaveOutcome(problem=str(withheld))
    else:
        outcome = SaveOutcome(made["version"] if made["created"] else 0)
    if outcome.version:
        descent.note_publication(run, maker.seq, name, outcome.version)
        _note_verdict_of_save(run, maker, name, outcome.version, saved.content)
    row = (maker.seq, saved.path, saved.root, attempt, saved.mtime_us, saved.content, name, outcome.version)
    ((n,),) = run(_REMEMBER_SAVE, row).fetchall()
    run("DELETE FROM published_paths WHERE seq = ? AND n <= ?", (maker.seq, n - _REMEMBERED_SAVES))
    return outcome


def _note_verdict_of_save(run: RunStatement, maker: Maker, name: str, version: int, content: str) -> None:
    """Saves have different names and several workers take turns, so this compares the contents of recent ones."""
    if not maker.spec.get(RECURRING):
        return
    if run(_HAS_EQUAL_SAVE, (content, name, max(version - verdicts.MOST_JOBS, 1))).fetchall():
        verdicts.note_nothing_new(run, maker.kind, name, verdicts.EQUAL, maker.id, None, {})
    else:
        verdicts.note_new(run, maker.kind, name)


def save_history(run: RunStatement, id: str) -> SaveHistory:
    rows = run(_SAVES_OF_JOB, (id,)).fetchall()
    is_cut = bool(rows) and rows[0][2] > 1
    saves = [(path, mtime_us, version > 0) for path, mtime_us, _, version in rows]
    return SaveHistory(saves, min(row[1] for row in rows) if is_cut else 0)


# -- the definition under which a version is made ----------------------------------------------------------------------


def definition_of(job: StoredSpec, notes: JobNotes) -> int | None:
    """The version of the definition under which a recurring job got its files. It is 0 for a node's own file. A job
    that has waited through a deploy may have read what the new code made, so it does not speak for the old."""
    return notes.get("started_under", job.get(DEFINITION_VERSION, 0)) if job.get(RECURRING) else None


def later_definition(run: RunStatement, job: StoredSpec) -> int | None:
    """The note `started_under` for a job that gets files now."""
    in_force = keeping.definition_in_force(run)
    return in_force if job.get(RECURRING) and in_force != job.get(DEFINITION_VERSION, 0) else None
