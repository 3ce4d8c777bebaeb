"""What snapshots need to know about an attempt, and the few things that they report back.

The worker's `LocalJob` satisfies `SnapshotJob`, and documents each member. This package cannot import that class, so
these protocols are the complete list of what it uses.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypeVar

from p2p.job_folder.image_layout import ImageJob, ImageSpec

if TYPE_CHECKING:
    from coordination.queue.failed_attempts import FailedAttempt
    from p2p.system.job_user import JobUser
    from p2p.system.reach import Reach

T = TypeVar("T")


class SnapshotJob(ImageJob, Protocol):
    """One attempt of a job on this node."""

    id: str
    attempt: int
    directory: str  # its `folder`
    user: JobUser | None
    reach: Reach | None
    started_ms: int | None

    @property
    def spec(self) -> SnapshotJobSpec: ...
    @property
    def ended(self) -> bool: ...
    @property
    def rank(self) -> int: ...
    @property
    def nodes(self) -> int: ...
    @property
    def is_restricted(self) -> bool: ...
    @property
    def outputs_folder(self) -> Path: ...
    @property
    def checkpoints_folder(self) -> Path: ...
    @property
    def preparation(self) -> _Preparation: ...
    @property
    def protection(self) -> _Protection: ...
    @property
    def resumption(self) -> _Resumption: ...

    def act(self, work: Callable[..., T], *arguments: Any, reads: Path | None = None, writes: Path | None = None) -> T:
        """Calls `work` *on the job's behalf*, that is, with the job's own rights to files. Blocks."""

    def seen_paths(self) -> list[str]:
        """The absolute paths at which the job's program has seen its folder."""

    def reportable(self, text: str) -> str:
        """The text without the job's secrets."""


class SnapshotJobSpec(ImageSpec, Protocol):
    """The fields of a job that decide what its snapshots contain, and how they are restored."""

    working_dir: str | None
    project: str | None
    env: Mapping[str, str]
    env_files: Mapping[str, str]
    links: Mapping[str, str]
    setup: str | None
    image: str | None
    image_mode: Literal["plain", "docker", "no-entrypoint"]
    resume_with: Sequence[str]
    publish: str | None
    service: bool
    interactive: bool
    checkpoint: object
    starts_afresh: bool

    @property
    def snapshots(self) -> Sequence[Mapping[str, Any]]: ...
    @property
    def array(self) -> Mapping[str, Any] | None: ...
    @property
    def component(self) -> Mapping[str, Any] | None: ...
    @property
    def in_place_sources(self) -> Collection[object]: ...
    @property
    def keeps_written(self) -> bool: ...
    @property
    def follows(self) -> Collection[str]: ...
    @property
    def followed(self) -> Sequence[str]: ...
    @property
    def continues(self) -> bool: ...

    def failed_attempt(self, attempt: int) -> FailedAttempt | None: ...


class _Preparation(Protocol):
    @property
    def resume_arguments(self) -> Sequence[str]: ...


class _Protection(Protocol):
    """Where snapshots report what they have observed, so that the worker can estimate the work at risk."""

    def note_save(self, at: float, size: int) -> None: ...
    def note_capture(self, flawed_at: float) -> None: ...


class _Resumption(Protocol):
    """`new_work` sets `continues_from`, and `capture` sets `faults`."""

    has_own_checkpoint: bool
    continues_from: float
    faults: RestoredFaults


class RestoredFaults(NamedTuple):
    """Why the restored files keep the result from being whole, and the exit code of an earlier failure that stands."""

    problems: Sequence[str] = ()
    exit_code: int | None = None
