# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
# ruff: noqa: I001
from coordination.findings.diagnosis import Diagnosis
from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.compound_fields import GitState
from coordination.jobs.experiments.timeline import Timeline
from coordination.jobs.records import AtRisk
from coordination.jobs.records import ComponentRow
from coordination.jobs.records import DroppedSnapshot
from coordination.jobs.records import FilesDeleted
from coordination.jobs.records import HowFar
from coordination.jobs.records import Input
from coordination.jobs.records import JobNotification
from coordination.jobs.records import JobSnapshot
from coordination.jobs.records import LeftByMembers
from coordination.jobs.records import LeftFiles
from coordination.jobs.records import Member
from coordination.jobs.records import MissingTree
from coordination.jobs.records import ReceivedSource
from coordination.jobs.records import Rung
from coordination.jobs.records import SavedFiles
from coordination.jobs.records import StandIn
from coordination.jobs.records import StateCounts
from coordination.jobs.records import StoringMember
from coordination.jobs.records import Transition
from coordination.jobs.records import WarningDetails
from coordination.responses import AsOf
from typing import Any
from typing import Literal
from typing_extensions import TypedDict

_Sources = TypedDict("_Sources", {"from": dict[str, ReceivedSource]}, total=False)

class AnyRecord(_Sources, total=False):
    id: str
    number: int
    kind: str
    state: str
    priority: int
    group: str
    requires: dict[str, Any]
    placement_hints: dict[str, Any]
    worker: str | None
    attempt: int
    failed_attempts: int
    uncounted_attempts: list[int]
    max_attempts: int
    retry_backoff_seconds: float
    timeout_seconds: float | None
    array: Any
    no_retry_exit_codes: list[str]
    token: int
    gpus: list[str]
    revived: list[str]
    resumed_with: list[str]
    unconfined_on: list[str]
    confined_because: str
    definition_version: int
    stands_in_for: str
    published: int
    kept: Literal["written", "none"]
    recurring: bool
    not_published: str
    outputs: list[LeftFiles]
    files_deleted: FilesDeleted
    depends_on: list[str]
    unique_key: str | None
    not_before: float | None
    created_at: float
    claimed_at: float | None
    started_at: float | None
    finished_at: float | None
    reason: str | None
    stopped_early: bool
    rungs: list[Rung]
    error: str | None
    failure: str | None
    not_retried: list[WarningDetails]
    next_step: str | None
    warning_details: list[WarningDetails]
    warnings: list[str]
    exit_code: int | None
    result: Any
    checkpoint: Any
    why_pending: str
    diagnosis: Diagnosis
    progress: Any
    how_far: HowFar | None
    last_sign_of_life_seconds: float
    storing: list[StoringMember]
    at_risk: AtRisk
    ready: bool
    ready_port: int | None
    why_not_ready: str | None
    stand_in: StandIn
    replicas: list[StandIn]
    members: list[Member]
    components: list[ComponentRow]
    stopping_on: list[str]
    missing_files: list[MissingTree]
    notifications: list[JobNotification]
    timeline: Timeline
    history: list[Transition]
    as_of: AsOf
    restart_crashes: bool
    long_logs: bool
    piped_logs: bool
    cache: bool
    nodes: int
    env: dict[str, str]
    secrets: dict[str, str]
    trusted_only: bool
    confine: bool
    cwd: str | None
    grace_seconds: float
    lost_after_seconds: float | None
    fence: Literal["attempt", "strict"]
    on_hang: Literal["warn", "restart", "resume"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: str | None
    image: str | None
    image_mode: Literal["plain", "docker", "no-entrypoint"]
    environment: str | None
    setup: str | None
    setup_depends: list[str]
    links: dict[str, str]
    not_sent: dict[str, list[str]]
    env_files: dict[str, str]
    project: str | None
    git: GitState | None
    rerun_of: str | None
    follow: dict[str, str]
    publish: str | None
    publish_if: str | dict[str, dict[str, float]] | None
    output_paths: list[str]
    resume_with: list[str]
    restore: Literal["all", "own"]
    metrics: dict[str, str]
    stdin: str | None
    folder: bool
    preemptible: bool
    notify: list[str]
    name: str | None
    user: str | None
    stop_early: str | None
    service: bool
    port: int | None
    ready_path: str | None
    share: list[str]
    component: ComponentField | None
    interactive: bool
    idle_seconds: float | None
    command: list[str]
    params: dict[str, Any]
    inputs: dict[str, Input]
    slurm: dict[str, Any] | None
    unfinished_dependencies: int
    awaits: list[str]
    snapshot: JobSnapshot | None
    earlier_snapshots: list[JobSnapshot]
    dropped_snapshots: list[DroppedSnapshot]
    checkpoints: list[SavedFiles]
    pinned: bool
    fetched_at: float
    files_expire_at: float
    image_digest: str
    image_id: str
    samples: int
    seed: int
    count: int
    counts: StateCounts
    made: int
    to_come: int
    at_once: int | None
    stopped_early_count: int
    seconds_left: float | None
    grid: dict[str, list[str] | str] | list[dict[str, str]]
    left: LeftByMembers
