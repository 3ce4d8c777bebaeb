# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
# ruff: noqa: I001
from collections.abc import Mapping, Sequence
from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.compound_fields import GitState
from typing import Any
from typing import Literal
from typing import NotRequired
from typing_extensions import TypedDict

CONVERTED: tuple[str, ...]
TYPES: dict[str, Any]

class SentFields:
    params: Mapping[str, str | bool | int | float]
    long_logs: bool
    piped_logs: bool
    cache: bool
    env: Mapping[str, str]
    secrets: Mapping[str, str]
    trusted_only: bool
    cwd: str | None
    grace_seconds: float
    fence: Literal["attempt", "strict"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: str | None
    image: str | None
    image_mode: Literal["plain", "docker", "no-entrypoint"]
    environment: str | None
    setup: str | None
    setup_depends: Sequence[str]
    links: Mapping[str, str]
    not_sent: Mapping[str, Sequence[str]]
    env_files: Mapping[str, str]
    project: str | None
    git: GitState | None
    follow: Mapping[str, str]
    publish: str | None
    publish_if: str | Mapping[str, Mapping[str, float]] | None
    output_paths: Sequence[str]
    resume_with: Sequence[str]
    restore: Literal["all", "own"]
    metrics: Mapping[str, str]
    stdin: str | None
    folder: bool
    name: str | None
    user: str | None
    stop_early: str | None
    service: bool
    port: int | None
    ready_path: str | None
    component: ComponentField | None
    interactive: bool
    idle_seconds: float | None

class SpecFields(TypedDict, total=False):
    params: dict[str, str | bool | int | float]
    restart_crashes: bool
    long_logs: bool
    piped_logs: bool
    cache: bool
    nodes: int
    env: dict[str, str]
    secrets: dict[str, str]
    trusted_only: bool
    confine: bool
    cwd: str
    grace_seconds: float
    lost_after_seconds: float
    fence: Literal["attempt", "strict"]
    on_hang: Literal["warn", "restart", "resume"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: str
    image: str
    image_mode: Literal["plain", "docker", "no-entrypoint"]
    environment: str
    setup: str
    setup_depends: list[str]
    links: dict[str, str]
    not_sent: dict[str, list[str]]
    env_files: dict[str, str]
    project: str
    git: GitState
    rerun_of: str
    follow: dict[str, str]
    publish: str
    publish_if: str | dict[str, dict[str, float]]
    output_paths: list[str]
    resume_with: list[str]
    restore: Literal["all", "own"]
    metrics: dict[str, str]
    stdin: str
    folder: bool
    preemptible: bool
    notify: list[str]
    name: str
    user: str
    stop_early: str
    service: bool
    port: int
    ready_path: str
    share: list[str]
    component: ComponentField
    interactive: bool
    idle_seconds: float

class RecordFields(TypedDict):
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

class ArrayFields(TypedDict):
    env: dict[str, str]
    working_dir: str | None
    image: str | None
    image_mode: Literal["plain", "docker", "no-entrypoint"]
    environment: str | None
    setup: str | None
    setup_depends: list[str]
    links: dict[str, str]
    git: GitState | None
    rerun_of: str | None
    follow: dict[str, str]
    output_paths: list[str]
    resume_with: list[str]
    notify: list[str]
    name: str | None
    user: str | None
    stop_early: str | None
    component: ComponentField | None

class ClaimedFields(TypedDict):
    long_logs: NotRequired[bool]
    piped_logs: NotRequired[bool]
    cache: NotRequired[bool]
    env: dict[str, str]
    secrets: NotRequired[dict[str, str]]
    trusted_only: NotRequired[bool]
    cwd: str | None
    grace_seconds: float
    fence: Literal["attempt", "strict"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: NotRequired[str]
    image: NotRequired[str]
    image_mode: NotRequired[Literal["plain", "docker", "no-entrypoint"]]
    environment: NotRequired[str]
    setup: NotRequired[str]
    setup_depends: NotRequired[list[str]]
    links: NotRequired[dict[str, str]]
    not_sent: NotRequired[dict[str, list[str]]]
    env_files: NotRequired[dict[str, str]]
    project: NotRequired[str]
    git: NotRequired[GitState]
    follow: NotRequired[dict[str, str]]
    publish: NotRequired[str]
    publish_if: NotRequired[str | dict[str, dict[str, float]]]
    output_paths: NotRequired[list[str]]
    resume_with: NotRequired[list[str]]
    restore: NotRequired[Literal["all", "own"]]
    metrics: NotRequired[dict[str, str]]
    stdin: str | None
    folder: NotRequired[bool]
    name: str | None
    user: str | None
    stop_early: NotRequired[str]
    service: NotRequired[bool]
    port: NotRequired[int]
    ready_path: NotRequired[str]
    component: NotRequired[ComponentField]
    interactive: NotRequired[bool]
    idle_seconds: NotRequired[float]
