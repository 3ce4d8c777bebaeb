# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from typing_extensions import TypedDict

from coordination.jobs.compound_fields import GitState

CONVERTED: tuple[str, ...]
TYPES: dict[str, Any]

class SentFields:
    params: Mapping[str, str | bool | int | float]
    env: Mapping[str, str]
    secrets: Mapping[str, str]
    cwd: str | None
    grace_seconds: float
    fence: Literal["attempt", "strict"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: str | None
    image: str | None
    environment: str | None
    setup: str | None
    setup_depends: Sequence[str]
    links: Mapping[str, str]
    not_sent: Mapping[str, Sequence[str]]
    git: GitState | None
    output_paths: Sequence[str]
    resume_with: Sequence[str]
    metrics: Mapping[str, str]
    stdin: str | None
    folder: bool
    name: str | None
    user: str | None
    stop_early: str | None
    service: bool
    port: int | None
    ready_path: str | None
    interactive: bool
    idle_seconds: float | None

class StoredFields(TypedDict):
    params: dict[str, str | bool | int | float]
    cache: bool
    nodes: int
    env: dict[str, str]
    secrets: dict[str, str]
    cwd: str | None
    grace_seconds: float
    lost_after_seconds: float | None
    fence: Literal["attempt", "strict"]
    signal: Literal["main", "group"]
    cuda_devices: Literal["uuid", "index"]
    working_dir: str | None
    image: str | None
    environment: str | None
    setup: str | None
    setup_depends: list[str]
    links: dict[str, str]
    not_sent: dict[str, list[str]]
    git: GitState | None
    rerun_of: str | None
    publish: str | None
    output_paths: list[str]
    resume_with: list[str]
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
    interactive: bool
    idle_seconds: float | None
