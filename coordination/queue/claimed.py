"""The result of a claim."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coordination.queue.failed_attempts import FailedAttempt
from coordination.queue.tables.files import Saved
from coordination.queue.tables.job_notes import UntrustedAttempts
from coordination.queue.tables.snapshots import Recorded


class Claimed(NamedTuple):
    """A claimed job, with what its worker needs to run it. `spec` is JSON."""

    id: str
    kind: str
    attempt: int
    token: int
    timeout_ms: int
    gpus: str | None
    spec: bytes
    requires: str  # its lane's text
    checkpoint: bytes | None  # JSON
    seq: int
    priority: int
    made_way: int  # how often the job was preempted
    saved: tuple[Saved, ...] = ()  # checkpoints with weights, the newest first
    snapshots: tuple[Recorded, ...] = ()  # to restore from, the best first
    array_seq: int = 0  # the number of its array, if it has one
    needs_gpu_indexes: bool = False  # an earlier attempt failed with `causes.GPU_UUIDS`
    repeated_for: tuple[str, ...] = ()  # see `retry.repetitions_in_force`
    windows: Mapping[str, Sequence[tuple[int, str, str]]] | None = None  # by path; see `versions.choosing`
    earlier_may_run: bool = False  # see `causes.may_still_run`
    earlier_errors: tuple[FailedAttempt, ...] = ()  # only with `snapshots`
    untrusted: UntrustedAttempts | None = None  # see `origins`
