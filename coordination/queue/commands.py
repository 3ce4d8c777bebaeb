"""The commands, which are the only way to change the queue. Each is one journal entry, which is opaque to `p2p` and is
applied by `state_machine`.

A command contains everything nondeterministic: the time (`at_ms`, unix milliseconds), new ids, and which job goes to
which worker. Applying it is then the same computation on every voter.

The wire format is a msgpack array ``[version, name, field, field, …]`` in the order of the dataclass. A new field goes
at the end and has a default, so that stored entries stay readable. Trailing fields that have their default are omitted,
so a default never changes.

The effect of an entry never changes either, because journals are replayed, and because voters of two releases apply the
same entries during an upgrade. A new rule is added as a new field, and applies only where that field is set. The leader
always sets such a flag, once all voters read it (`LATER`). `coordination.migrations.journal_entries` has the old rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import MISSING, dataclass, fields, replace
from typing import Any, NamedTuple, NotRequired, TypedDict, get_args

import msgpack

from coordination import causes
from coordination.job_warnings import JobWarning
from coordination.jobs import error_text
from coordination.queue.rows import rows_as
from coordination.releases import LEVEL

COMMANDS_VERSION = 1
# Command or item -> its last fields, which this release has added. They are not written while a voter runs the previous
# release. A new command must not be proposed until then.
LATER: dict[str, tuple[str, ...]] = {
    "DeleteFiles": ("consumers",),
    "Retry": ("resumes",),
    "RetryMany": ("revives",),
    "Watch": ("has_one_count",),
    "Finish": ("descent",),
    "PutFiles": ("descent",),
    "DropFiles": ("descent", "alone", "may_empty"),
}
# Causes that stop an attempt for the sake of other jobs. They do not count towards `max_attempts`.
UNSPENT = frozenset({"preempted", "drained"})
SETUP_FAILED = "setup_failed"  # the job's `setup` command failed, which is not the node's fault


class UnknownCommand(Exception):
    """An entry of a kind or version that this build does not know. A voter halts rather than skips it."""


class NewJob(NamedTuple):
    """A new job: the columns that the queue uses, and `spec`, which is JSON that it only stores."""

    id: str
    kind: str
    group: str
    priority: int
    requires: str  # canonical JSON, see Requires.shape
    max_attempts: int
    backoff_ms: int
    timeout_ms: int
    not_before_ms: int
    unique_key: str | None
    depends_on: tuple[str, ...]
    spec: bytes
    no_retry: str = ""  # exit codes that fail it without a retry; see `job.exit_codes`
    array: str = ""  # the indexes, if this is the template of an array; see `indexes.parse`
    files: tuple[str, ...] = ()  # roots of the trees that it needs, which are kept as long as its record


def is_plain(job: NewJob) -> bool:
    """Whether a new job is certain to become pending immediately."""
    return not (job.array or job.depends_on or job.not_before_ms or job.unique_key is not None)


class Needs(NamedTuple):
    """A list of dependencies that jobs of one batch share: the ids, and the positions of those jobs in the batch."""

    ids: tuple[str, ...]
    jobs: tuple[int, ...]


class Pick(NamedTuple):
    """One decision of placement: this job, on these GPUs of the claiming worker."""

    seq: int
    gpus: str | None  # JSON list of uuids


class Place(NamedTuple):
    """One member of a gang: its worker, and its GPUs there."""

    worker: str
    gpus: str | None  # JSON list of uuids


class Details(TypedDict):
    """The facts that the `error` of a result puts into words."""

    warnings: list[JobWarning]  # in the order of the text
    last_line: NotRequired[str]  # that the failed program wrote
    summary: NotRequired[str]  # the worker's guess at the cause. The leader moves it into the error, for display
    ran_ms: NotRequired[int]  # by the clock of its node. The leader does not journal it
    lacks_directory: NotRequired[bool]  # its process could not enter its working directory
    rule: NotRequired[str]  # that the leader has applied (`retry_decision`)


class AttemptDone(NamedTuple):
    """The result of one attempt, as its worker reports it."""

    id: str
    attempt: int
    worker: str
    ok: bool
    result: bytes | None  # JSON
    error: str | None
    exit_code: int | None
    retryable: bool
    started_ms: int  # 0 when the process never started
    cause: str  # "exit", "timeout", "runner_lost", …: becomes part of the reason. See `UNSPENT`
    gpu_memory_mb: int = 0  # of the smallest GPU it had; 0 when it had none
    checkpoint: bytes | None = None  # JSON, for the attempt that follows
    outputs: bytes | None = None  # JSON: the tree of its outputs; see `tables.files.Outputs`
    saved: bytes | None = None  # as in `Began`
    metrics: bytes | None = None  # JSON: see `metric_summary.packed`
    details: Details | None = None  # None without an error, and in entries that were stored without codes
    is_final: bool = False  # not even a service is restarted. Encoded in `cause`, so it stays the last field

    def with_warning(self, warning: JobWarning) -> AttemptDone:
        details: Details = self.details or {"warnings": []}
        details = details | {"warnings": [*details["warnings"], warning]}
        return self._replace(error=error_text.joined([self.error, warning["message"]]), details=details)


class Began(NamedTuple):
    """The process of an attempt has started. `checkpoint` is its latest checkpoint, which the next attempt
    receives unless a newer one is reported."""

    id: str
    attempt: int
    started_ms: int
    checkpoint: bytes | None = None  # JSON
    saved: bytes | None = None  # only in stored entries; see `coordination.migrations.journal_entries.add_checkpoint`


class JobSnapshot(NamedTuple):
    """A snapshot of an attempt's files."""

    id: str
    attempt: int
    taken_ms: int
    members: tuple[bytes | None, ...]  # by rank: JSON, see `tables.snapshots.Snapshot`; None if a member has no files


class SpareSnapshot(NamedTuple):
    """The last snapshot of a job's earlier `attempt`, or else the job's snapshot number `n`."""

    id: str
    attempt: int
    n: int


class AttemptLog(NamedTuple):
    """A copy of the logs and curves of an attempt; of a gang, those of one member."""

    id: str
    attempt: int
    rank: int
    size: int  # its own bytes in the tree
    at_ms: int  # the time of the copy
    final: bool  # the process had exited


class ResumeCheck(NamedTuple):
    """What a worker has seen of an attempt, or of one member of a gang, whose files were restored."""

    id: str
    attempt: int
    has_read: bool  # it has read a restored checkpoint
    saved: str  # the quoted path that it wrote without having read one, or ""
    steps: str  # how its steps started again, or ""
    restored_from: int  # the attempt that took the snapshot; 0 if unknown
    checkpoint: str  # a pattern for a restored checkpoint, after the option of a known trainer, or ""
    got_arguments: bool | None = None  # those of `resume_with`; None if the job has none. The leader sets it


class AttemptNote(NamedTuple):
    """Facts about an attempt for its job's timeline."""

    id: str
    attempt: int
    facts: str  # JSON, see `attempt_notes.Facts`


class Rung(NamedTuple):
    """The value of a run's metric after a number of reports. None stands for NaN and the infinities."""

    reports: int
    value: float | None


class Lapse(NamedTuple):
    """An attempt that the leader has given up, because its lease lapsed, its time limit passed, or it is inactive."""

    id: str
    attempt: int
    cause: str
    worker: str = ""  # of a gang: the worker whose member was given up
    may_return: bool = False  # its process may still be running, and may be resumed; see `Begin.back`
    may_have_started: bool = False  # no start was reported, but its worker is silent: see `Expire`


class Ruling(NamedTuple):
    """The leader's decision about the failure of an attempt on `worker` (`retry_decision`). Without one,
    the attempt counts, the job waits for its backoff, and it avoids that worker."""

    id: str
    attempt: int
    worker: str
    renews: bool = False  # the job is retried whatever its exit code, and its count of failures starts again
    is_unspent: bool = False  # the attempt is released, unless it has started
    is_last: bool = False  # the job fails
    at_once: bool = False  # no backoff
    spares: bool = False  # the job does not avoid `worker`
    clears: bool = False  # nor the workers of its earlier failures
    lost: str = ""  # a node that ranks last for the job
    ending: str = ""  # why the job is not tried again, for its error if it fails
    switches_snapshot: bool = False  # see `snapshots.switch_for_retry`. Without `is_last`, no exit code is final
    keeps_count: bool = False  # with `renews`: its count of failures stays as it is


@dataclass(frozen=True, slots=True)
class Submit:
    """Adds jobs atomically. A repetition with the same `key` and `digest` returns the first result.

    `ask`, here and in other commands, identifies the caller's request, so that a rejected request is rejected again if
    it arrives twice. `asked_ms` is when the caller sent it, if the caller supplied the key. After a rejection, older
    requests with the same key are also rejected.

    `bounded` turns on the per-entry limits in `dependencies` for this and all later entries. `lists` are shared
    dependencies, which are not in the jobs' own `depends_on`. With more than `at_once` jobs, the following entries
    create them in `parts`.
    """

    at_ms: int
    jobs: tuple[NewJob, ...]
    key: str
    digest: str
    ask: str = ""
    bounded: bool = False
    lists: tuple[Needs, ...] = ()
    asked_ms: int = 0
    at_once: int = 0


@dataclass(frozen=True, slots=True)
class Lay:
    """Adds a large batch that the leader has validated and split (`coordination.leader.submitting.batches`). Each part
    is an encoded Submit, and each following entry applies one. `answer` is the JSON result for a repetition of `key`.

    `keys` maps the batch's unique keys to the unfinished jobs that hold them, or "". `broken` are the dependencies that
    cancel some of its jobs immediately. If either has changed, the entry does nothing and returns False. `refused`
    holds the fields of `Refused` if the batch is rejected.
    """

    at_ms: int
    parts: tuple[bytes, ...]
    keys: tuple[tuple[str, str], ...]
    broken: tuple[str, ...]
    key: str
    digest: str
    answer: str
    refused: tuple[int, str, str] | None
    ask: str = ""
    asked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Claim:
    """Starts an attempt of each picked job on `worker`. Picks that are not pending are omitted from the result.
    `origins` marks the attempts whose files may come from an untrusted node (`coordination.queue.origins`)."""

    at_ms: int
    worker: str
    picks: tuple[Pick, ...]
    origins: bool = False


@dataclass(frozen=True, slots=True)
class ClaimGang:
    """Starts one attempt of a pending job on several workers, which are in rank order."""

    at_ms: int
    seq: int
    members: tuple[Place, ...]
    origins: bool = False


@dataclass(frozen=True, slots=True)
class Begin:
    """Records that attempts have started: claimed -> running. With `back`, they were given up while their worker was
    away but are still running. Each is resumed unless a new attempt has been claimed, and their ids are returned.

    `claims` extends `back` to attempts that were given up before their start was recorded. If the item's `started_ms`
    is 0, the process has not started yet, and the job is claimed again.

    `dated` notes in the job's spec when its attempt has reported a changed checkpoint.
    """

    at_ms: int
    worker: str
    items: tuple[Began, ...]
    back: bool = False
    claims: bool = False
    dated: bool = False


@dataclass(frozen=True, slots=True)
class Finish:
    """Records the results of attempts. An item whose attempt is not the newest is rejected and changes nothing.

    `inherits` enables two checkpoint rules. A gang's next attempt gets the checkpoint of its first member, whichever
    member failed. A checkpoint from an attempt that was given up is kept until another starts, although its result is
    rejected.

    `gang_warnings` keeps the warnings of every member of a gang, instead of only those of the last to complete.

    `late_outputs` publishes the outputs of a cancelled attempt and of all members of a failed gang, although their
    results are rejected. It also publishes those of a preempted attempt.

    `projects` publishes the project trees that `AttemptDone.outputs` names.

    `lineage` publishes with `PutFiles.numbers_once` and `PutFiles.job`, and warns if the job's start was stale.

    `times` stores the modification times that `AttemptDone.outputs` has.

    `descent`, here and in other commands, turns on the present rules for versions (`versions.names`).
    """

    at_ms: int
    items: tuple[AttemptDone, ...]
    inherits: bool = False
    gang_warnings: bool = False
    late_outputs: bool = False
    rulings: tuple[Ruling, ...] = ()
    projects: bool = False
    lineage: bool = False
    times: bool = False
    descent: bool = False


@dataclass(frozen=True, slots=True)
class KeepSnapshots:
    """Records snapshots. Each is ignored if its job has completed or another attempt has been claimed; until then an
    attempt that was given up still has the newest files. With `by_attempt`, the last snapshot of an attempt outlasts
    those of later attempts (`tables.snapshots`). The result lists the trees that the jobs have given up.

    With `ranks`, `snapshot_ranking` decides which are kept. Otherwise they are the two newest. Without `knows_flaws`,
    a flawed snapshot ranks as a doubtful one that is overdue. An older snapshot stays at the end of its job's ranking
    if `also_keeps` has the tree from which its first member is restored."""

    at_ms: int
    items: tuple[JobSnapshot, ...]
    by_attempt: bool = False
    ranks: bool = False
    knows_flaws: bool = False
    also_keeps: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DropSnapshots:
    """Drops snapshots to free space, but never one that ranks first. The result is as for `KeepSnapshots`."""

    at_ms: int
    items: tuple[SpareSnapshot, ...]
    reason: str


@dataclass(frozen=True, slots=True)
class KeepLogs:
    """Records that the tree `root` has the logs of these attempts of `worker`, whatever the state of their jobs. An
    item replaces an earlier copy of the same log, unless that is final or newer. `root` is `tables.logs.EMPTY` for
    attempts that wrote nothing."""

    at_ms: int
    items: tuple[AttemptLog, ...]
    worker: str
    root: str


@dataclass(frozen=True, slots=True)
class NoteResume:
    """Records the `arguments` of `resume_with` that an attempt gets, and the `warnings` about its restored snapshot.
    `details` are the same warnings with their codes."""

    at_ms: int
    id: str
    attempt: int
    arguments: tuple[str, ...]
    warnings: str
    details: Sequence[JobWarning] | None = None


@dataclass(frozen=True, slots=True)
class KeepResumeChecks:
    """Records whether attempts resumed (`resume_check_table`), whatever the state of their jobs. The first attempt of a
    job or array that did not resume adds a notification."""

    at_ms: int
    items: tuple[ResumeCheck, ...]


@dataclass(frozen=True, slots=True)
class NoteAttempts:
    """Adds to the notes about attempts (`attempt_notes`), whatever the state of their jobs."""

    at_ms: int
    items: tuple[AttemptNote, ...]


@dataclass(frozen=True, slots=True)
class NoteHang:
    """Adds the notification that an attempt may be hung, or is restarted for that."""

    at_ms: int
    id: str
    attempt: int
    text: str
    is_restart: bool


@dataclass(frozen=True, slots=True)
class PinImage:
    """Records the `image` of a job or an array (`image_pins`), unless it has one and `replaces` is not set. If another
    job of its `batch` has one, it gets that instead. `earlier` is the image to compare it with, or "". Both are JSON,
    see `images.Pin`."""

    at_ms: int
    id: str
    batch: str
    image: str
    earlier: str
    replaces: bool = False


@dataclass(frozen=True, slots=True)
class PinUrl:
    """Records the content of a URL input of a job or an array (`url_pins`), unless it has one. `url` is a digest."""

    at_ms: int
    id: str
    url: str
    root: str
    mark: str
    is_trusted: bool


@dataclass(frozen=True, slots=True)
class ReachRungs:
    """Records an array member's `values` at rungs of early stopping, and compares each with those of the other members
    (`tables.rungs`). The result is whether the job must stop. It is False for an attempt that is not the newest."""

    at_ms: int
    values: tuple[Rung, ...]
    id: str
    attempt: int
    metric: str
    highest: bool
    factor: int
    is_guessed: bool = False  # nothing says that lower is better, so the job passes while its array's curves rise
    trend: float | None = None  # of the job's curve up to the last of `values`; see `direction.trend`


@dataclass(frozen=True, slots=True)
class Expire:
    """Ends attempts that the leader has given up because their lease lapsed or they are stuck. An attempt counts as a
    failure if its process had started, or if it `may_have_started` and is the job's last. Others are released."""

    at_ms: int
    items: tuple[Lapse, ...]
    rulings: tuple[Ruling, ...] = ()


@dataclass(frozen=True, slots=True)
class Release:
    """Returns jobs to pending and fences off their old attempts, which do not count as failures."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0
    skip_invalid: bool = False
    untrusted_code: bool = False  # marks their lanes, so that placement can keep these jobs alone off open hosts


@dataclass(frozen=True, slots=True)
class Cancel:
    """Cancels unfinished jobs and arrays."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Retry:
    """Requeues a failed or cancelled job with a fresh set of attempts, or with `rerun` also a completed one. The job
    drops its outputs, snapshots and logs in the `lost` trees. A completed job starts from the beginning, unless it
    `resumes` from its newest snapshot."""

    at_ms: int
    id: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0
    lost: tuple[str, ...] = ()
    rerun: bool = False
    resumes: bool = False


@dataclass(frozen=True, slots=True)
class Wake:
    """Makes up to `limit` waiting jobs pending whose start time has come."""

    at_ms: int
    limit: int


@dataclass(frozen=True, slots=True)
class Bind:
    """Releases job or array number `seq`, which awaits the files of other jobs (`gates`). `spec` replaces its spec, and
    `files` are the roots that it needs from now on. With a `problem`, a job fails instead. It is cancelled if `cancel`
    is set, and an array always is. The entry is ignored if the job is bound already, or waits for a dependency."""

    at_ms: int
    seq: int
    spec: bytes
    files: tuple[str, ...]
    problem: str = ""
    cancel: bool = False


@dataclass(frozen=True, slots=True)
class Clear:
    """Cancels jobs that were submitted up to `upto_seq`, at most `limit` at a time. Repeated until the result is 0."""

    at_ms: int
    upto_seq: int
    include_running: bool
    limit: int
    only: tuple[int, ...] = ()  # if set, the numbers of the jobs and arrays to clear
    by: str = ""  # who asked for it, for the jobs' histories


@dataclass(frozen=True, slots=True)
class Prune:
    """Deletes the finished jobs in `states` that finished before `before_ms` or are beyond the newest `keep`. It
    deletes at most `limit`, and is repeated until the result is 0. Generated idempotency keys (`keys`) older than
    `made_before_ms` are also deleted. Pinned jobs and arrays are never deleted.

    `only` names the jobs to delete by number, instead of the limits. A job that is unfinished or finished after
    `only_until_ms` was retried in the meantime, and stays. The result is the number of deleted jobs.
    """

    at_ms: int
    states: tuple[str, ...]
    before_ms: int
    keep: int
    limit: int
    made_before_ms: int = 0
    only: tuple[int, ...] = ()
    only_until_ms: int = 0


@dataclass(frozen=True, slots=True)
class MarkJobs:
    """Pins or unpins jobs and arrays, or records a fetch (`kept_jobs`). The result is the ids that exist."""

    at_ms: int
    ids: tuple[str, ...]
    mark: str


@dataclass(frozen=True, slots=True)
class ForgetWorkers:
    """Deletes workers and their counts, and releases the jobs that they have."""

    at_ms: int
    workers: tuple[str, ...]
    reason: str


@dataclass(frozen=True, slots=True)
class MarkNode:
    """Sets or lifts a node's cordon and drain. No new job is placed on a marked node. Running jobs continue, on a
    draining node until `deadline_ms` at most (0: no limit)."""

    at_ms: int
    node: str
    cordoned: bool
    draining: bool
    deadline_ms: int
    reason: str


@dataclass(frozen=True, slots=True)
class RetryMany:
    """Requeues the failed jobs among these with a fresh set of attempts, and skips the others. With `revives`, it
    instead requeues the jobs and arrays that a dependency has cancelled, unless one is still broken."""

    at_ms: int
    ids: tuple[str, ...]
    revives: bool = False


@dataclass(frozen=True, slots=True)
class RetryArray:
    """Requeues the finished jobs among these `members` of an array, and creates the members that a cancellation has
    left out. `lost` is as in `Retry`. `indexes` are the array's own, with a new limit. All these members get the
    `changes` to their specs (JSON, see `specs.changed`), and the remaining fields, which are those of `NewJob`.

    The result is False if the array is unknown or being cancelled, or if another one holds its unique key."""

    at_ms: int
    id: str
    members: tuple[str, ...]
    lost: tuple[str, ...]
    indexes: str
    changes: str
    priority: int
    requires: str
    max_attempts: int
    backoff_ms: int
    timeout_ms: int
    no_retry: str


@dataclass(frozen=True, slots=True)
class PutSchedule:
    """Adds a schedule, or replaces the one of the same name. If only the job differs, the next due time stays."""

    at_ms: int
    name: str
    body: str  # JSON, see `schedules.Schedule`
    origin: str  # "file" or "api"
    due_ms: int  # its first due time, 0 = never


@dataclass(frozen=True, slots=True)
class DropSchedule:
    """Deletes a schedule. One from jobs.yaml can be deleted only by removing it from that file."""

    at_ms: int
    name: str
    origin: str  # "file" or "api": the source of this command


@dataclass(frozen=True, slots=True)
class RunSchedule:
    """Submits a schedule's jobs for the due time `due_ms`, and sets the next due time. The command is ignored unless
    `due_ms` is the current due time, so each run happens once across leaders. Without jobs, the run is skipped and
    `note` gives the reason. With `corrects`, there is no run and no skip: the clock has gone back. With
    `is_counted`, the run's outcome goes into the schedule's streak (`tables.streaks`)."""

    at_ms: int
    name: str
    due_ms: int
    next_ms: int
    jobs: tuple[NewJob, ...]
    note: str
    corrects: bool = False
    is_counted: bool = False


class Watched(NamedTuple):
    """A kind or a loop, with a digest of its definition. A new streak starts from the remaining fields."""

    type: str
    name: str
    digest: str
    failures: int = 0
    failed_ms: int | None = None
    job: str = ""
    worker: str = ""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Watch:
    """Sets the kinds and loops whose failures in a row are counted (`tables.streaks`). If a digest has changed, the
    jobs that exist are of an earlier definition. `has_one_count` ends the rules of 0.6.0 for all later entries."""

    at_ms: int
    items: tuple[Watched, ...]
    has_one_count: bool = False


@dataclass(frozen=True, slots=True)
class PutFiles:
    """Offers a file tree as the newest version of a name (`versions.making`). `job` is the completed job whose outputs
    it is, or empty for an upload. Versions beyond the newest `keep` are deleted unless they are held (0 keeps all).

    `user` becomes the owner of a new name. With `only_own`, the command is rejected if the name exists and `user` is
    not its owner. `numbers_once` and `spares_from` affect only the rules before `descent`."""

    at_ms: int
    name: str
    root: str
    size: int  # bytes of all files
    files: int
    kind: str
    tags: tuple[str, ...]
    copies: int  # number of nodes; 0: the configured default, -1: every node
    keep: int
    user: str = ""
    only_own: bool = False
    numbers_once: bool = False
    job: str = ""
    spares_from: int = 0
    times: str = ""  # of a new version; see `coordination.jobs.values.file_times`
    descent: bool = False


@dataclass(frozen=True, slots=True)
class DropFiles:
    """Drops one version of a name, or all versions if `version` is 0. `only_own` is as in `PutFiles`. With
    `by_hand`, the queue remembers their numbers and contents. It then rejects a version with descendants, unless that
    goes `alone`, and the last version from which a trainer continues, unless it `may_empty` the name."""

    at_ms: int
    name: str
    version: int
    user: str = ""
    only_own: bool = False
    by_hand: bool = False
    descent: bool = False
    alone: bool = False
    may_empty: bool = False


@dataclass(frozen=True, slots=True)
class RollBack:
    """Makes `version` the newest of its name (`versions.rolling_back`), and returns a `RollBackPlan`. The other fields
    are as in `DropFiles` and `Submit`."""

    at_ms: int
    name: str
    version: int
    user: str = ""
    only_own: bool = False
    may_empty: bool = False
    key: str = ""


@dataclass(frozen=True, slots=True)
class MarkVersion:
    """Adds and removes tags of a version. The empty tag is its pin. `only_own` is as in `PutFiles`."""

    at_ms: int
    name: str
    version: int
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    user: str = ""
    only_own: bool = False


@dataclass(frozen=True, slots=True)
class SetKeepRules:
    """Replaces the rules by which versions are deleted. `rules` is JSON (`versions.keeping`)."""

    at_ms: int
    rules: str


@dataclass(frozen=True, slots=True)
class TrimSeries:
    """Deletes some of the versions and jobs of a series that are beyond its kind's `keep`, and returns `Trimmed`."""

    at_ms: int
    kind: str
    series: str


@dataclass(frozen=True, slots=True)
class ExpireVersions:
    """Deletes some of the versions that were withdrawn a day ago, and returns `Trimmed`."""

    at_ms: int


@dataclass(frozen=True, slots=True)
class StartStandIn:
    """Adds the job `new_id` as a copy of the running service `id` (`versions.serving`), unless that has a stand-in.
    It must not run on the node `not_on`."""

    at_ms: int
    id: str
    new_id: str
    not_on: str = ""


@dataclass(frozen=True, slots=True)
class RestartService:
    """Makes a service pending without its backoff, if `attempt` is its newest. The node `avoid` ranks last for it."""

    at_ms: int
    id: str
    attempt: int
    reason: str
    avoid: str = ""


@dataclass(frozen=True, slots=True)
class MoveWindow:
    """Chooses the window again that this attempt follows at `path` (`versions.following`)."""

    at_ms: int
    id: str
    attempt: int
    path: str


class SavedPath(NamedTuple):
    """A file or folder that a running service has saved. The tree `root` has it at its `path`."""

    path: bytes
    root: str
    size: int
    files: int
    times: str  # see `coordination.jobs.values.file_times`
    mtime_us: int  # of its newest file; nanoseconds would exceed the numbers that an untrusted node may send
    content: str  # a digest of its files without their names


@dataclass(frozen=True, slots=True)
class PublishPaths:
    """Makes a version of each of these saves of a running service (`versions.making`). The result has a
    `SaveOutcome` for each."""

    at_ms: int
    id: str
    attempt: int
    items: tuple[SavedPath, ...]


@dataclass(frozen=True, slots=True)
class Trim:
    """Only in stored entries. It is `TrimSeries`, with pairs of a name and the last version that its readers have
    `used`."""

    at_ms: int
    series: str
    keep: int
    used: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Cancels those of these jobs of the populator that it can submit again without loss (`versions.replacing`). The
    result is their number, summed over all entries with this `key`."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    key: str


@dataclass(frozen=True, slots=True)
class DeleteFiles:
    """Deletes the outputs, snapshots and checkpoints of finished jobs, and notes `reason` in their records. With `logs`
    also their stored logs. With `inputs` also their working directories and inputs, so that they cannot be retried.
    `consumers` are the numbers of completed jobs and arrays, which give up the deleted trees among their inputs.

    Unfinished jobs are skipped, and so are pinned ones unless `force` is set. The id of an array does not include its
    members. The result is a `deleted_files.Deleted`."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    logs: bool = False
    inputs: bool = False
    force: bool = False
    consumers: tuple[int, ...] = ()


class AccessChange(NamedTuple):
    """Sets one access record. Bodies are JSON, and an empty one stands for no record."""

    kind: str
    name: str
    body: str
    expected: str | None  # the body that must be stored now; None accepts any


@dataclass(frozen=True, slots=True)
class ChangeAccess:
    """Applies all of these changes to the access records (`tables.access`), or none."""

    at_ms: int
    changes: tuple[AccessChange, ...]


class AuditRecord(NamedTuple):
    """One write of a user. `id` is random, and identifies a record that is delivered twice."""

    id: str
    at_ms: int
    user: str | None
    via: str
    address: str
    node: str
    action: str
    target: str
    status: int


@dataclass(frozen=True, slots=True)
class Audit:
    """Appends records to the audit log (`tables.audit`)."""

    at_ms: int
    records: tuple[AuditRecord, ...]


class Settled(NamedTuple):
    """The state of a job's `n`-th notification. `deliveries` is JSON; see `tables.notifications.Notification`."""

    seq: int
    n: int
    state: str
    deliveries: str


@dataclass(frozen=True, slots=True)
class SettleNotifications:
    """Records the outcome of attempts to deliver notifications."""

    at_ms: int
    items: tuple[Settled, ...]


@dataclass(frozen=True, slots=True)
class NoteWaiting:
    """The attempts of these copies were still waiting to start after the entry `until`. They therefore do not restart
    with a component that had restarted by then."""

    at_ms: int
    ids: tuple[str, ...]
    until: int


class Trouble(NamedTuple):
    """Something that is wrong now. `node` is empty unless a node has raised an alert about itself."""

    type: str
    subject: str
    node: str
    severity: str
    cause: str
    since_ms: int

    @property
    def key(self) -> tuple[str, str, str]:
        return self.type, self.subject, self.node


class Outage(NamedTuple):
    """A time without a leader."""

    since_ms: int
    until_ms: int
    cause: str


@dataclass(frozen=True, slots=True)
class Observe:
    """Adds what the leader has seen to the fleet's history (`coordination.queue.history`), which starts with the first
    such entry. `troubles` are all that are open. `usage` has pairs of a time and the counters of capacity that no
    earlier entry had."""

    at_ms: int
    troubles: tuple[Trouble, ...]
    usage: tuple[tuple[int, dict[str, int]], ...]
    outage: Outage | None


Command = (
    Submit | Claim | Begin | Finish | Expire | Release | Cancel | Retry | Wake | Clear | Prune | ForgetWorkers
    | ClaimGang | MarkNode | RetryMany | PutSchedule | DropSchedule | RunSchedule | Lay | PutFiles | DropFiles
    | KeepSnapshots | KeepLogs | MarkJobs | DeleteFiles | ChangeAccess | Audit | Bind | ReachRungs
    | SettleNotifications | NoteResume | RetryArray | DropSnapshots | KeepResumeChecks | NoteAttempts | NoteHang
    | PinImage | PinUrl | NoteWaiting | Trim | Watch | Observe | Withdraw | RollBack | MarkVersion | SetKeepRules
    | TrimSeries | ExpireVersions | StartStandIn | RestartService | MoveWindow | PublishPaths
)  # fmt: skip
_TYPES: dict[str, type[Any]] = {kind.__name__: kind for kind in get_args(Command)}
_ITEMS: dict[str, tuple[int, type[Any]]] = {
    "Submit": (1, NewJob),
    "Claim": (2, Pick),
    "ClaimGang": (2, Place),
    "Begin": (2, Began),
    "Finish": (1, AttemptDone),
    "Expire": (1, Lapse),
    "KeepSnapshots": (1, JobSnapshot),
    "DropSnapshots": (1, SpareSnapshot),
    "KeepLogs": (1, AttemptLog),
    "ReachRungs": (1, Rung),
    "KeepResumeChecks": (1, ResumeCheck),
    "NoteAttempts": (1, AttemptNote),
    "RunSchedule": (4, NewJob),
    "ChangeAccess": (1, AccessChange),
    "Watch": (1, Watched),
    "PublishPaths": (3, SavedPath),
    "Observe": (1, Trouble),
    "Audit": (1, AuditRecord),
    "SettleNotifications": (1, Settled),
}
_ROWS: list[type[Any]] = [Ruling, *(kind for _, kind in _ITEMS.values())]
_DEFAULTS: dict[str, list[tuple[str, Any]]] = {  # command or item -> its fields, each with its default
    **{name: [(field.name, field.default) for field in fields(kind)] for name, kind in _TYPES.items()},
    **{kind.__name__: [(field, kind._field_defaults.get(field, MISSING)) for field in kind._fields] for kind in _ROWS},
}
_DEFAULTS["AttemptDone"].remove(("is_final", False))  # see `_with_marker`


def encode(command: Command, level: int = LEVEL) -> bytes:
    """Encodes a journal entry for voters of this `level`."""
    name = type(command).__name__
    defaults = _DEFAULTS[name]
    values = [getattr(command, field) for field, _ in defaults]
    if name in _ITEMS:
        at, kind = _ITEMS[name]
        if kind is AttemptDone:
            values[at] = [(_with_marker(item) if item.is_final else item)[:-1] for item in values[at]]
        values[at] = _all_shortened(values[at], kind.__name__, level)
    if isinstance(command, (Finish, Expire)) and command.rulings:
        values[defaults.index(("rulings", ()))] = _all_shortened(command.rulings, "Ruling", level)
    return bytes(msgpack.packb((COMMANDS_VERSION, name, *_shortened(values, name, level))))


def _with_marker(item: AttemptDone) -> AttemptDone:
    """An entry has `is_final` as a marker in the cause."""
    return item._replace(cause=causes.marked_final(item.cause))


def _results(rows: Sequence[Any]) -> tuple[AttemptDone, ...]:
    """Decodes the items of `Finish`. A cause keeps its marker, because the queue stores it. Raises TypeError."""
    if max(map(len, rows), default=0) > len(_DEFAULTS["AttemptDone"]):
        raise TypeError("a result has too many fields")
    return tuple(
        item._replace(is_final=True) if not item.ok and causes.is_marked_final(str(item.cause)) else item
        for item in _items(AttemptDone, rows)
    )


def _all_shortened(items: Sequence[tuple[Any, ...]], name: str, level: int) -> Sequence[Sequence[Any]]:
    """Applies `_shortened` to each item, with a fast path for items whose optional fields all have their defaults."""
    usual = tuple(default for _, default in _DEFAULTS[name] if default is not MISSING)
    if not usual:
        return items
    first = len(_DEFAULTS[name]) - len(usual)
    return [item[:first] if item[first:] == usual else _shortened(item, name, level) for item in items]


def _shortened(values: Sequence[Any], name: str, level: int) -> Sequence[Any]:
    """Drops the fields that voters of this level do not read, and then the trailing ones that have their default."""
    defaults = _DEFAULTS[name]
    length = len(values) - (len(LATER.get(name, ())) if level < LEVEL else 0)
    while length and values[length - 1] == defaults[length - 1][1]:
        length -= 1
    return values[:length]


def decode(body: bytes) -> Command:
    """The command in one journal entry. Raises UnknownCommand for what this build cannot apply."""
    try:
        version, name, *values = msgpack.unpackb(body, use_list=False, strict_map_key=False)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise UnknownCommand(f"a journal entry of {len(body)} bytes is not a command: {error}") from None
    kind = _TYPES.get(name)
    if kind is None or version != COMMANDS_VERSION:
        raise UnknownCommand(f"journal entry {name!r} of version {version}: this build knows {COMMANDS_VERSION}")
    try:
        if name in _ITEMS:
            at, item = _ITEMS[name]
            values[at] = _results(values[at]) if item is AttemptDone else _items(item, values[at])
        command: Command = kind(*values)
        if isinstance(command, (Finish, Expire)) and command.rulings:
            command = replace(command, rulings=_items(Ruling, command.rulings))
    except (TypeError, IndexError) as error:
        raise UnknownCommand(f"journal entry {name!r} has other fields than this build knows: {error}") from None
    return command


def _items(kind: type[Any], rows: Sequence[Any]) -> tuple[Any, ...]:
    """Decodes an entry's items, looking up the defaults once if all lack the same fields. Raises TypeError."""
    if {*map(type, rows)} != {tuple} or len({*map(len, rows)}) > 1:
        return tuple(kind(*row) for row in rows)
    defaults = kind(*rows[0])[len(rows[0]) :]
    return tuple(rows_as(kind, [row + defaults for row in rows]))
