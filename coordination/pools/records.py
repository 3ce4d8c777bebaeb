"""What the journal stores about pools and their machines. Times are unix milliseconds."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

HOUR_MS = 3_600_000
CALL_SECONDS = 120.0


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferedResources:
    """What each machine of a pool is expected to offer. A `disk_mb` or `memory_mb` of 0 means that it is not known."""

    cpus: float
    memory_mb: int = 0
    disk_mb: int = 0
    gpus: int = 0
    gpu_model: str = ""
    gpu_memory_mb: int = 0
    compute_capability: str = ""
    labels: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Losses:
    """The machines that a pool has paid for in vain since its last success (`coordination.pools.losses`)."""

    rounds: int = 0
    round_ms: int = 0  # when the first machine of the last round failed
    requested_ms: int = 0  # of the newest of these machines
    machines: int = 0
    cost: float = 0.0
    reasons: list[str] = field(default_factory=list)  # the last few, newest first
    has_paused: bool = False  # the pool is paused because of them, and not by an admin


@dataclass(frozen=True, slots=True, kw_only=True)
class MachinePool:
    name: str
    provider: str
    resources: OfferedResources
    max_nodes: int
    options: dict[str, Any] = field(default_factory=dict)  # the provider's own
    secrets: dict[str, str] = field(default_factory=dict)  # variable for the provider -> name of the secret
    owner: str | None = None  # the admin whose secrets these are
    node: dict[str, Any] = field(default_factory=dict)  # how a machine installs and configures its node
    idle_seconds: float = 600.0
    join_seconds: float = 900.0  # how long a machine may take to join, without the time in the provider's queue
    wall_seconds: float | None = None  # how long a machine lasts, if the provider ends it
    notice_seconds: float = 0.0  # how long before that its node starts to leave
    price_per_hour: float = 0.0
    budget: float | None = None
    trusted: bool = True  # its new machines get the cluster token, and not a worker's credential
    paused: bool = False
    removing: bool = False
    # The leader maintains the remaining fields.
    label: str = ""  # of the cluster that has requested its machines
    spent: float = 0.0  # by the machines that were released
    start_seconds: float = 0.0  # how long the last machine took to join, without the time in the provider's queue
    failures: int = 0  # machines in a row that did not join, or could not run the jobs that they were requested for
    failed_ms: int = 0
    error: str = ""  # why the last of them failed
    cannot_confine: bool = False  # its last machines could not confine members' jobs
    is_open: bool = False  # its last machines were not closed hosts
    losses: Losses = field(default_factory=Losses)

    @property
    def up_seconds(self) -> float:
        """The time limit of a request for a machine. Only a script may wait until the machine has started."""
        return self.join_seconds if self.provider == "command" else min(self.join_seconds, CALL_SECONDS)


class MachineState(StrEnum):
    REQUESTED = "requested"  # the intent is committed, and the provider may or may not have received it
    STARTING = "starting"  # the provider has the machine, and its node has not joined
    READY = "ready"
    LEAVING = "leaving"  # its node hands over its jobs and files
    RELEASING = "releasing"  # the provider is asked to delete it, until it is not listed any more
    RELEASED = "released"

    @property
    def is_coming(self) -> bool:
        return self in (MachineState.REQUESTED, MachineState.STARTING)


@dataclass(frozen=True, slots=True, kw_only=True)
class RentedMachine:
    name: str
    pool: str
    state: MachineState = MachineState.REQUESTED
    requested_ms: int
    started_ms: int | None = None  # when it began to cost money; None while it is in the provider's queue
    joined_ms: int | None = None
    released_ms: int | None = None
    settled_ms: int = 0  # until then, a machine that the provider does not list may still appear
    price_per_hour: float = 0.0
    gpus: int = 0
    trusted: bool = True  # as its pool was when it was requested
    token_digest: str = ""  # the SHA-256 of its join token, until that is used
    report_digest: str = ""  # the SHA-256 of the key of its reports; empty if it sends none
    step: str = ""  # the last step of joining that it has reported
    failure: str = ""  # why it cannot join, as it has reported
    reason: str = ""  # why it is leaving or was released

    def hours(self, now_ms: int) -> float:
        if self.started_ms is None:
            return 0.0
        return max((now_ms if self.released_ms is None else self.released_ms) - self.started_ms, 0) / HOUR_MS

    def cost(self, now_ms: int) -> float:
        return self.hours(now_ms) * self.price_per_hour


class Presence(StrEnum):
    QUEUED = "queued"  # the provider has no capacity for it yet
    RUNNING = "running"
    ENDED = "ended"  # its node will not run again, but there is something left to delete


@dataclass(frozen=True, slots=True)
class Listed:
    """A machine as its provider lists it. `message` is the provider's explanation, for users."""

    presence: Presence = Presence.RUNNING
    message: str = ""
    is_providers_doing: bool = False  # it ended because the provider reclaimed it or never ran it
    may_be_stuck: bool = False  # it is queued for a reason that waiting may not remove
