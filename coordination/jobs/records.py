"""The types of the records of jobs and arrays, as the reader builds them and the API returns them.

The fields that are declared in `JobSpec` come from `stored`. A client reads records of any kind, so it
uses the looser type of `received`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Literal, NotRequired, final

from pydantic import GetPydanticSchema
from typing_extensions import TypedDict

from coordination.findings.diagnosis import Diagnosis
from coordination.job_warnings import JobWarning
from coordination.jobs.experiments.timeline import Timeline
from coordination.jobs.states import JobState
from coordination.jobs.stored import ArrayFields, RecordFields
from coordination.jobs.values.kept_paths import Kept
from coordination.responses import AbsenceState, AsOf, At, FilesRole, says

State = Annotated[str, GetPydanticSchema(lambda _, schema_of: schema_of(JobState))]  # the value of a `JobState`
DeliveryState = Literal["pending", "sent", "failed"]


class WarningDetails(TypedDict):
    """A warning about a job."""

    code: Annotated[str, says("stable name of the kind of warning; later releases may add codes")]
    fields: Annotated[dict[str, Any], says("facts that depend on the code, such as `paths`, `attempt` or `rank`")]
    message: Annotated[str, says("description for people; its wording may change")]


@final
class Submitted(TypedDict):
    """The response to the submission of one job."""

    id: str
    number: Annotated[int | None, says("number of the job or array; null if its record has been deleted since")]
    created: Annotated[bool, says("false if a job with this unique_key or Idempotency-Key already existed")]
    count: NotRequired[Annotated[int, says("number of runs, for an array")]]
    cached: NotRequired[Annotated[bool, says("only with `cache`: whether `id` is that of an earlier job")]]
    notify_channels: NotRequired[
        Annotated[list[str], says("with `notify`: which of email, webhooks and command apply")]
    ]
    warnings: NotRequired[Annotated[list[str], says("problems that did not prevent the submission")]]


@final
class SubmittedBatch(TypedDict):
    """The response to a batch of jobs, all of which were accepted."""

    ids: Annotated[list[str], says("in the order of submission")]
    created: list[bool]
    counts: NotRequired[Annotated[list[int | None], says("number of runs of each array, if the batch has arrays")]]
    cached: NotRequired[Annotated[list[bool], says("if any job has `cache`: whether each id is of an earlier job")]]
    notify_channels: NotRequired[
        Annotated[list[str], says("with `notify`: which of email, webhooks and command apply")]
    ]
    warnings: NotRequired[Annotated[list[str], says("problems that did not prevent the submission")]]


class ArrayPlace(TypedDict):
    """The position of a job in its array."""

    id: str
    number: Annotated[int, says("number of the array")]
    index: int
    size: int


class Transition(TypedDict):
    """One change of a job's state."""

    at: At
    state: State
    attempt: int
    worker: str | None
    reason: Annotated[str | None, says("a machine-readable reason, or the one that a user gave")]
    says: NotRequired[Annotated[str | None, says("human-readable form of `reason`")]]


class Member(TypedDict):
    """One process of a gang."""

    rank: int
    worker: str
    gpus: list[str]
    state: Annotated[str, says("claimed, running, or its final state")]
    started_at: At | None


class ComponentRow(TypedDict):
    """One component of a job."""

    name: str
    id: Annotated[str, says("of its job, or of the array of its copies")]
    counts: Annotated[dict[str, int], says("number of copies in each state that has any")]
    nodes: list[str]
    copy: NotRequired[Annotated[str, says("id of a copy that has failed, or else of one that does not run yet")]]
    why: NotRequired[Annotated[str, says("with `copy`: its error, or what it waits for")]]
    warnings: Annotated[list[str], says("empty in lists, and for the first component, whose record has them")]


class Rung(TypedDict):
    """A point at which early stopping compared a job with the other members of its array."""

    reports: Annotated[int, says("number of reports of the metric")]
    value: Annotated[float | None, says("the job's best value until then; null if that report was not finite")]
    passed: bool


class Input(TypedDict):
    """Input files that are placed in a job's folder."""

    name: NotRequired[str]
    version: NotRequired[Annotated[int, says("the newest that the job gets; 0: none, or not chosen yet")]]
    choice: NotRequired[Annotated[str, says("what follows `@` if it is chosen at the start, such as `last2000`")]]
    versions: NotRequired[Annotated[str, says("the chosen ones, such as `7` or `51-1200+1202-2050`; empty: none")]]
    count: NotRequired[Annotated[int, says("the number of `versions`")]]
    was_newest: NotRequired[Annotated[bool, says("a plain name, in a job that is triggered or that publishes it")]]
    newest: NotRequired[Annotated[int, says("for a tag of the name that the job publishes: the newest at its start")]]
    missed: NotRequired[Annotated[str, says("what `keep` has deleted from `@new`, or the newest such of a period")]]
    published_by: NotRequired[Annotated[list[str], says("the dependencies that publish this name")]]
    root: NotRequired[Annotated[str, says("digest of the file listing")]]
    url: NotRequired[str]
    times: NotRequired[Annotated[str, says("only for a worker: the encoded modification times of the files")]]


class ReceivedSource(TypedDict):
    """A job or an array whose outputs a job receives. The keys after `best` are added when it has finished."""

    job: str
    best: NotRequired[Annotated[str, says("the metric that chooses one run of the array")]]
    member: NotRequired[Annotated[str, says("id of the best run")]]
    params: NotRequired[Annotated[dict[str, Any], says("params of the best run")]]
    score: NotRequired[Annotated[float, says("the value by which it was chosen")]]
    note: NotRequired[Annotated[str, says("which run is the best by its last value, if that is another")]]
    trees: NotRequired[
        Annotated[dict[str, dict[str, str]], says("roots of the outputs, by subfolder (or the empty string) and rank")]
    ]
    times_of_trees: NotRequired[
        Annotated[dict[str, dict[str, str]], says("only for a worker: the encoded modification times of the `trees`")]
    ]
    rank_folders: NotRequired[Annotated[bool, says("whether each rank's files are also below `rank-N`")]]
    warning: NotRequired[Annotated[str, says("why runs were left out, and doubts about the best one")]]


# `from` is a keyword, so it cannot be declared in a class.
PipelineFields = TypedDict(
    "PipelineFields",
    {
        "unfinished_dependencies": int,
        "from": Annotated[dict[str, ReceivedSource], says("the jobs whose outputs it receives, by path")],
        "awaits": NotRequired[Annotated[list[str], says("the jobs whose files it has not been given yet")]],
    },
)


class FileTree(TypedDict):
    """A tree of files."""

    root: Annotated[str, says("digest of the file listing")]
    size: Annotated[int, says("bytes")]
    files: int


_PROJECT = "for `p2pctl run`: modification times, deletions, and the files above the directory where the job started"


class PassedOn(FileTree):
    """The files from $P2P_OUTPUT_DIR among the outputs of an attempt."""

    times: NotRequired[Annotated[str, says("the encoded modification times of the files")]]


class LeftFiles(TypedDict):
    """The outputs of an attempt."""

    attempt: int
    rank: Annotated[int, says("rank in the gang; otherwise 0")]
    root: Annotated[str, says("digest of the file listing")]
    size: Annotated[int, says("bytes")]
    files: int
    ok: Annotated[bool, says("whether the attempt completed")]
    project: NotRequired[Annotated[FileTree, says(_PROJECT)]]
    times: NotRequired[Annotated[str, says("the encoded modification times of the files")]]
    passed_on: NotRequired[
        Annotated[PassedOn, says("what is published and given to other jobs, if that is only a part")]
    ]


class StoringMember(TypedDict):
    """A job, or a member of a gang, whose process has exited and whose files are not safe yet."""

    rank: Annotated[int, says("rank in the gang; otherwise 0")]
    worker: str
    holds_resources: Annotated[bool, says("whether its resources stay reserved until its files are safe")]
    outputs: Annotated[LeftFiles | None, says("its probable outputs, once they can be downloaded")]


class SavedTree(FileTree):
    """A checkpoint that consists of files, such as model weights."""

    name: str


class SavedFiles(SavedTree):
    """A checkpoint that consists of files. It is restored for the next attempt."""

    attempt: Annotated[int, says("the attempt that saved the checkpoint")]
    at: At


class FilesDeleted(TypedDict):
    """When and why the outputs, snapshots and checkpoints of a job were deleted."""

    at: At
    reason: str
    logs: Annotated[bool, says("whether its logs were deleted too")]
    inputs: Annotated[bool, says("whether its working directory and inputs were deleted too, which prevents a retry")]


class SnapshotMember(TypedDict):
    """The files of one process in a snapshot. A tree that would be empty is null."""

    rank: Annotated[int, says("0 unless the job is a gang")]
    outputs: Annotated[FileTree | None, says("$P2P_OUTPUT_DIR and the declared outputs")]
    checkpoints: Annotated[FileTree | None, says("$P2P_CHECKPOINT_DIR")]
    project: NotRequired[Annotated[FileTree, says(_PROJECT)]]


class JobSnapshot(TypedDict):
    """The files of a job at a moment when no save was in progress."""

    attempt: int
    at: At
    final: Annotated[bool, says("whether it was taken after the process had exited")]
    size: Annotated[int, says("bytes")]
    files: int
    members: list[SnapshotMember]


class DroppedSnapshot(TypedDict):
    """An earlier attempt whose last snapshot is no longer kept."""

    attempt: int
    reason: str


class HowFar(TypedDict):
    """A job's progress, derived from its own reports, or else guessed from a progress bar in its log."""

    share: Annotated[float, says("0 to 1; of the current epoch if a bar in the log does not show how many follow")]
    says: Annotated[str, says("human-readable progress, such as `step 1635 of 4000`")]
    seconds_left: Annotated[float | None, says("estimated remaining time at the current rate; null if unknown")]


class StandIn(TypedDict):
    """Another job that takes the connections to a service's name."""

    id: str
    attempt: int
    worker: str
    ready_port: Annotated[int | None, says("null while it takes no connections")]


class AtRisk(TypedDict):
    """The work that a running job would lose if its node, or one node of its gang, vanished now."""

    seconds: Annotated[float, says("running time of this attempt since its newest checkpoint that another node has")]
    saves: Annotated[int | None, says("number of saves that would be lost; null if its node has not counted them")]
    is_protected: Annotated[bool, says("whether another node has a checkpoint of this attempt")]
    says: Annotated[str, says("human-readable form, such as `3 min of work and 2 saves`")]


class MissingTree(TypedDict):
    """Needed files that no live node has."""

    kind: Annotated[FilesRole, says("role of the files")]
    id: Annotated[str, says("the job, array or schedule that they belong to, or name@version")]
    root: str
    state: Annotated[
        AbsenceState,
        says("away: their nodes may be restarting; unknown: the leader has not heard from every node"),
    ]
    nodes: Annotated[list[str], says("the nodes that had them, as far as the leader knows")]
    message: Annotated[str, says("such as: lost with node n2")]


class Delivery(TypedDict):
    """The delivery of a notification to one destination."""

    to: Annotated[str, says("the destination, or `-` if the notification has none")]
    state: DeliveryState
    error: Annotated[str | None, says("why the last try failed")]


class JobNotification(TypedDict):
    """A message about a job or an array."""

    job: str
    event: Literal["begin", "end", "fail", "warning"]
    at: At
    message: str
    state: Annotated[DeliveryState, says("pending while any delivery is retried; failed if any has failed")]
    deliveries: list[Delivery]


class SavedFields(TypedDict):
    snapshot: Annotated[
        JobSnapshot | None, says("the newest snapshot; a completed job keeps one only for its checkpoints")
    ]
    earlier_snapshots: NotRequired[
        Annotated[
            list[JobSnapshot], says("only if there are any: the last snapshots of earlier attempts, newest first")
        ]
    ]
    dropped_snapshots: NotRequired[Annotated[list[DroppedSnapshot], says("only if there are any; newest first")]]
    checkpoints: Annotated[list[SavedFiles], says("checkpoints in $P2P_CHECKPOINT_DIR, newest first")]


class RetentionFields(TypedDict):
    pinned: NotRequired[Annotated[bool, says("only if it or its array is pinned against automatic deletion")]]
    fetched_at: NotRequired[Annotated[At, says("only if its final result was fetched")]]
    files_expire_at: NotRequired[
        Annotated[At, says("only with unfetched results: when `queue.keep_finished_hours` deletes them")]
    ]


class ImageFields(TypedDict):
    image_digest: NotRequired[
        Annotated[str, says("the digest that `image` was resolved to, after its first pull from a registry")]
    ]
    image_id: NotRequired[Annotated[str, says("the engine's id of that image on the node that resolved the tag")]]


class JobFields(RecordFields):
    """What the record of a job shows of its spec."""

    command: list[str]
    params: dict[str, Any]
    inputs: Annotated[dict[str, Input], says("input files, by path in the job's folder")]
    slurm: Annotated[dict[str, Any] | None, says("the submitted `slurm`, without `script` and `environment`")]


_REVIVED = "only in the response to a retry: the steps that were cancelled because of the job, and are requeued"
_DEFINITION_VERSION = "version of the applied jobs.yaml whose kind, loop or schedule it comes from, if any"


class _QueuedJob(TypedDict):
    id: str
    number: Annotated[int, says("sequence number, in order of submission")]
    kind: str
    state: State
    priority: int
    group: str
    requires: Annotated[dict[str, Any], says("requirements as submitted, without defaults")]
    placement_hints: Annotated[
        dict[str, Any],
        says(
            "soft requirements added after failures: nodes to avoid, more GPU memory; "
            "also `untrusted_code`, if the job may run such code"
        ),
    ]
    worker: Annotated[str | None, says("the assigned node; for a gang, the node of rank 0")]
    attempt: Annotated[int, says("number of the newest attempt; 0 if the job was never placed")]
    failed_attempts: Annotated[int, says("those that count; for a service, those since it last ran for a minute")]
    uncounted_attempts: NotRequired[
        Annotated[list[int], says("the latest failed attempts that did not count, as after saving new work")]
    ]
    max_attempts: Annotated[int, says("0 for a service, which has no limit")]
    retry_backoff_seconds: float
    timeout_seconds: Annotated[float | None, says("null: no limit")]
    array: ArrayPlace | None
    no_retry_exit_codes: list[str]
    token: Annotated[int, says("fencing token for external storage; increases with every claim in the cluster")]
    gpus: Annotated[list[str], says("uuids")]
    revived: NotRequired[Annotated[list[str], says(_REVIVED)]]
    resumed_with: NotRequired[
        Annotated[list[str], says("the arguments that `resume_with` added to the newest attempt, if it was restored")]
    ]
    unconfined_on: NotRequired[
        Annotated[list[str], says("only if its newest attempt had to be confined: the nodes where it could not be")]
    ]
    confined_because: NotRequired[Annotated[str, says("with `unconfined_on`: any reason besides its owner's role")]]
    definition_version: NotRequired[Annotated[int, says(_DEFINITION_VERSION)]]
    stands_in_for: NotRequired[Annotated[str, says("the service whose connections it takes while that restarts")]]
    published: NotRequired[Annotated[int, says("the version of the name `publish` that holds its outputs")]]
    kept: NotRequired[
        Annotated[Kept, says("written: it keeps all that it writes in its working directory; none: nothing from there")]
    ]
    recurring: NotRequired[Annotated[bool, says("only if the populator, a loop or a schedule of a kind submitted it")]]
    not_published: NotRequired[
        Annotated[str, says("only with `recurring`, in place of the warning: why `publish_if` withheld its outputs")]
    ]
    outputs: Annotated[list[LeftFiles], says("outputs of each attempt, newest first")]
    files_deleted: NotRequired[Annotated[FilesDeleted, says("only if its files were deleted")]]
    depends_on: list[str]
    unique_key: str | None
    not_before: At | None
    created_at: At
    claimed_at: At | None
    started_at: At | None
    finished_at: At | None
    reason: Annotated[str | None, says("reason for the current state, if any")]
    stopped_early: Annotated[bool, says("whether `stop_early` cut this completed job short; `reason` says why")]
    rungs: NotRequired[Annotated[list[Rung], says("only with `stop_early`: the comparisons so far")]]
    error: Annotated[str | None, says("error of the newest failed attempt, including the text of the warnings")]
    failure: Annotated[str | None, says("`error` without the warnings and without `not_retried`")]
    not_retried: Annotated[list[WarningDetails], says("why the job failed although it had attempts left, if it did")]
    next_step: Annotated[str | None, says("what to do about the failure, if its cause suggests something")]
    warning_details: Annotated[list[WarningDetails], says("each item of `warnings`, with its code and fields")]
    warnings: Annotated[
        list[str],
        says(
            "results that were dropped or changed, such as an invalid result.json, and a running job's "
            "`progress.checkpoint_error`"
        ),
    ]
    exit_code: int | None
    result: Annotated[Any, says("content of the job's result.json")]
    checkpoint: Annotated[Any, says("content of the job's checkpoint.json, which the next attempt receives")]
    why_pending: NotRequired[Annotated[str, says("why a waiting or pending job has not started")]]
    diagnosis: NotRequired[Annotated[Diagnosis, says("the code for `why_pending`, while the job is pending")]]
    progress: NotRequired[Annotated[Any, says("content of progress.json, while the job is in progress")]]
    how_far: NotRequired[Annotated[HowFar | None, says("estimate while the job is in progress; null if there is none")]]
    last_sign_of_life_seconds: NotRequired[Annotated[float, says("time since the last activity of a job in progress")]]
    storing: NotRequired[Annotated[list[StoringMember], says("only while a job that has exited copies its files")]]
    at_risk: NotRequired[Annotated[AtRisk, says("while it runs, unless it is a service or session; omitted in lists")]]
    ready: NotRequired[Annotated[bool, says("only for a service, from the leader: whether it takes connections")]]
    ready_port: NotRequired[Annotated[int | None, says("with `ready`: the port for connections, if it listens")]]
    why_not_ready: NotRequired[Annotated[str | None, says("with `ready`: the result of a failed probe, or its state")]]
    stand_in: NotRequired[Annotated[StandIn, says("only from `/services`, while a stand-in runs")]]
    replicas: NotRequired[
        Annotated[list[StandIn], says("only from `/services`: the other running jobs of a kind that share this name")]
    ]
    members: NotRequired[Annotated[list[Member], says("for a gang, the ranks of its newest attempt")]]
    components: NotRequired[Annotated[list[ComponentRow], says("for a first component, all; omitted by GET /jobs")]]
    stopping_on: NotRequired[
        Annotated[list[str], says("for a stopped job, the nodes from which its last files are still expected")]
    ]
    missing_files: NotRequired[Annotated[list[MissingTree], says("files that no live node has; omitted in lists")]]
    notifications: NotRequired[Annotated[list[JobNotification], says("the 10 newest, if any; omitted in lists")]]
    timeline: NotRequired[Annotated[Timeline, says("omitted in lists, and for a short job with one attempt")]]
    history: NotRequired[Annotated[list[Transition], says("state changes, oldest first; omitted in lists")]]
    as_of: NotRequired[AsOf]


@final
class JobRecord(_QueuedJob, JobFields, PipelineFields, SavedFields, RetentionFields, ImageFields):
    """A job with all its details."""


class LeftByMembers(TypedDict):
    """The total outputs of an array's completed members."""

    jobs: Annotated[int, says("number of runs with outputs")]
    files: int
    size: Annotated[int, says("bytes")]


class StateCounts(TypedDict):
    """The number of jobs in each state."""

    waiting: int
    pending: int
    claimed: int
    running: int
    completed: int
    failed: int
    cancelled: int


class MemberFields(ArrayFields):
    """What the record of an array shows of its members' spec."""

    command: list[str]
    params: dict[str, Any]
    inputs: Annotated[dict[str, Input], says("input files, by path in each run's folder")]
    slurm: Annotated[dict[str, Any] | None, says("the submitted `slurm`, without `script` and `environment`")]


class _QueuedArray(TypedDict):
    id: str
    number: Annotated[int, says("number of the array; its runs have the following numbers")]
    kind: str
    group: str
    state: State
    array: Annotated[str, says("the indexes, as submitted")]
    definition_version: NotRequired[Annotated[int, says(_DEFINITION_VERSION)]]
    samples: NotRequired[Annotated[int, says("number of runs that were drawn from its grid")]]
    seed: NotRequired[Annotated[int, says("seed of the samples, as submitted or as chosen by the leader")]]
    count: int
    counts: StateCounts
    made: Annotated[int, says("number of runs whose records exist")]
    to_come: int
    at_once: Annotated[int | None, says("maximum number of concurrent runs; null: no limit")]
    priority: int
    requires: dict[str, Any]
    depends_on: list[str]
    unique_key: str | None
    max_attempts: int
    timeout_seconds: float | None
    created_at: At
    finished_at: At | None
    reason: str | None
    stopped_early_count: NotRequired[Annotated[int, says("only with `stop_early`: completed runs that it stopped")]]
    seconds_left: Annotated[
        float | None,
        says("estimated remaining time, from its runs' progress or durations; null if unknown"),
    ]
    why_pending: NotRequired[
        Annotated[str, says("why the next run waits: in lists if none runs, else for a quota, pool or component")]
    ]
    diagnosis: NotRequired[Annotated[Diagnosis, says("the code for `why_pending`, while that run is pending")]]
    components: NotRequired[Annotated[list[ComponentRow], says("for a first component, all")]]
    as_of: NotRequired[AsOf]


class ArrayRow(_QueuedArray, MemberFields, PipelineFields, ImageFields):
    """An array in a list, in place of its members."""


class GridFields(TypedDict):
    grid: NotRequired[
        Annotated[dict[str, list[str] | str] | list[dict[str, str]], says("the submitted `grid`, with values as text")]
    ]


class ArraySummary(ArrayRow, GridFields):
    """What can be read of an array without visiting its members."""


@final
class ArrayRecord(ArraySummary):
    """An array. Each member is a separate job with the id `<id>.<index>`."""

    revived: NotRequired[Annotated[list[str], says(_REVIVED)]]
    left: LeftByMembers
    notifications: NotRequired[Annotated[list[JobNotification], says("the 10 newest, if any; omitted in lists")]]
    pinned: NotRequired[Annotated[bool, says("only if the array is pinned against automatic deletion")]]
    files_deleted: NotRequired[Annotated[FilesDeleted, says("only if its files were deleted")]]
    missing_files: NotRequired[Annotated[list[MissingTree], says("only if its inputs are missing")]]
    warnings: Annotated[list[str], says("warnings of the first three completed and active runs, and their number")]
    warning_details: Annotated[list[WarningDetails], says("each item of `warnings`, with its code and fields")]


@final
class MemberToCome(TypedDict):
    """A member of an array that has no record yet."""

    id: str
    number: int
    name: str | None
    kind: str
    group: str
    state: State
    array: ArrayPlace
    reason: str | None
    attempt: int
    worker: None
    finished_at: At | None
    pinned: NotRequired[Annotated[bool, says("only if its array is pinned against automatic deletion")]]
    as_of: NotRequired[AsOf]


Found = JobRecord | ArrayRecord | MemberToCome  # what an id may name


class JobRecords(TypedDict):
    jobs: list[JobRecord]
    cursor: Annotated[
        str | None,
        says("`cursor` for the next page, or null on the last; earlier pages may be empty"),
    ]


class JobPage(JobRecords):
    """A page of jobs, newest first."""

    as_of: AsOf


class Rows(TypedDict):
    jobs: Annotated[
        list[JobRecord | ArrayRow],
        says("running, then waiting, then finished jobs, newest first; only arrays have `counts`"),
    ]
    cursor: Annotated[
        str | None,
        says("`cursor` for the next page, or null on the last; earlier pages may be empty"),
    ]


class JobList(Rows):
    """A list of jobs for display, in which an array is one row."""

    as_of: AsOf


class KnownId(TypedDict):
    """A job or an array in a list of ids."""

    id: str
    number: int
    name: str | None
    kind: str
    state: State


class Ids(TypedDict):
    ids: Annotated[list[KnownId], says("newest first; an array is listed without its runs")]
    more: Annotated[bool, says("whether more ids match")]


class KnownIds(Ids):
    """The jobs and arrays whose ids start with a prefix."""

    as_of: AsOf


class NamedJob(TypedDict):
    """A job or an array that was found by its name."""

    id: str
    number: int
    name: str | None
    user: str | None
    state: State
    array: Annotated[str | None, says("the indexes of an array; null for a job")]
    created_at: Annotated[float, says("unix seconds")]


class JobLookup(TypedDict):
    jobs: Annotated[list[NamedJob], says("newest first; an array is listed without its runs")]
    complete: Annotated[bool, says("false if the search stopped at its limit, so that older jobs may match too")]


class NamedJobs(JobLookup):
    """The result of a search by name."""

    as_of: AsOf


def add_warnings(record: JobRecord | ArrayRecord, warnings: Iterable[JobWarning], *, first: bool = False) -> None:
    """Adds to `warning_details`, and keeps `warnings` equal to their messages."""
    known = record["warning_details"]
    record["warning_details"] = [*warnings, *known] if first else [*known, *warnings]
    record["warnings"] = [warning["message"] for warning in record["warning_details"]]
