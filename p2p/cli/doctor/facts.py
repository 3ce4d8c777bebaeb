"""The facts that `asking` and `machine` collect for the checks. A value of an unexpected type counts as missing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from coordination.findings.finding import Finding
from p2p.cli.output.status_rows import AlertRow, GpuRow


class ContactOutcome(StrEnum):
    """The outcome of a request to a node."""

    ANSWERED = "answered"
    REFUSED = "refused"  # the host is up, but nothing listens
    SILENT = "silent"  # no connection in time
    NO_ROUTE = "no route"  # no route to the address, or an unknown name
    HANGS = "hangs"  # a program listens but does not respond
    TLS = "tls"  # the client and the node disagree about TLS or the CA
    NOT_A_NODE = "not a node"  # another program responds


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockOffset:
    """How many seconds a node's clock is ahead of this machine's, and the uncertainty of that."""

    ahead: float
    margin: float


@dataclass(frozen=True, slots=True, kw_only=True)
class LoopFacts:
    running: bool
    since_turn: float | None  # seconds since its last iteration began, by the node's own clock
    interval: float | None
    errors: int = 0
    last_error: str | None = None
    since_error: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonFacts:
    state: str
    last_error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SelfReport:
    """What a node reports about itself."""

    node: str
    cluster: str | None = None
    leader: str | None = None
    term: int = 0
    voters: tuple[str, ...] = ()
    version: str | None = None
    is_too_old: bool = False
    uptime: float = 0.0
    not_ready: Finding | None = None
    clock: ClockOffset | None = None
    disk_free_mb: int | None = None
    loops: dict[str, LoopFacts] = field(default_factory=dict)
    daemons: dict[str, DaemonFacts] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Visit:
    """The result of querying a member's advertised address. `token`: whether it accepted our token, None if unknown."""

    outcome: ContactOutcome
    why: str = ""
    report: SelfReport | None = None
    token: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ExaminedMember:
    """A node as the queried node sees it, and the result of contacting it directly."""

    node: str
    state: str
    role: str = "worker"
    address: str | None = None
    last_seen_age: float | None = None
    version: str | None = None
    code: str | None = None  # digest of the installed code
    works: bool = False
    gpus: tuple[GpuRow, ...] = ()
    gpu_error: str | None = None
    gpus_left_out: str | None = None
    cannot_confine: str = ""  # why
    confinement_gaps: tuple[str, ...] = ()  # what a member's job can still do there
    confinement_problems: tuple[str, ...] = ()
    runner_differences: tuple[str, ...] = ()
    draining: bool = False
    spot: bool = False
    in_pool: bool = False
    cordoned: bool = False
    mark_reason: str | None = None
    network: Mapping[str, float | None] = field(default_factory=dict)  # as in ``/nodes``
    visit: Visit | None = None  # None: it was not visited


@dataclass(frozen=True, slots=True, kw_only=True)
class VoterFacts:
    """A voter or learner as the leader sees it."""

    node: str
    state: str
    leads: bool = False
    learner: bool = False
    lag: int | None = None
    contact_age: float | None = None
    ready: bool = True
    lost_entries: bool = False
    diverged: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class VotersFacts:
    voters: tuple[VoterFacts, ...]
    leader_for: float | None = None  # seconds, by the local clock
    sites: dict[str, tuple[str, ...]] = field(default_factory=dict)  # their live nodes


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFacts:
    pending: int = 0
    active_workers: int = 0
    stalled: int = 0
    healthy: bool = True
    message: str = ""
    breaches: tuple[str, ...] = ()
    consistency: str = ""
    age: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingJob:
    id: str
    why: Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveFacts:
    description: str
    behind_seconds: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfinementFacts:
    is_on: bool
    members: int = 0
    trusted_pools: tuple[str, ...] = ()
    unconfined_jobs: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PopulatorFacts:
    reasons: dict[str, str]  # why jobs are or are not added, by kind and loop
    problems: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportedDifference:
    says: str
    fix: str
    alert: str | None = None  # None: it is only for information


@dataclass(frozen=True, slots=True, kw_only=True)
class DriftFacts:
    differences: tuple[ReportedDifference, ...] = ()
    not_compared: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """All facts that were collected through one node. None: unknown."""

    on_member: bool  # doctor runs on a member's machine
    asked: SelfReport
    members: tuple[ExaminedMember, ...] = ()
    not_visited: int = 0
    token_given: bool = False
    token: bool | None = None  # whether the queried node accepted the token
    voters: VotersFacts | None = None
    queue: QueueFacts | None = None
    pending: tuple[PendingJob, ...] | None = None
    alerts: tuple[AlertRow, ...] = ()
    archive: ArchiveFacts | None = None
    confinement: ConfinementFacts | None = None
    populator: PopulatorFacts | None = None
    drift: DriftFacts | None = None
    slow_nodes: dict[str, str] = field(default_factory=dict)  # the evidence, by node
    elections: int | None = None  # changes of leader in the last ten minutes
    term_later: int | None = None
    unanswered: tuple[str, ...] = ()  # endpoints that did not respond
