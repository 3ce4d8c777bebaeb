"""The commands, which are the only ways to change the queue. Each is one journal entry: opaque bytes to `p2p`, applied
by `state_machine`.

Everything undetermined is decided before a command is made and travels inside it: the time (`at_ms`, unix
milliseconds), the ids, which job goes to which worker. Applying one is then the same computation on every voter.
Wire form: a msgpack array ``[version, name, field, field, …]`` in the order of the dataclass. A field that comes later
goes to the end and has a default, so that the entries of earlier builds can still be read. Where it has its default it
is left out, so that an earlier build can read an entry that asks for nothing new.

During an upgrade, voters of two builds apply the same entries, and a voter may apply entries that an earlier build has
made. So what an entry does never changes: a new rule comes as a new field, and applies only where that field is set.
`LATER` names these fields, each with the level at which builds read it. Every node reports the level that it reads, and
the leader writes for the lowest.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import MISSING, dataclass, fields
from typing import Any, NamedTuple

import msgpack

from coordination.jobs.features import FEATURES
from coordination.queue.rows import rows_as

COMMANDS_VERSION = 1
BOUNDED = 3  # the level of `Submit.bounded` and `Submit.lists`
IN_PARTS = 4  # that of `Submit.at_once`
LAID = 5  # that of `Lay`, which earlier builds do not know
FILES = 6  # that of jobs with files, and of names for files
UNCONFIRMED = 7  # that of `Lapse.may_have_started` and `Begin.claims`
SNAPSHOTS = 8  # that of snapshots, and of jobs with declared outputs
KEEPING = 9  # that of stored logs, pinned jobs and deleted outputs
# The level of this build. The first release has 1. A new command field or a new feature takes the next number.
LEVEL = max(KEEPING, *(feature.level for feature in FEATURES.values()))
LATER: dict[str, dict[str, int]] = {  # command or item -> field -> the level that reads it
    "Submit": {"ask": 2, "bounded": BOUNDED, "lists": BOUNDED, "asked_ms": 3, "at_once": IN_PARTS},
    "Release": {"ask": 2, "asked_ms": 3, "skip_invalid": 5},
    "Cancel": {"ask": 2, "asked_ms": 3},
    "Retry": {"ask": 2, "asked_ms": 3, "lost": KEEPING, "rerun": KEEPING},
    "Prune": {"made_before_ms": 2, "only": KEEPING, "only_until_ms": KEEPING},
    "Begin": {"back": 2, "claims": UNCONFIRMED},
    "Lapse": {"may_return": 2, "may_have_started": UNCONFIRMED},
    "Began": {"checkpoint": 2, "saved": FILES},
    "Finish": {"inherits": 2, "gang_warnings": 7, "late_outputs": SNAPSHOTS},
    "NewJob": {"files": FILES},
    "AttemptDone": {"outputs": FILES, "saved": FILES},
}
# Why an attempt was asked to end for the sake of other jobs: that spends no attempt.
UNSPENT = frozenset({"preempted", "drained"})
SETUP_FAILED = "setup_failed"  # cause: the line that prepares its folder has failed; no node is to blame for that


class UnknownCommand(Exception):
    """An entry of a kind or version that this build does not know. A voter halts rather than skips it."""


class NewJob(NamedTuple):
    """A job as it enters the queue: the columns the queue decides by, then `spec`, the JSON it only carries."""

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
    no_retry: str = ""  # exit codes that fail it at once, see `job.exit_codes`
    array: str = ""  # the indexes of an array, whose members are made of the rest, see `indexes.parse`
    files: tuple[str, ...] = ()  # roots of the trees that it needs, which are kept for as long as it is known


def is_plain(job: NewJob) -> bool:
    """Whether a new job certainly waits for nothing but a worker."""
    return not (job.array or job.depends_on or job.not_before_ms or job.unique_key is not None)


class Needs(NamedTuple):
    """A list of dependencies that jobs of one batch share: the ids, and the places of those jobs in the batch."""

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


class AttemptDone(NamedTuple):
    """The end of one attempt as its worker reports it."""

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
    outputs: bytes | None = None  # JSON: the tree of the files that it has left, see `file_table.Outputs`
    saved: bytes | None = None  # as in `Began`


class Began(NamedTuple):
    """The process of one attempt has started. `checkpoint` and `saved` are what it has saved since. The next attempt
    gets that, if this one reports nothing later."""

    id: str
    attempt: int
    started_ms: int
    checkpoint: bytes | None = None  # JSON
    saved: bytes | None = None  # JSON: the tree of a checkpoint with weights, see `file_table.Saved`


class JobSnapshot(NamedTuple):
    """A snapshot of an attempt's files."""

    id: str
    attempt: int
    taken_ms: int
    members: tuple[bytes | None, ...]  # by rank: JSON, see `snapshot_table.Snapshot`; None for a member without files


class AttemptLog(NamedTuple):
    """A copy of the logs and curves of an attempt; of a gang, those of one member."""

    id: str
    attempt: int
    rank: int
    size: int  # its own bytes in the tree
    at_ms: int  # the copy has what was written until then
    final: bool  # the process had ended


class Lapse(NamedTuple):
    """An attempt that the leader has given up: its lease lapsed, its timeout passed, or it shows no sign of life."""

    id: str
    attempt: int
    cause: str
    worker: str = ""  # of a gang: the worker whose member was given up
    may_return: bool = False  # its process may still run, and go on later: see `Begin.back`
    may_have_started: bool = False  # no start was reported, but its worker is silent: see `Expire`


@dataclass(frozen=True, slots=True)
class Submit:
    """Adds jobs, all or none. `key` and `digest` make a repetition return the first answer.

    `ask`, here and below: the name of the caller's request. The same request may arrive again after it was refused, and
    is then refused again. `asked_ms`: when the caller sent it, if the key is the caller's own. After a refusal, an
    older request with the same key is refused too.

    `bounded`: from this entry on, no entry does more at once than the limits in `dependencies`. `lists`: dependencies
    that jobs share; these are not in the jobs' own `depends_on`. `at_once`: if there are more jobs than that, each of
    the entries that follow makes a part of them (`parts`)."""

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
    """Adds a large batch of jobs, which the leader has checked and cut into parts (`coordination.leader.batches`). Each
    part is an encoded Submit, and each of the entries that follow applies one. `answer` is what a repetition with this
    `key` gets, as JSON.

    `keys`: the unique keys of its jobs, each with the unfinished job that has it, or "". `broken`: dependencies for
    which some of its jobs are cancelled at once. If either is no longer so, nothing is done, and the result is False.
    `refused`: why the batch is refused, as the fields of `Refused`."""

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
    """Starts an attempt of each picked job on `worker`. A pick that is no longer pending is left out of the answer."""

    at_ms: int
    worker: str
    picks: tuple[Pick, ...]


@dataclass(frozen=True, slots=True)
class ClaimGang:
    """Starts one attempt of one job on several workers at once, in the order of their ranks, if it is pending."""

    at_ms: int
    seq: int
    members: tuple[Place, ...]


@dataclass(frozen=True, slots=True)
class Begin:
    """Attempts have started: claimed -> running. With `back` they were given up while their worker was away, and still
    run there. Each of them goes on if no other attempt has been claimed since; the result is the ids of those.

    `claims` extends `back` to attempts that were given up before their start was recorded. If the item's `started_ms`
    is 0, the process has not started yet, and the job is claimed again."""

    at_ms: int
    worker: str
    items: tuple[Began, ...]
    back: bool = False
    claims: bool = False


@dataclass(frozen=True, slots=True)
class Finish:
    """Ends attempts, with success or without. An item whose attempt is not the newest is refused and changes nothing.

    `inherits`: two rules for checkpoints. The next attempt of a gang gets what the first member has saved, whichever
    member failed. And what an attempt saves after it was given up is kept until another begins, though its end is
    refused.

    `gang_warnings`: a gang keeps the warnings of every member, and not only those of the last one to complete.

    `late_outputs`: the outputs of a cancelled attempt, and of all members of a gang that has failed, are published
    although their ends are refused. So are those of an attempt that made way."""

    at_ms: int
    items: tuple[AttemptDone, ...]
    inherits: bool = False
    gang_warnings: bool = False
    late_outputs: bool = False


@dataclass(frozen=True, slots=True)
class KeepSnapshots:
    """Records snapshots. Each is ignored if its job has completed or another attempt has been claimed; until then an
    attempt that was given up still has the newest files."""

    at_ms: int
    items: tuple[JobSnapshot, ...]


@dataclass(frozen=True, slots=True)
class KeepLogs:
    """Records that the tree `root` has the logs of these attempts of `worker`, whatever the state of their jobs. An
    item replaces an earlier copy of the same log, unless that is final or newer."""

    at_ms: int
    items: tuple[AttemptLog, ...]
    worker: str
    root: str


@dataclass(frozen=True, slots=True)
class Expire:
    """Ends attempts that the leader has given up, because no worker renews them or they are stuck. An attempt whose
    process had started is spent. So is one that `may_have_started`, if it is the job's last. Others are released."""

    at_ms: int
    items: tuple[Lapse, ...]


@dataclass(frozen=True, slots=True)
class Release:
    """An operator (or a returning worker) gives jobs back. They are pending again, and their old attempts are fenced
    off. No attempt is spent."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0
    skip_invalid: bool = False


@dataclass(frozen=True, slots=True)
class Cancel:
    """Ends unfinished jobs and arrays for good."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Retry:
    """A failed or cancelled job starts over with all its attempts; with `rerun`, also a completed one. The job forgets
    its outputs, snapshots and logs in the `lost` trees."""

    at_ms: int
    id: str
    key: str = ""
    ask: str = ""
    asked_ms: int = 0
    lost: tuple[str, ...] = ()
    rerun: bool = False


@dataclass(frozen=True, slots=True)
class Wake:
    """Makes jobs pending that waited for a time that has come (`at_ms`), at most `limit` of them."""

    at_ms: int
    limit: int


@dataclass(frozen=True, slots=True)
class Clear:
    """Cancels jobs that were submitted up to `upto_seq`, at most `limit` at a time. Repeated until the result is 0."""

    at_ms: int
    upto_seq: int
    include_running: bool
    limit: int


@dataclass(frozen=True, slots=True)
class Prune:
    """Deletes finished jobs (never others): those of `states` that ended before `before_ms`, and the oldest ones beyond
    `keep`. At most `limit` jobs; repeated until the result is 0. Idempotency keys that no caller gave (`keys`) are
    deleted if they are older than `made_before_ms`. Pinned jobs and arrays are never deleted.

    `only`: the numbers of the jobs to delete, in place of those that the limits select. A job that is unfinished or
    finished after `only_until_ms` has been retried meanwhile, and stays. The result is how many were deleted."""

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
    """Pins or unpins jobs and arrays, or records a fetch or a deletion warning (`kept_jobs`). The result is the ids
    that exist."""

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
    """Cordons or drains a node, or ends that, for an operator or the leader. Nothing new is placed on a node that is
    cordoned or draining. What runs there goes on; if the node drains, until `deadline_ms` at most (0: no limit)."""

    at_ms: int
    node: str
    cordoned: bool
    draining: bool
    deadline_ms: int
    reason: str


@dataclass(frozen=True, slots=True)
class RetryMany:
    """Those of these jobs that have failed start over with all their attempts. The others are left as they are."""

    at_ms: int
    ids: tuple[str, ...]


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
    """Deletes a schedule. One that comes from jobs.yaml can be deleted only by taking it out of there."""

    at_ms: int
    name: str
    origin: str  # "file" or "api": where the order to delete it comes from


@dataclass(frozen=True, slots=True)
class RunSchedule:
    """Submits the jobs of a schedule for its due time `due_ms`, and sets when it is due next. A command for any other
    due time than the schedule's newest is stale, so each due time makes its jobs once, whichever node leads. Without
    jobs, this due time is skipped, and `note` says why."""

    at_ms: int
    name: str
    due_ms: int
    next_ms: int
    jobs: tuple[NewJob, ...]
    note: str


@dataclass(frozen=True, slots=True)
class PutFiles:
    """Gives a tree of files a name: it becomes the newest version of that name. The newest version that has this root
    already only gets the other fields. Beyond `keep` versions the oldest are forgotten (0: none is)."""

    at_ms: int
    name: str
    root: str
    size: int  # bytes of all files
    files: int
    kind: str
    tags: tuple[str, ...]
    copies: int  # on so many nodes; 0: as the settings say, -1: on every node
    keep: int


@dataclass(frozen=True, slots=True)
class DropFiles:
    """Forgets a version of a name; 0: all of them."""

    at_ms: int
    name: str
    version: int


@dataclass(frozen=True, slots=True)
class DeleteFiles:
    """Deletes the outputs, snapshots and checkpoints of finished jobs, and notes `reason` in their records. With `logs`
    also their stored logs. With `inputs` also their working directories and inputs, so that they cannot be retried.

    Unfinished jobs are skipped, and so are pinned ones unless `force` is set. The id of an array does not include its
    members. The result is a `deleted_files.Deleted`."""

    at_ms: int
    ids: tuple[str, ...]
    reason: str
    logs: bool = False
    inputs: bool = False
    force: bool = False


_COMMANDS = (
    Submit, Claim, Begin, Finish, Expire, Release, Cancel, Retry, Wake, Clear, Prune, ForgetWorkers,
    ClaimGang, MarkNode, RetryMany, PutSchedule, DropSchedule, RunSchedule, Lay, PutFiles, DropFiles, KeepSnapshots,
    KeepLogs, MarkJobs, DeleteFiles,
)  # fmt: skip
Command = (
    Submit | Claim | Begin | Finish | Expire | Release | Cancel | Retry | Wake | Clear | Prune | ForgetWorkers
    | ClaimGang | MarkNode | RetryMany | PutSchedule | DropSchedule | RunSchedule | Lay | PutFiles | DropFiles
    | KeepSnapshots | KeepLogs | MarkJobs | DeleteFiles
)  # fmt: skip
_TYPES: dict[str, type[Any]] = {kind.__name__: kind for kind in _COMMANDS}
_ITEMS: dict[str, tuple[int, type[Any]]] = {
    "Submit": (1, NewJob),
    "Claim": (2, Pick),
    "ClaimGang": (2, Place),
    "Begin": (2, Began),
    "Finish": (1, AttemptDone),
    "Expire": (1, Lapse),
    "KeepSnapshots": (1, JobSnapshot),
    "KeepLogs": (1, AttemptLog),
    "RunSchedule": (4, NewJob),
}
_DEFAULTS: dict[str, list[tuple[str, Any]]] = {  # command or item -> its fields, each with its default
    **{name: [(field.name, field.default) for field in fields(kind)] for name, kind in _TYPES.items()},
    **{
        kind.__name__: [(field, kind._field_defaults.get(field, MISSING)) for field in kind._fields]
        for _, kind in _ITEMS.values()
    },
}


def encode(command: Command, level: int = LEVEL) -> bytes:
    """The bytes of one journal entry, as builds of `level` can read it: without the fields that came later."""
    name = type(command).__name__
    defaults = _DEFAULTS[name]
    values = [getattr(command, field) for field, _ in defaults]
    if name in _ITEMS:
        at, kind = _ITEMS[name]
        values[at] = _all_shortened(values[at], kind.__name__, level)
    return bytes(msgpack.packb((COMMANDS_VERSION, name, *_shortened(values, name, level))))


def _all_shortened(items: Sequence[tuple[Any, ...]], name: str, level: int) -> Sequence[Sequence[Any]]:
    """`_shortened` of each. Most have nothing but defaults in their later fields."""
    if name not in LATER:
        return items
    first = len(_DEFAULTS[name]) - len(LATER[name])
    usual = tuple(default for _, default in _DEFAULTS[name][first:])
    return [item[:first] if item[first:] == usual else _shortened(item, name, level) for item in items]


def _shortened(values: Sequence[Any], name: str, level: int) -> Sequence[Any]:
    """The values up to the last one that has to be written: one that the first release has, or a later one that this
    `level` reads and that differs from its default."""
    later, defaults = LATER.get(name, {}), _DEFAULTS[name]
    length = len(values)
    while length:
        field, default = defaults[length - 1]
        if field not in later or (later[field] <= level and values[length - 1] != default):
            break
        length -= 1
    return values[:length]


def decode(body: bytes) -> Command:
    """The command in one journal entry. Raises UnknownCommand for what this build cannot apply."""
    try:
        version, name, *values = msgpack.unpackb(body, use_list=False, strict_map_key=False)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise UnknownCommand(f"a journal entry of {len(body)} bytes is no command: {error}") from None
    kind = _TYPES.get(name)
    if kind is None or version != COMMANDS_VERSION:
        raise UnknownCommand(f"journal entry {name!r} of version {version}: this build knows {COMMANDS_VERSION}")
    try:
        if name in _ITEMS:
            at, item = _ITEMS[name]
            values[at] = _items(item, values[at])
        command: Command = kind(*values)
    except (TypeError, IndexError) as error:
        raise UnknownCommand(f"journal entry {name!r} has other fields than this build knows: {error}") from None
    return command


def _items(kind: type[Any], rows: Sequence[Any]) -> tuple[Any, ...]:
    """The items of an entry. Where all lack the same fields, the defaults are found once. Raises TypeError."""
    if {*map(type, rows)} != {tuple} or len({*map(len, rows)}) > 1:
        return tuple(kind(*row) for row in rows)
    defaults = kind(*rows[0])[len(rows[0]) :]
    return tuple(rows_as(kind, [row + defaults for row in rows]))
