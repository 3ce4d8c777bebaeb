"""A job as its worker sees it. The fields that are declared in `JobSpec` come from `SentFields`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NotRequired, TypedDict

from coordination.jobs.records import ArrayPlace, Member, SavedTree
from coordination.jobs.spelling import Spelling
from coordination.jobs.stored import SentFields
from coordination.jobs.values.kept_paths import WRITTEN, Kept
from coordination.jobs.values.output_paths import WHOLE_DIRECTORY, folder_of, outermost
from coordination.jobs.values.sources import is_in_place
from coordination.queue.failed_attempts import FailedAttempt


class RequiresSpec(TypedDict, total=False):
    """The resources that the job has asked for. `LocalJob.shape` adds the defaults."""

    cpus: float
    gpu_model: str


class Shape(TypedDict):
    cpus: float
    memory_mb: int
    disk_mb: int
    gpu_memory_mb: int
    gpu_share: float


class Gang(TypedDict):
    rank: int
    members: list[str]  # nodes, by rank
    addresses: list[str]  # likewise
    master_addr: str
    master_port: int
    key: str
    missing_route: NotRequired[str]  # the gang was started in spite of it
    architectures: NotRequired[list[str]]  # those of its nodes, if they differ


class InputSpec(TypedDict, total=False):
    """An input has a `root`, a `url` or a `window`. A job in its stored form lacks the `window`, and before its
    first attempt also the `root` of a `choice`."""

    name: str
    root: str
    times: str  # of the files in `root`; see `coordination.jobs.values.file_times`
    url: str
    choice: str  # how the leader chose the versions when the job started, such as "latest" or "last2000"
    window: list[list[Any]]  # a row for each version, the oldest first, which starts with its number and its root
    job: str  # this and the rest: a source of `from` that the leader has bound
    trees: dict[str, dict[str, str]]  # roots, by subfolder and rank
    times_of_trees: dict[str, dict[str, str]]  # likewise, for those that have times
    rank_folders: bool
    best: str  # this and the rest: the best member of an array
    member: str
    params: dict[str, str | bool | int | float]
    score: float


class SnapshotMemberSpec(TypedDict):
    rank: int
    root: str  # the tree to restore
    trees: list[str]


class SnapshotSpec(TypedDict):
    attempt: int
    members: list[SnapshotMemberSpec]


class BatchScript(TypedDict, total=False):
    """The other options of a Slurm job are only passed on to its program."""

    script: str
    output: str  # this and the next: patterns for the names of its logs
    error: str


class ClaimedSpec(SentFields):
    """What the leader sends with a claim (`for_worker`), or for an adopted attempt (`Dispatcher.describe`).

    A key that is null or missing has its default, because leaders omit defaults. Nothing is
    validated or copied, because this is on the path of every short job.
    """

    number: int = 0
    token: int = 0
    kind: str | None = None
    group: str | None = None
    command: Sequence[str] = ()
    requires: RequiresSpec = RequiresSpec()
    gpus: Sequence[str] = ()  # uuids
    timeout_seconds: float | None = None
    array: ArrayPlace | None = None
    slurm: BatchScript | None = None
    sources: Mapping[str, InputSpec] = MappingProxyType({})  # the field `from`
    inputs: Mapping[str, InputSpec] = MappingProxyType({})  # with the sources, except those at ``.``
    checkpoint: object = None  # the ``checkpoint.json`` of an earlier attempt
    checkpoints: Sequence[SavedTree] = ()  # trees of $P2P_CHECKPOINT_DIR alone; newest first
    image_start: str = ""  # the container's directory that its working directory stands for (`image_layout`)
    confined: bool = False  # see `p2p.access.confinement`
    confined_because: str = ""  # any reason besides its owner's role; it then cannot use the cluster
    recurring: bool = False  # the populator, a loop or a schedule has submitted it, from jobs.yaml
    kept: Kept | None = None  # with `WRITTEN`, its `output_paths` here are the whole directory
    published: Sequence[str] = ()  # the outputs of a service with `publish`; its `output_paths` here have no wildcards
    stored_urls: Mapping[str, str] = MappingProxyType({})  # as the leader knows its URL inputs; see `unsealing`
    # Only with a claim:
    gang: Gang | None = None
    earlier_may_run: bool = False  # it has a `cwd`, and no worker has reported the exit of an earlier attempt
    switched_to_indexes: bool = False  # the leader has set `cuda_devices`, because an earlier attempt needed it
    own_hub_cache: bool = False  # its hf:// inputs set no HF_HUB_CACHE, because an earlier attempt missed a file there
    switched_to_log_files: bool = False  # the leader has cleared `piped_logs`, because an earlier attempt needed files
    may_be_paused: bool = True  # False once an attempt has failed just after a pause
    starts_afresh: bool = False  # its working directory is not restored, because that made the last attempt fail
    snapshots: Sequence[SnapshotSpec] = ()  # in the order in which they are tried
    earlier_errors: Sequence[Mapping[str, Any]] = ()  # each has the fields of a `FailedAttempt`
    # Only for an adopted attempt:
    is_unknown: bool = False  # it is superseded, so the leader has sent none of its fields
    members: Sequence[Member] = ()  # of a gang
    rank: int = 0
    snapshot: object = None  # the newest one, as in the job's record

    def __init__(self, sent: Mapping[str, Any]) -> None:
        self.__dict__ = {key: value for key, value in sent.items() if value is not None}
        if self.kept == WRITTEN:
            self.output_paths = [WHOLE_DIRECTORY, *(path for path in self.output_paths if path.startswith("/"))]
        if self.service and self.publish:
            self.published, self.output_paths = self.output_paths, outermost(map(folder_of, self.output_paths))
        if sources := sent.get("from"):
            self.sources = sources
            self.inputs = {**self.inputs, **{path: source for path, source in sources.items() if not is_in_place(path)}}

    def failed_attempt(self, attempt: int) -> FailedAttempt | None:
        """None unless this earlier attempt ended with the program's own error."""
        sent = next((sent for sent in self.earlier_errors if sent["attempt"] == attempt), None)
        return None if sent is None else FailedAttempt(*(sent[name] for name in FailedAttempt._fields))

    @property
    def in_place_sources(self) -> list[InputSpec]:
        """The sources at ``.``, whose files become part of the job's working directory."""
        return [source for path, source in self.sources.items() if is_in_place(path)]

    @property
    def has_work_folder(self) -> bool:
        """Whether the job gets files in a private working directory."""
        return bool(self.working_dir or self.inputs or self.sources or self.image_start)

    @property
    def keeps_written(self) -> bool:
        """Whether its outputs are all that it writes in that directory; see `coordination.jobs.values.kept_paths`."""
        return self.kept == WRITTEN

    @property
    def follows(self) -> Collection[str]:
        """The folders that it gets from other components, relative to its `cwd`."""
        return self.component["follow"] if self.component else ()

    @property
    def followed(self) -> Sequence[str]:
        """The folders that other components get from it."""
        return self.component.get("followed", ()) if self.component else ()

    @property
    def continues(self) -> bool:
        """Whether it is a component that continues an earlier run."""
        return bool(self.project and self.component and self.component.get("continues"))

    @property
    def is_like_shell(self) -> bool:
        """Whether its user expects the job's files to come back, as with ``p2pctl run``."""
        has_project = self.project or WHOLE_DIRECTORY in self.output_paths
        return bool(self.working_dir and self.output_paths and has_project) and not (
            self.keeps_written or self.published
        )

    @property
    def spelling(self) -> Spelling:
        return Spelling(uses_keys=self.recurring)

    @property
    def may_be_restored(self) -> bool:
        """Whether the job has declared outputs, or files of an earlier attempt."""
        return bool(self.output_paths or self.snapshots or self.checkpoints)
