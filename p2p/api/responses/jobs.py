"""Jobs, arrays and their members."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.fields import STORED_DEFAULTS
from coordination.jobs.job import JobState
from p2p.api.responses import AsOf, At, says, with_job_fields


class Submitted(TypedDict):
    """The answer to one submitted job."""

    id: str
    created: Annotated[bool, says("false: a job with this unique_key or Idempotency-Key existed already")]
    count: NotRequired[Annotated[int, says("only of an array: how many members it has")]]


class SubmittedBatch(TypedDict):
    """The answer to a batch of jobs, of which all were accepted."""

    ids: Annotated[list[str], says("in the order of the jobs")]
    created: list[bool]
    counts: NotRequired[
        Annotated[list[int | None], says("only if there are arrays among them: how many members each has")]
    ]


class ArrayPlace(TypedDict):
    """The place of a job in its array."""

    id: str
    index: int
    size: int


class Transition(TypedDict):
    """One change of a job's state."""

    at: At
    state: JobState
    attempt: int
    worker: str | None
    reason: Annotated[str | None, says("a word for programs, or what a person gave as the reason")]
    says: NotRequired[Annotated[str | None, says("the reason in words")]]


class Member(TypedDict):
    """One process of a gang."""

    rank: int
    worker: str
    gpus: list[str]
    state: Annotated[str, says("claimed, running, or how it ended")]
    started_at: At | None


class Input(TypedDict):
    """Files that a job finds in its folder."""

    name: NotRequired[str]
    version: NotRequired[int]
    root: NotRequired[Annotated[str, says("the digest of the list of its files")]]
    url: NotRequired[str]


class LeftFiles(TypedDict):
    """What an attempt has left in its output folder."""

    attempt: int
    rank: Annotated[int, says("of a gang: the member's; otherwise 0")]
    root: Annotated[str, says("the digest of the list of its files")]
    size: Annotated[int, says("bytes")]
    files: int
    ok: Annotated[bool, says("whether the attempt completed")]


class FileTree(TypedDict):
    """A tree of files."""

    root: Annotated[str, says("the digest of the list of its files")]
    size: Annotated[int, says("bytes")]
    files: int


class SavedTree(FileTree):
    """A checkpoint with weights."""

    name: str


class SavedFiles(SavedTree):
    """A checkpoint with weights, which its next attempt finds."""

    attempt: Annotated[int, says("the one that saved it")]
    at: At


class FilesDeleted(TypedDict):
    """When and why the outputs, snapshots and checkpoints of a job were deleted."""

    at: At
    reason: str
    logs: Annotated[bool, says("whether its logs were deleted too")]
    inputs: Annotated[bool, says("whether its working directory and inputs were deleted too, which prevents a retry")]


class MarkedJobs(TypedDict):
    """The result of pinning jobs or of recording a fetch."""

    ids: Annotated[list[str], says("the jobs and arrays that were found")]
    unknown: Annotated[list[str], says("the ids that were not found")]


class SnapshotMember(TypedDict):
    """The files of one process in a snapshot. A tree that would be empty is null."""

    rank: Annotated[int, says("0 unless the job is a gang")]
    outputs: Annotated[FileTree | None, says("$P2P_OUTPUT_DIR and the declared outputs")]
    checkpoints: Annotated[FileTree | None, says("$P2P_CHECKPOINT_DIR")]


class JobSnapshot(TypedDict):
    """The files of a job at a moment when no save was in progress."""

    attempt: int
    at: At
    final: Annotated[bool, says("whether it was taken after the process had ended")]
    size: Annotated[int, says("bytes")]
    files: int
    members: list[SnapshotMember]


class HowFar(TypedDict):
    """How far a job is by what it reports of itself."""

    share: Annotated[float, says("0 to 1")]
    says: Annotated[str, says("the same in words, such as `step 1635 of 4000`")]
    seconds_left: Annotated[
        float | None, says("how long it takes yet if it goes on as it did; null: that cannot be told")
    ]


class MissingTree(TypedDict):
    """Needed files that no live node has."""

    kind: Annotated[Literal["outputs", "snapshot", "logs", "inputs", "name", "schedule"], says("what the files are")]
    id: Annotated[str, says("the job, array or schedule that they belong to, or name@version")]
    root: str
    state: Annotated[
        Literal["lost", "away", "unknown"],
        says("away: their nodes may be restarting; unknown: the leader has not heard from every node"),
    ]
    nodes: Annotated[list[str], says("the nodes that had them, as far as the leader knows")]
    message: Annotated[str, says("such as: lost with node n2")]


@with_job_fields(STORED_DEFAULTS, defaults=STORED_DEFAULTS)
class JobRecord(TypedDict):
    """A job with all its details."""

    id: str
    name: str | None
    user: Annotated[str | None, says("who submitted it: a person, `populator`, `schedule NAME` or `loop NAME`")]
    number: Annotated[int, says("its place in the order of submission")]
    kind: str
    state: JobState
    priority: int
    group: str
    command: list[str]
    params: dict[str, Any]
    requires: Annotated[dict[str, Any], says("as submitted, defaults left out")]
    placement_hints: Annotated[dict[str, Any], says("added after failed attempts: nodes to avoid, GPU memory to have")]
    worker: Annotated[str | None, says("the node that has it; for a gang the node of rank 0")]
    attempt: Annotated[int, says("the number of its newest attempt; 0: it was never placed")]
    failed_attempts: int
    max_attempts: int
    retry_backoff_seconds: float
    timeout_seconds: Annotated[float | None, says("null: no limit")]
    grace_seconds: float | None
    lost_after_seconds: Annotated[float | None, says("null: depends on how long it has run")]
    array: ArrayPlace | None
    no_retry_exit_codes: list[str]
    token: Annotated[
        int, says("grows with every claim in the cluster; a fencing token for stores that the job writes to")
    ]
    gpus: Annotated[list[str], says("uuids")]
    env: Annotated[dict[str, str], says("values of variables whose name sounds like a secret are shown as ***")]
    working_dir: Annotated[str | None, says("the root of the tree that it runs in a copy of")]
    links: Annotated[dict[str, str], says("symbolic links in its working directory: targets on the node, by path")]
    not_sent: Annotated[dict[str, list[str]], says("paths that were left out of its working directory, by rule")]
    setup: Annotated[str | None, says("a shell line that prepares this tree, once a node")]
    inputs: Annotated[dict[str, Input], says("by path in its folder")]
    output_paths: Annotated[list[str], says("the submitted `outputs`: paths relative to where the job runs")]
    outputs: Annotated[list[LeftFiles], says("the newest attempt first")]
    snapshot: Annotated[JobSnapshot | None, says("the newest; a completed job keeps one only for its checkpoints")]
    checkpoints: Annotated[list[SavedFiles], says("what it has saved in $P2P_CHECKPOINT_DIR, the newest first")]
    pinned: NotRequired[Annotated[bool, says("only if it or its array is pinned against automatic deletion")]]
    fetched_at: NotRequired[Annotated[At, says("only if its final result was fetched")]]
    files_expire_after_jobs: NotRequired[
        Annotated[int, says("only with unfetched results: `queue.keep_finished`, if that is set")]
    ]
    files_expire_at: NotRequired[Annotated[At, says("the earliest deletion of unfetched outputs, if planned")]]
    files_deleted: NotRequired[Annotated[FilesDeleted, says("only if its files were deleted")]]
    depends_on: list[str]
    unfinished_dependencies: int
    unique_key: str | None
    not_before: At | None
    created_at: At
    claimed_at: At | None
    started_at: At | None
    finished_at: At | None
    reason: Annotated[str | None, says("why it is in its state, if a reason was given")]
    error: Annotated[str | None, says("of the newest failed attempt; it also contains the text of the warnings")]
    warnings: Annotated[
        list[str],
        says(
            "results that were dropped or changed, such as an invalid result.json; "
            "of a running job also its `progress.checkpoint_error`"
        ),
    ]
    exit_code: int | None
    result: Annotated[Any, says("what it wrote to result.json")]
    checkpoint: Annotated[Any, says("what it wrote to checkpoint.json; given to the next attempt")]
    why_pending: NotRequired[Annotated[str, says("only if it is waiting or pending: what it waits for, in words")]]
    progress: NotRequired[Annotated[Any, says("only if it is in progress: what it wrote to progress.json")]]
    how_far: NotRequired[Annotated[HowFar | None, says("only if it is in progress; null: its progress does not say")]]
    last_sign_of_life_seconds: NotRequired[Annotated[float, says("only if it is in progress: how long ago that was")]]
    members: NotRequired[Annotated[list[Member], says("only of a gang: the members of its newest attempt")]]
    missing_files: NotRequired[Annotated[list[MissingTree], says("only if there are any; not in lists")]]
    history: NotRequired[Annotated[list[Transition], says("oldest first; not in lists")]]
    as_of: NotRequired[AsOf]


class LeftByMembers(TypedDict):
    """What the completed members of an array have left together."""

    jobs: Annotated[int, says("how many of them have left something")]
    files: int
    size: Annotated[int, says("bytes")]


class StateCounts(TypedDict):
    """How many jobs are in each state."""

    waiting: int
    pending: int
    claimed: int
    running: int
    completed: int
    failed: int
    cancelled: int


class ArrayRow(TypedDict):
    """An array in a list, in place of its members."""

    id: str
    name: str | None
    user: Annotated[str | None, says("who submitted it: a person, `populator`, `schedule NAME` or `loop NAME`")]
    kind: str
    group: str
    state: JobState
    array: Annotated[str, says("the indexes, as submitted")]
    count: int
    counts: StateCounts
    made: Annotated[int, says("how many members have a record already")]
    to_come: int
    at_once: Annotated[int | None, says("at most this many members in progress; null: no limit")]
    priority: int
    command: list[str]
    params: dict[str, Any]
    requires: dict[str, Any]
    env: dict[str, str]
    working_dir: Annotated[str | None, says("the root of the tree that each runs in a copy of")]
    links: Annotated[dict[str, str], says("symbolic links in each working directory: targets on the node, by path")]
    setup: Annotated[str | None, says("a shell line that prepares this tree, once a node")]
    inputs: Annotated[dict[str, Input], says("by path in the folder of each")]
    output_paths: Annotated[list[str], says("the submitted `outputs`: paths relative to where each job runs")]
    depends_on: list[str]
    unfinished_dependencies: int
    unique_key: str | None
    max_attempts: int
    timeout_seconds: float | None
    created_at: At
    finished_at: At | None
    reason: str | None
    seconds_left: Annotated[
        float | None,
        says("how long its other members take if they take as long as others took; null: that cannot be told"),
    ]
    why_pending: NotRequired[
        Annotated[str, says("only in lists, if nothing of it runs: what its next member waits for")]
    ]
    as_of: NotRequired[AsOf]


class ArrayRecord(ArrayRow):
    """An array as a whole; each of its members is a job of its own, `<id>.<index>`."""

    left: LeftByMembers
    pinned: NotRequired[Annotated[bool, says("only if it or its array is pinned against automatic deletion")]]
    files_deleted: NotRequired[Annotated[FilesDeleted, says("only if its files were deleted")]]
    missing_files: NotRequired[Annotated[list[MissingTree], says("only if its inputs are missing")]]
    warnings: Annotated[list[str], says("those of the first three completed and running members, and their number")]


class MemberToCome(TypedDict):
    """A member of an array that has no record yet."""

    id: str
    name: str | None
    kind: str
    group: str
    state: JobState
    array: ArrayPlace
    reason: str | None
    attempt: int
    worker: None
    finished_at: At | None
    as_of: NotRequired[AsOf]


class JobPage(TypedDict):
    """Jobs, the newest first."""

    jobs: list[JobRecord]
    cursor: Annotated[
        str | None,
        says("?cursor= for the next page; null: this is the last one. A page may be empty and not be the last"),
    ]
    as_of: AsOf


class JobList(TypedDict):
    """Jobs for people: an array is one row."""

    jobs: Annotated[
        list[JobRecord | ArrayRow],
        says("what runs, then what waits, then what has ended, the newest first; only an array has `counts`"),
    ]
    cursor: Annotated[
        str | None,
        says("?cursor= for the next page; null: this is the last one. A page may be empty and not be the last"),
    ]
    as_of: AsOf


class KnownId(TypedDict):
    """A job or an array in a list of ids."""

    id: str
    name: str | None
    kind: str
    state: JobState


class KnownIds(TypedDict):
    """Jobs and arrays by the beginning of their id."""

    ids: Annotated[list[KnownId], says("the newest first; an array stands for all its members")]
    more: Annotated[bool, says("whether there are more such ids")]
    as_of: AsOf


class StuckJob(TypedDict):
    """A job in progress without a sign of life, or beyond its lease or time limit."""

    id: str
    name: str | None
    kind: str
    worker: str
    attempt: int
    claimed_at: At
    started_at: At | None
    seconds_in_progress: float
    cause: str
    reason: Annotated[str, says("in words")]


class StuckJobs(TypedDict):
    jobs: list[StuckJob]
    as_of: AsOf


class Failure(TypedDict):
    """A job that failed for good."""

    id: str
    name: str | None
    kind: str
    worker: str | None
    attempt: int
    error: str | None
    exit_code: int | None
    failed_at: At | None


class NodeFailures(TypedDict):
    """What has failed on one node."""

    node: str
    attempts: int
    jobs: Annotated[int, says("how many jobs these were attempts of")]
    succeeded_elsewhere: Annotated[int, says("of these jobs, how many have completed on another node since")]
    suspect: Annotated[bool, says("so many have that the node is rather at fault than the jobs")]


class FailedAttempt(TypedDict):
    """An attempt that has failed, and how its job is now."""

    job: str
    attempt: int
    node: str
    at: At
    cause: Annotated[str, says("in words")]
    state: JobState
    worker: Annotated[str | None, says("the node that has the job now, or had it last")]


class FailedAttempts(TypedDict):
    """Failed attempts where they happened."""

    nodes: Annotated[list[NodeFailures], says("suspect ones first, then those with most failed attempts")]
    attempts: Annotated[list[FailedAttempt], says("the newest first")]
    whole: Annotated[bool, says("false: there are so many jobs that only the newest were looked at")]
    as_of: AsOf


class FailureList(TypedDict):
    jobs: Annotated[list[Failure], says("the newest first")]
    as_of: AsOf
