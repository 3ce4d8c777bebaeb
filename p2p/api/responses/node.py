"""Responses about nodes, members and voters."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says
from p2p.api.responses.queue import QueueFigures, QueueStatus

Role = Annotated[
    Literal["leader", "follower", "worker"], says("follower: a voter that is not the leader; worker: not a voter")
]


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
    """A process that holds GPU memory."""

    pid: int
    name: str | None
    memory_mb: int | None
    job: Annotated[str | None, says("the running job that owns the process, if any")]


class GpuRecord(TypedDict):
    """A GPU. The live readings, from `free_mb` on, are only returned by the GPU's own node."""

    uuid: str
    model: str
    memory_mb: int
    compute_capability: str
    numa_node: Annotated[int, says("-1 if unknown")]
    links: list[Any]
    parent: Annotated[str | None, says("for a MIG instance, the uuid of its GPU")]
    healthy: bool
    why: Annotated[str | None, says("why the GPU is unhealthy")]
    free_mb: NotRequired[Annotated[int, says("memory available to a new job")]]
    used_mb: NotRequired[int | None]
    utilization: NotRequired[Annotated[float | None, says("percent")]]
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
    pid: NotRequired[Annotated[int, says("process id of the node")]]
    start: NotRequired[Annotated[str, says("shell command that restarts the node; empty if there is none")]]


class NodeRecord(TypedDict):
    """A cluster member, as seen by the responding node."""

    state: Literal["alive", "suspect", "dead", "left"]
    address: Annotated[str | None, says("null for an outbound-only node")]
    role: Role
    last_seen_age: Annotated[float | None, says("seconds")]
    resources: Annotated[Resources | None, says("null: not known yet")]
    gpu_free_gb: int | None
    gpu_use: Annotated[float | None, says("mean GPU utilization in percent, rounded to tens")]
    running_jobs: int
    draining: bool
    leaving: Annotated[bool, says("whether the node has a spot notice or is drained for removal")]
    spot: Annotated[bool, says("whether the node is marked as a short-lived machine")]
    pool: Annotated[str | None, says("the pool that started the node; null for the cluster's own nodes")]
    version: str | None
    code: Annotated[str | None, says("digest of the node's code; null for older releases")]
    alerts: Annotated[int, says("number of active alerts on the node")]


class Departure(TypedDict):
    """The work that a leaving node still has to hand over."""

    safe_to_stop: Annotated[bool, says("whether the machine can be destroyed without loss")]
    remaining: Annotated[list[str], says("the reasons why it is not safe to stop")]
    blocked: Annotated[bool, says("whether an operator has to act, for example because no node has free space")]
    vote: Annotated[bool, says("whether the cluster still needs its vote")]
    jobs: int
    files: Annotated[int, says("files that lack copies on the nodes that stay")]
    bytes: Annotated[int, says("total size of those files")]


class MarkedNode(NodeRecord):
    """A member with its cordon and drain state, if the queue or a copy of it is readable."""

    cordoned: NotRequired[bool]
    drain_deadline: NotRequired[At | None]
    marked_at: NotRequired[At | None]
    mark_reason: NotRequired[str | None]
    jobs_left: NotRequired[int]
    drained: NotRequired[Annotated[bool, says("whether the drain is complete, so the node can be restarted")]]
    departure: NotRequired[Annotated[Departure | None, says("null: the node is not leaving")]]


class Nodes(TypedDict):
    nodes: Annotated[dict[str, MarkedNode], says("members by id")]
    as_of: AsOf


CertificateOutcome = Annotated[
    Literal["locked", "shared", "unknown"] | None,
    says("whether the node's certificate is locked out too, or else why not; null without TLS"),
]


class LockOut(TypedDict):
    locked: Annotated[bool, says("false while a voter runs an older release")]
    certificate: CertificateOutcome
    warnings: Annotated[list[str], says("what the lock-out does not prevent")]


class NodeRemoved(TypedDict):
    node: str
    lock_out: LockOut


class NodeReadmitted(TypedDict):
    node: str
    was_removed: bool


class RemovedNode(TypedDict):
    removed_at: At
    by: Annotated[str | None, says("the user who removed it, if that is known")]
    certificate: CertificateOutcome


class RemovedNodes(TypedDict):
    removed: Annotated[dict[str, RemovedNode], says("the nodes that are locked out, by id")]


class PreparedToken(TypedDict):
    nodes: Annotated[list[str], says("the nodes that have the new token")]
    missed: Annotated[list[str], says("the nodes that are down")]


class ActivatedToken(PreparedToken):
    old_valid_until: At


class Mark(TypedDict, total=False):
    """A node's cordon and drain state after a change. The other fields are present only for a member."""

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
    pool: str | None
    leaving: bool
    departure: Departure | None
    lock_out: Annotated[LockOut, says("only after a drain that declares the node gone")]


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
    """A summary of one node's status."""

    node_id: str
    cluster_id: Annotated[str | None, says("null until the node belongs to a cluster")]
    role: Role
    leader_id: str | None
    term: int
    voters: list[str]
    learners: Annotated[list[str], says("standbys, and nodes that are becoming voters")]
    alive_peers: int
    total_peers: int
    uptime_seconds: float
    version: str
    time: Annotated[At, says("the node's clock, in unix seconds")]
    disk_free_mb: Annotated[int | None, says("free space on the data disk; null until measured")]
    traces: Annotated[
        dict[str, int] | None,
        says("numbers of job traces that were sent, dropped or failed; null if tracing is off"),
    ]
    host: Host
    journal: Journal
    not_ready: Annotated[str | None, says("why GET /ready returns 503; null if the node is ready")]
    unreached_voters: Annotated[
        list[str] | None,
        says("voters that this voter cannot reach; null if there is a leader or this node is not a voter"),
    ]
    as_of: AsOf


class Status(BriefStatus):
    """The full status of one node, including the queue."""

    peers: Annotated[dict[str, NodeRecord], says("members by id, including this node")]
    loops: dict[str, LoopRecord]
    work_queue: Annotated[
        QueueFigures | QueueStatus | None,
        says("includes as_of if it comes from another node; null if no copy of the queue is reachable"),
    ]


class GpuHistory(TypedDict):
    """The samples of one GPU. A value is null where the GPU was missing."""

    uuid: str
    model: str
    memory_mb: int
    utilization: Annotated[list[float | None], says("percent")]
    memory_used_mb: list[int | None]


class NodeHistory(TypedDict):
    """A node's resource usage over time. Each list has one value per sample."""

    node: str
    interval_seconds: float
    at: Annotated[list[float], says("time of each sample in unix seconds, oldest first")]
    cpu_percent: list[float | None]
    memory_used_mb: list[int]
    memory_mb: int | None
    disk_free_mb: list[int | None]
    running_jobs: list[int]
    gpus: list[GpuHistory]


class VoterRecord(TypedDict):
    """A voter or learner. The fields after `leads` are the leader's view of the other nodes."""

    node: str
    disk: str
    state: Annotated[str, says("alive, suspect, dead, left, unknown, or `another disk` if the node lost its disk")]
    leads: bool
    match_index: NotRequired[Annotated[int, says("index of its newest journal entry")]]
    contact_age_seconds: NotRequired[float]
    ready: NotRequired[Annotated[bool, says("whether it could become leader")]]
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
    autopilot: Annotated[str, says("the autopilot's current action, or why it is idle")]
    fault_tolerance: NotRequired[Annotated[FaultTolerance, says("absent if the leader runs an older release")]]


class Led(TypedDict):
    leader: str
    term: int


class Standing(TypedDict):
    """There was no leader, so this voter started an election."""

    standing: str


class Cleaned(TypedDict):
    """The result of freeing disk space on a node."""

    node: str
    folders: Annotated[int, says("number of finished jobs' directories that were deleted")]
    cache_freed_bytes: NotRequired[Annotated[int, says("size of the caches that were deleted")]]
    cache_bytes: NotRequired[Annotated[int, says("size of the caches afterwards")]]
    free_mb: Annotated[int, says("free disk space afterwards")]
