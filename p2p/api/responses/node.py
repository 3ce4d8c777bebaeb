"""Answers about nodes, members and voters."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from p2p.api.responses import AsOf, At, says
from p2p.api.responses.queue import QueueFigures, QueueStatus

Role = Annotated[Literal["leader", "follower", "worker"], says("follower: a voter that does not lead")]


class Page(TypedDict):
    method: str
    path: str
    about: str


class Index(TypedDict):
    node_id: str
    pages: list[Page]


class Health(TypedDict):
    status: Literal["ok"]


class Ready(TypedDict):
    ready: Literal[True]


class ShuttingDown(TypedDict):
    shutting_down: Literal[True]


class GpuHolder(TypedDict):
    """A process that uses memory of a GPU."""

    pid: int
    name: str | None
    memory_mb: int | None
    job: Annotated[str | None, says("the job that it belongs to; null: no running job")]


class GpuRecord(TypedDict):
    """A GPU. Values that change all the time (from `free_mb` on) come only from the node that has it."""

    uuid: str
    model: str
    memory_mb: int
    compute_capability: str
    numa_node: Annotated[int, says("-1: not known")]
    links: list[Any]
    parent: Annotated[str | None, says("only of a MIG instance: the GPU's uuid")]
    healthy: bool
    why: Annotated[str | None, says("why it is not healthy")]
    free_mb: NotRequired[Annotated[int, says("memory that a job could have now")]]
    used_mb: NotRequired[int | None]
    utilization: NotRequired[Annotated[float | None, says("per cent")]]
    temperature: NotRequired[Annotated[float | None, says("degrees Celsius")]]
    processes: NotRequired[int | None]
    holders: NotRequired[list[GpuHolder]]


class Resources(TypedDict):
    """The resources of a node."""

    cpus: float
    memory_mb: int
    disk_mb: int
    gpus: list[GpuRecord]
    labels: dict[str, str]
    gpu_error: Annotated[str | None, says("why its GPUs cannot be read")]
    gpu_driver: str | None
    cuda: str | None
    pid: NotRequired[Annotated[int, says("of the node's process")]]
    start: NotRequired[Annotated[str, says("the shell line that starts the node again; empty if there is none")]]


class NodeRecord(TypedDict):
    """A member, as the node that was asked sees it."""

    state: Literal["alive", "suspect", "dead", "left"]
    address: Annotated[str | None, says("null: it cannot be dialled")]
    role: Role
    last_seen_age: Annotated[float | None, says("seconds")]
    resources: Annotated[Resources | None, says("null: not known yet")]
    gpu_free_gb: int | None
    gpu_use: Annotated[float | None, says("mean use of its GPUs in per cent, rounded to tens")]
    running_jobs: int
    draining: bool
    leaving: Annotated[bool, says("whether the node has a spot notice or is drained for removal")]
    spot: Annotated[bool, says("whether the node is marked as a short-lived machine")]
    version: str | None
    code: Annotated[str | None, says("a digest of the code that it runs; null: an earlier version does not tell")]
    alerts: Annotated[int, says("how many alerts stand there")]


class Departure(TypedDict):
    """What a leaving node still has to hand over."""

    safe_to_stop: Annotated[bool, says("whether the machine can be destroyed without loss")]
    remaining: Annotated[list[str], says("the reasons why it is not safe to stop")]
    blocked: Annotated[bool, says("whether an operator has to act, for example because no node has free space")]
    vote: Annotated[bool, says("whether the cluster still needs its vote")]
    jobs: int
    files: Annotated[int, says("files that lack copies on the nodes that stay")]
    bytes: Annotated[int, says("their size")]


class MarkedNode(NodeRecord):
    """A member with its marks (cordon, drain), if these can be read from the queue or a copy of it."""

    cordoned: NotRequired[bool]
    drain_deadline: NotRequired[At | None]
    marked_at: NotRequired[At | None]
    mark_reason: NotRequired[str | None]
    jobs_left: NotRequired[int]
    drained: NotRequired[Annotated[bool, says("it is draining and runs no jobs, so it can be restarted")]]
    departure: NotRequired[Annotated[Departure | None, says("null: the node is not leaving")]]


class Nodes(TypedDict):
    nodes: Annotated[dict[str, MarkedNode], says("by id")]
    as_of: AsOf


class Mark(TypedDict, total=False):
    """The marks of a node (cordon, drain) after a change; the other fields only if it is a member."""

    node: str
    state: Literal["alive", "suspect", "dead", "left"]
    address: str | None
    role: Role
    last_seen_age: float | None
    resources: Resources | None
    gpu_free_gb: int | None
    gpu_use: float | None
    running_jobs: int
    draining: bool
    version: str | None
    code: str | None
    alerts: int
    cordoned: bool
    drain_deadline: At | None
    marked_at: At | None
    mark_reason: str | None
    jobs_left: int
    drained: bool
    spot: bool
    leaving: bool
    departure: Departure | None


class Journal(TypedDict):
    commit_index: int
    applied_index: int
    lag: int
    snapshot_index: int


class LoopRecord(TypedDict):
    running: bool
    last_run_time: At | None
    runs: int
    errors: int
    last_error: str | None
    last_error_at: At | None
    interval_seconds: float
    stats: dict[str, int | float]


class Host(TypedDict):
    """Facts about the machine that seldom change."""

    cpus: int | None
    memory_mb: int
    python: str
    kernel: str
    machine: str
    uid: int


class BriefStatus(TypedDict):
    """One node, in brief."""

    node_id: str
    cluster_id: Annotated[str | None, says("null: it belongs to none yet")]
    role: Role
    leader_id: str | None
    term: int
    voters: list[str]
    learners: Annotated[list[str], says("standbys, and nodes that are becoming voters")]
    alive_peers: int
    total_peers: int
    uptime_seconds: float
    version: str
    time: Annotated[At, says("by its own clock")]
    disk_free_mb: Annotated[int | None, says("under its data directory; null: not measured yet")]
    traces: Annotated[
        dict[str, int] | None,
        says("traces of jobs: how many were sent, dropped, failed to be sent; null: tracing is off"),
    ]
    host: Host
    journal: Journal
    not_ready: Annotated[str | None, says("why GET /ready answers 503; null: it is ready")]
    unreached_voters: Annotated[
        list[str] | None,
        says(
            "voters without a connection to this one, while there is no leader; null: there is one, or it is no voter"
        ),
    ]
    as_of: AsOf


class Status(BriefStatus):
    """Everything about one node, and its queue."""

    peers: Annotated[dict[str, NodeRecord], says("members by id, with this node")]
    loops: dict[str, LoopRecord]
    work_queue: Annotated[
        QueueFigures | QueueStatus | None,
        says("has as_of if it comes from another node; null: no node with a copy of the queue could be asked"),
    ]


class GpuHistory(TypedDict):
    """The history of a GPU, sample by sample; null where it was missing."""

    uuid: str
    model: str
    memory_mb: int
    utilization: Annotated[list[float | None], says("per cent")]
    memory_used_mb: list[int | None]


class NodeHistory(TypedDict):
    """The history of a node, sample by sample."""

    node: str
    interval_seconds: float
    at: Annotated[list[float], says("unix seconds of each sample, the oldest first")]
    cpu_percent: list[float | None]
    memory_used_mb: list[int]
    memory_mb: int | None
    disk_free_mb: list[int | None]
    running_jobs: list[int]
    gpus: list[GpuHistory]


class VoterRecord(TypedDict):
    """A voter or learner. Fields after `leads` are what the leader knows of the others."""

    node: str
    disk: str
    state: Annotated[str, says("alive, suspect, dead, left; another disk: its node has lost its disk; unknown")]
    leads: bool
    match_index: NotRequired[Annotated[int, says("the newest journal entry that it has")]]
    contact_age_seconds: NotRequired[float]
    ready: NotRequired[Annotated[bool, says("whether it could lead")]]
    priority: NotRequired[int]
    lost_entries: NotRequired[bool]
    diverged: NotRequired[bool]


class FaultTolerance(TypedDict):
    """Whether the cluster survives the failure of a voter."""

    failures: Annotated[int, says("how many more voters may fail before the queue stops")]
    pending: Annotated[bool, says("true: failures is 0 only until the nodes that are joining become voters")]
    warning: Annotated[str | None, says("why the cluster cannot survive a failure; null if it can")]


class Voters(TypedDict):
    cluster: str
    leader: str | None
    leader_since: At | None
    term: int
    last_index: int
    commit_index: int
    voters: list[VoterRecord]
    learners: list[VoterRecord]
    voter_target: int
    autopilot: Annotated[str, says("what the autopilot does now, or why it does nothing")]
    fault_tolerance: NotRequired[Annotated[FaultTolerance, says("absent if the leader runs an older release")]]


class Led(TypedDict):
    leader: str
    term: int


class Standing(TypedDict):
    """There was no leader, and this voter stands for election."""

    standing: str


class Cleaned(TypedDict):
    """What was deleted on a node."""

    node: str
    folders: Annotated[int, says("of ended jobs that were deleted")]
    free_mb: Annotated[int, says("of its disk now")]
