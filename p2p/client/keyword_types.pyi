# Generated from `JobSpec` by `python -m p2p.reference`. Do not edit.
from collections.abc import Mapping, Sequence
from os import PathLike
from typing import TypedDict

class Fields(TypedDict, total=False):
    gpus: int
    gpu_memory_mb: int | str
    gpu_model: str
    gpu_share: float
    min_compute_capability: str | float
    cpus: float
    memory_mb: int | str
    disk_mb: int | str
    labels: Mapping[str, str | float | bool]
    node: str
    not_labels: Mapping[str, str | float | bool]
    not_nodes: Sequence[str]
    anti_affinity: str
    routes: str
    priority: int
    group: str
    timeout_seconds: float | str
    max_attempts: int
    retry_backoff_seconds: float | str
    depends_on: Sequence[str] | str
    unique_key: str
    cache: bool
    not_before: float | str
    nodes: int
    env: Mapping[str, str | float | bool]
    secrets: Mapping[str, str] | Sequence[str] | str
    trusted_only: bool
    grace_seconds: float | str
    lost_after_seconds: float | str
    fence: str
    on_hang: str
    signal: str
    cuda_devices: str
    image: str
    image_mode: str
    environment: str
    setup: str | float | bool
    setup_depends: Sequence[str] | str
    inputs: Mapping[str, str] | Sequence[str] | str
    follow: Mapping[str, str]
    publish: str
    publish_if: str | Mapping[str, float | Mapping[str, float]]
    outputs: Sequence[str | PathLike[str]] | str | PathLike[str]
    resume_with: Sequence[str | float | bool] | str
    restore: str
    metrics: Mapping[str, str] | Sequence[str] | str
    folder: bool
    preemptible: bool
    no_retry_exit_codes: Sequence[int | str] | str | int
    grid: Mapping[str, Sequence[str | float | bool] | str | float | bool] | Sequence[Mapping[str, str | float | bool]]
    samples: int
    seed: int
    at_once: int
    notify: Sequence[str] | str
    name: str
    user: str
    stop_early: str
    service: bool
    port: int
    ready_path: str
    share: Sequence[str] | str
    from_: Mapping[str, Mapping[str, str] | str] | Sequence[str] | str
