"""One attempt on this node: its identity, its phase, its folders, and the `records` that the worker keeps about it."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeVar, cast

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.leader.permissions.job_secrets import SecretValues
from coordination.scheduling.fit import with_defaults
from p2p.access import job_credentials
from p2p.access.job_credentials import CredentialClaim
from p2p.job_folder import folder_paths
from p2p.job_folder.folder_layout import CHECKPOINTS, OUTPUTS, WORK
from p2p.runner.confinement import behalf
from p2p.runner.masking import Mask
from p2p.system.job_user import JobUser
from p2p.system.reach import Reach
from p2p.worker.attempt.job_spec import ClaimedSpec, Shape
from p2p.worker.attempt.phases import EDGES, ENDING, FINISHED, STARTED, Phase
from p2p.worker.attempt.protection import Protection
from p2p.worker.attempt.records import (
    AttemptGpuUse,
    AttemptOutcome,
    AttemptProgress,
    EnvironmentNotes,
    FollowingNotes,
    Heartbeat,
    ImageRemarks,
    Outside,
    Preparation,
    QuotaVerdict,
    Resumption,
)
from p2p.worker.confinement.site import UserConfinement
from p2p.worker.folders import overlays
from p2p.worker.gpu.accounting import GpuGrant
from p2p.worker.machine import job_environment
from p2p.worker.reports.pace import ReportRate

T = TypeVar("T")
Key = tuple[str, int]
NO_MASK = Mask()
NOTHING_PREPARED = Preparation()


class PulledImage(Protocol):
    """The pulled image of a job (`p2p.features.containers`)."""

    @property
    def shared(self) -> Sequence[str]:
        """The host's paths that the job uses, apart from its folder."""

    @property
    def default_command(self) -> Sequence[str]:
        """For a job without a command."""

    def places_in_folder(self, job: LocalJob) -> Sequence[str]:
        """The paths in the job's folder that are mounted, or created as mount points, with the node's rights."""

    def base_environment(self, job: LocalJob, node: Mapping[str, str]) -> Mapping[str, str]:
        """What the job gets in place of the environment that other jobs share."""

    def main_process(
        self, job: LocalJob, command: Sequence[str], env: Mapping[str, str], cwd: str, limit_mb: int
    ) -> tuple[list[str], dict[str, str], str]:
        """The command line and the environment that run `command` in a container, and the container's name."""


@dataclass(slots=True)
class LaunchSettings:
    """How the job's process sees its files. `start_specs` applies it.

    Several preparing steps build on each other's entries here: the working directory, the environment, the image and
    the restored snapshot. They run one at a time, and all of them have finished before `start_specs` reads it.
    """

    mounts: list[overlays.OverlayMount] = field(default_factory=list)  # of its inputs and its environment
    view: folder_paths.FolderView | None = None  # the earlier paths of its folder, if its restored files name any
    variables: dict[str, str] = field(default_factory=dict)  # that activate its prepared environment
    command: list[str] | None = None  # replaces its own, if its prepared environment needs other options
    container: PulledImage | None = None
    image_files: Mapping[bytes, tuple[int, int]] | None = None  # see `image_layout.image_files`


@dataclass(slots=True, kw_only=True)
class LocalJob:
    id: str
    attempt: int
    spec: ClaimedSpec
    directory: str  # a string, because building a Path costs a tenth of the node's work for a short job
    user: JobUser | None = None  # that it runs as, unless that is the node's; its files are accessed as this user
    confinement: UserConfinement | None = None  # of a job that is `spec.confined`
    reach: Reach | None = None  # of a job that is `spec.confined`; the node accesses nothing else on its behalf
    secrets: SecretValues | None = None  # once the leader has sent them
    masked_values: Sequence[str] = field(default=(), repr=False)  # its secrets, and some of its credentials
    mask: Mask = NO_MASK  # of those and of P2P_TOKEN, for everything that the node reads from the job
    phase: Phase = Phase.CLAIMED  # changed only by `enter`
    doing: str = ""  # the step of its preparation, such as "running its setup"
    started_ms: int | None = None  # of its main process
    pid: int | None = None
    stop_reason: str | None = None  # a message, if this node stops the attempt itself; only `stopping` sets it
    met_full_disk: bool = False  # its node's disk was full when it finished; only `full_disk` sets it
    log_warnings: Sequence[JobWarning] = ()  # if its logs could not be stored in time; only `job_logs` sets it

    preparation: Preparation = NOTHING_PREPARED
    launch: LaunchSettings = field(default_factory=LaunchSettings)
    environment: EnvironmentNotes = field(default_factory=EnvironmentNotes)
    image_remarks: ImageRemarks = field(default_factory=ImageRemarks)
    following: FollowingNotes = field(default_factory=FollowingNotes)
    gpu_use: AttemptGpuUse = field(default_factory=AttemptGpuUse)
    heartbeat: Heartbeat = field(default_factory=Heartbeat)
    progress: AttemptProgress = field(default_factory=AttemptProgress)
    protection: Protection = field(default_factory=Protection)
    resumption: Resumption = field(default_factory=Resumption)
    outside: Outside = field(default_factory=Outside)
    pace: ReportRate | None = None  # once its metrics have been read
    quota: QuotaVerdict = field(default_factory=QuotaVerdict)
    outcome: AttemptOutcome = field(default_factory=AttemptOutcome)
    paused_at: float = -math.inf  # monotonic; when the last pause of any of its processes ended
    pausing: threading.Lock = field(default_factory=threading.Lock, compare=False)  # see `Pauser`
    # Cached, because they are read whenever any job starts or finishes.
    key: Key = field(init=False)
    shape: Shape = field(init=False)
    gpus: tuple[str, ...] = field(init=False)
    _paths: dict[str, Path] = field(init=False, default_factory=dict, compare=False, repr=False)

    def __post_init__(self) -> None:
        self.key, self.gpus = (self.id, self.attempt), tuple(self.spec.gpus)
        self.shape = cast("Shape", with_defaults(self.spec.requires))
        if self.confinement is not None:  # also for the copy that a build makes, which has another directory
            self.reach = self.confinement.reach(self.directory)

    def enter(self, phase: Phase) -> None:
        """Makes a transition. One that is not in `EDGES` is a bug."""
        assert (self.phase, phase) in EDGES, f"attempt {self.key}: {self.phase} -> {phase} is not a transition"
        self.phase = phase

    @property
    def is_running(self) -> bool:
        return self.phase in STARTED

    @property
    def is_ending(self) -> bool:
        """Whether it has ended, or the runner was asked to stop it over the current connection."""
        return self.phase in ENDING

    @property
    def ended(self) -> bool:
        return self.phase in FINISHED

    @property
    def moves_files(self) -> bool:
        """Whether its start or its result is waiting for a file transfer."""
        return self.phase in (Phase.PREPARING, Phase.STORING)

    @property
    def folder(self) -> Path:
        return self._path("")

    def _path(self, name: str) -> Path:
        if name not in self._paths:
            self._paths[name] = self.folder / name if name else Path(self.directory)
        return self._paths[name]

    def make_folder(self) -> None:
        """Blocks. Raises OSError."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self.user is not None:
            self.user.make_folder(self.folder)
        if self.confinement is not None:
            self.confinement.make_folders()

    def act(self, work: Callable[..., T], *arguments: Any, reads: Path | None = None, writes: Path | None = None) -> T:
        """Calls `work` with the job's own rights to files (`behalf.run`). A confined job's reach is extended by a
        folder of the node that the work `reads` or `writes`. Blocks."""
        if (reach := self.reach) is not None and (reads or writes):
            read, write = ([os.path.realpath(path)] if path else [] for path in (reads, writes))
            reach = Reach((*reach.read, *read), (*reach.write, *write))
        return behalf.run(self.user, reach, work, *arguments)

    def secrets_in(self, env: Mapping[str, str]) -> tuple[str, ...]:
        """The values to mask in the output of its process with this environment: its secrets and its credential."""
        values = tuple(self.masked_values)
        return (*values, credential) if (credential := env.get(job_credentials.VARIABLE)) else values

    def reportable(self, text: str) -> str:
        """The text without the job's secrets, and with escapes for the bytes of a file name that are not UTF-8."""
        return self.mask.text(text).encode(errors="backslashreplace").decode()

    def masked(self, warnings: Iterable[JobWarning]) -> list[JobWarning]:
        """Every warning passes through this before it leaves the node."""
        return [job_warnings.masked(warning, self.reportable) for warning in warnings]

    @property
    def is_restricted(self) -> bool:
        """Whether it has fewer rights than the node. Then none of its files may be a hard link to the node's."""
        return self.user is not None or self.spec.confined

    @property
    def confined_user(self) -> str:
        """The owner of a confined job, whose caches are separate. Otherwise empty."""
        return (self.spec.user or "?") if self.spec.confined else ""

    def seen_paths(self) -> list[str]:
        """See `folder_paths.read`."""
        return folder_paths.read(self.folder, is_confined=self.reach is not None)

    @property
    def home(self) -> str | None:
        """The meaning of ``~``, or None for the home of the node's user."""
        if self.confinement is not None:
            return self.confinement.home
        return None if self.user is None else self.user.home

    @property
    def work(self) -> Path:
        """The private working directory of a job with uploaded files."""
        return self._path(WORK)

    @property
    def cwd(self) -> Path:
        """The directory in which the job's process starts. Its `output_paths` are relative to it."""
        chosen = self.chosen_cwd()
        if chosen and chosen == str(self.work):
            return self.work
        return Path(chosen or (self.directory if self.spec.folder else self.home or job_environment.home()))

    def chosen_cwd(self) -> str | None:
        """`cwd` as text, or None if no field of the job determines it."""
        spec = self.spec
        cwd = job_environment.folder(spec.cwd, self.home)
        if spec.working_dir:
            return str(self.work / cwd if cwd else self.work)
        if cwd is None and (spec.has_work_folder or spec.output_paths or spec.follows):
            return str(self.work)
        return cwd

    @property
    def host_folder(self) -> str:
        """Its working directory, or "" if that is private to the attempt."""
        cwd = self.chosen_cwd() if self.spec.cwd else None
        return cwd if cwd and cwd.startswith("/") and not f"{cwd}/".startswith(f"{self.directory}/") else ""

    @property
    def claim(self) -> CredentialClaim:
        """What its credential states."""
        return CredentialClaim(self.id, self.attempt, self.spec.token, self.spec.user)

    @property
    def outputs_folder(self) -> Path:
        return self._path(OUTPUTS)

    @property
    def checkpoints_folder(self) -> Path:
        return self._path(CHECKPOINTS)

    @property
    def gpu_grant(self) -> GpuGrant:
        shape = self.shape
        return GpuGrant(self.key, self.gpus, shape["gpu_memory_mb"], shape["gpu_share"], self.pid, self.folder)

    @property
    def gpus_since_ms(self) -> int | None:
        """When it got its GPUs, or None if that is unknown."""
        return self.gpu_use.given_ms or self.started_ms

    @property
    def gang_warnings(self) -> list[JobWarning]:
        gang = self.spec.gang
        warnings = []
        if gang is not None and "missing_route" in gang:
            warnings.append(job_warnings.NO_ROUTE(gang["missing_route"]))
        if gang is not None and "architectures" in gang:
            names = " and ".join(gang["architectures"])
            advice = self.spec.spelling.use("add", "--label", "arch=NAME")
            text = f"its nodes are {names}, so their packages may differ; to wait for equal ones, {advice}"
            warnings.append(job_warnings.MIXED_GANG(text))
        return warnings

    @property
    def needs_preparation(self) -> bool:
        """Whether it must wait for secrets, an image, files, other attempts or a confined job's GPU devices."""
        spec = self.spec
        is_needed = spec.has_work_folder or spec.may_be_restored or spec.secrets or spec.image or spec.component
        must_wait = is_needed or spec.earlier_may_run or (spec.confined and self.gpus)
        return bool(must_wait) and self.phase in (Phase.CLAIMED, Phase.PREPARING)

    @property
    def is_session(self) -> bool:
        """Whether a person works in the job's private working directory."""
        return self.spec.interactive and self.spec.has_work_folder and self.cwd.is_relative_to(self.work)

    @property
    def rank(self) -> int:
        """The rank among the members of a gang; 0 for any other job."""
        return self.spec.gang["rank"] if self.spec.gang else self.spec.rank

    @property
    def nodes(self) -> int:
        """The number of members of a gang; 1 for any other job."""
        return len(self.spec.gang["members"] if self.spec.gang else self.spec.members) or 1
