"""Tracks the attempts on this node and the resources they leave free, and builds each attempt's `StartSpec`."""

from __future__ import annotations

import json
import logging
import math
import os
import shutil
import stat
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast

from config import secret_names, submitter
from config.settings import WorkerSettings
from coordination.jobs import provenance
from coordination.jobs.validation import MAX_DEPTH, nested_deeper
from coordination.jobs.values import resume_arguments
from coordination.jobs.values import slurm as slurm_spec
from coordination.leader.job_secrets import SecretValues
from coordination.reads import trace
from coordination.scheduling.fit import Offer, take, with_defaults
from p2p.access.job_credentials import Claim
from p2p.features.containers import launch
from p2p.features.containers.images import Images
from p2p.features.experiments import trackers as experiment_trackers
from p2p.raft.storage.room import is_full, take_room
from p2p.runner.client import StartSpec
from p2p.runner.environment import Environment
from p2p.runner.masking import Mask
from p2p.system.job_user import JobUser, acting
from p2p.system.portable import READ_NO_FOLLOW
from p2p.worker import folder_paths, job_environment, overlays, sources, thread_limits, user_processes
from p2p.worker.gpu.accounting import CpuWork, GpuGrant, ownership
from p2p.worker.gpu.devices import Gpu, Reading, free_mb, unattributed_mb
from p2p.worker.job_folders import JobFolders
from p2p.worker.job_spec import ClaimedSpec, Gang, Shape

log = logging.getLogger(__name__)

MAX_RESULT_BYTES = 1 << 20
MAX_PROGRESS_BYTES = 64 << 10
MAX_CHECKPOINT_BYTES = 64 << 10
CHECKPOINT_FILE = "checkpoint.json"
OUTPUTS = "outputs"  # in an attempt's folder; stored as its outputs
CHECKPOINTS = "checkpoints"  # in an attempt's folder; restored for the next attempt
SCARCE_MB = 256  # below this, a test write checks whether a job still fits
JOB_BYTES = 1 << 20
MAX_GAVE_BACK = 10_000
Key = tuple[str, int]
NO_MASK = Mask()


@dataclass(slots=True, kw_only=True)
class LocalJob:
    """One attempt on this node."""

    id: str
    attempt: int
    spec: ClaimedSpec
    directory: str  # a string, because building a Path costs a tenth of the node's work for a short job
    user: JobUser | None = None  # that it runs as, unless that is the node's; its files are accessed as this user
    given_ms: int | None = None  # when it got its GPUs; None if it was adopted after a restart
    started_ms: int | None = None
    pid: int | None = None  # of its main process
    ended_ms: int | None = None
    start_reported: bool = False
    ended: bool = False
    stop_requested: bool = False  # over the current connection to the runner
    stop_reason: str | None = None  # a message, if this node stops the attempt itself
    memory_excess_logged: bool = False
    progress_mtime_ms: int = 0
    cpu_work: CpuWork | None = None  # of a job with GPUs
    gpu_unattributed_mb: dict[str, int] = field(default_factory=dict)  # see `unattributed_mb`, when it was claimed
    progress_bad_mtime_ms: int = 0  # of a file that could not be read
    checkpoint_problem: str = ""  # why the current file is rejected
    snapshot_problem: str = ""  # why its newest files are in no snapshot
    unprotected_warning: str = ""  # about large files in its working directory that no snapshot covers
    reported_checkpoint_problem: str = ""  # the one that the leader knows
    has_folder: bool = True  # False if it was given none (`spec.folder`) and its process created none
    prepared: bool = False  # its files are in its folder
    mounts: list[overlays.Mount] = field(default_factory=list)  # of its inputs, made when its process starts
    view: folder_paths.View | None = None  # the earlier paths of its folder, if its restored files name any
    preparing: str = ""  # what it waits for before it starts, such as "running its setup"
    variables: dict[str, str] = field(default_factory=dict)  # that activate its prepared environment
    command: list[str] | None = None  # replaces its own, if its prepared environment needs other options
    resume_arguments: Sequence[str] = ()  # chosen from `resume_with`, and appended to its command
    image: launch.Image | None = None  # once it is pulled
    image_warning: str = ""  # why the image may be outdated
    unprepared_cause: str = "files_missing"  # the failure reason if its files cannot be prepared
    moves_files: bool = False  # its start or its result is waiting for a file transfer
    held_progress: bytes | None = None  # JSON: why its files cannot be stored yet, shown as its progress
    outputs: bytes | None = None  # set once its outputs are stored; empty if there are none
    outputs_problem: str = ""
    logs_problem: str = ""  # why its final logs are not on two nodes
    storage_failure: str = ""  # why it fails although its process succeeded
    saved: bytes | None = None  # its last $P2P_CHECKPOINT_DIR, while some voter predates snapshots
    saved_problem: str = ""  # warnings from the restoration of its snapshot
    has_read_restored: bool | None = None  # None if no checkpoint was restored, or reads cannot be seen
    read_checkpoint_at: float = 0.0  # when the checkpoint that it has read was saved, if that is known
    replaced_unread: bool = False  # it has replaced restored checkpoints without having read any
    steps_restarted: str = ""  # such as "its epoch went back from 7 to 1"
    gang_interface: dict[str, str] = field(default_factory=dict)  # see `p2p.worker.gang_interface`
    secrets: SecretValues | None = None  # once the leader has sent them
    mask: Mask = NO_MASK  # of its secrets, for everything that the node reads from the job
    # Cached, because they are read whenever any job starts or finishes.
    key: Key = field(init=False)
    shape: Shape = field(init=False)
    gpus: tuple[str, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.key, self.gpus = (self.id, self.attempt), tuple(self.spec.gpus)
        self.shape = cast("Shape", with_defaults(self.spec.requires))

    @property
    def folder(self) -> Path:
        return Path(self.directory)

    def make_folder(self) -> None:
        """Blocks. Raises OSError."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self.user is not None:
            self.user.make_folder(self.folder)

    @property
    def home(self) -> str | None:
        """The meaning of ``~``, or None for the home of the node's user."""
        return None if self.user is None else self.user.home

    @property
    def work(self) -> Path:
        """The private working directory of a job with uploaded files."""
        return self.folder / "work"

    @property
    def cwd(self) -> Path:
        """The directory in which the job's process starts. Its `output_paths` are relative to it."""
        return Path(self.chosen_cwd() or (self.directory if self.spec.folder else self.home or job_environment.home()))

    def chosen_cwd(self) -> str | None:
        """`cwd` as text, or None if no field of the job determines it."""
        spec = self.spec
        cwd = job_environment.folder(spec.cwd, self.home)
        if spec.working_dir:
            return str(self.work / (cwd or ""))
        if cwd is None and (spec.inputs or spec.sources or spec.output_paths):
            return str(self.work)
        return cwd

    @property
    def claim(self) -> Claim:
        """What its credential states."""
        return Claim(self.id, self.attempt, self.spec.token, self.spec.user)

    @property
    def outputs_folder(self) -> Path:
        return self.folder / OUTPUTS

    @property
    def checkpoints_folder(self) -> Path:
        return self.folder / CHECKPOINTS

    @property
    def since_ms(self) -> int | None:
        """When it got its GPUs, or None if that is unknown."""
        return self.given_ms or self.started_ms

    @property
    def rank(self) -> int:
        """The rank among the members of a gang; 0 for any other job."""
        return self.spec.gang["rank"] if self.spec.gang else self.spec.rank

    @property
    def nodes(self) -> int:
        """The number of members of a gang; 1 for any other job."""
        return len(self.spec.gang["members"] if self.spec.gang else self.spec.members) or 1


class Allocations:
    """The attempts of this node, by (job, attempt)."""

    def __init__(
        self,
        node: str,
        total: Offer,
        folder: Path,
        url: str,
        max_jobs: int,
        gpus: Callable[[], Reading | None] = lambda: None,
        commands: Path | None = None,
        user: JobUser | None = None,
        container_engine: str = "none",
        runner_folder: Path = Path(),
    ) -> None:
        """`gpus` returns the latest GPU reading, or None to assume that only jobs use the GPUs of `total`."""
        self.node, self._total, self.folder, self.url, self.max_jobs = node, total, folder, url, max_jobs
        self.read_gpus = gpus
        self.jobs: dict[Key, LocalJob] = {}
        # finished jobs with GPUs, until they are recorded
        self.gave_back: deque[LocalJob] = deque(maxlen=MAX_GAVE_BACK)
        self._folders = JobFolders(folder)
        self.disk_free_mb = total.disk_mb  # as last measured, since jobs write
        self.disk_full = False  # as last measured
        self.tls_ca: str | None = None  # the certificate authority that a job must trust to talk to this node
        self.traces = False  # whether jobs get the trace context in their environment
        self.credential: Callable[[Claim], str] | None = None  # issues P2P_TOKEN
        self._user = user
        self.images = Images(container_engine, (commands or folder).parent, runner_folder, user)
        self._environment = job_environment.environment(os.environ, commands)
        if user is not None:
            self._environment = user_processes.environment(user, commands, self._environment)
        self._home = job_environment.home() if user is None else user.home
        for name in ("PWD", "CUDA_VISIBLE_DEVICES"):  # each job has its own
            self._environment.pop(name, None)
        self._disguised = user_processes.disguised(self._environment)

    @property
    def total(self) -> Offer:
        """All resources, as if nothing ran. An unhealthy GPU offers nothing."""
        reading = self.read_gpus()
        return self._total if reading is None else replace(self._total, gpus=reading.offers())

    def free(self) -> Offer:
        """The total less what runs here, and less the GPU memory that other processes hold."""
        on_gpus: list[LocalJob] = []
        cpus, memory_mb, disk_mb = 0.0, 0, 0  # of most jobs, which have no GPUs
        for job in self.jobs.values():
            if job.ended:
                continue
            if job.gpus:
                on_gpus.append(job)
            else:
                shape = job.shape
                cpus += shape["cpus"]
                memory_mb += shape["memory_mb"]
                disk_mb += shape["disk_mb"]
        left = take(self.total, {"cpus": cpus, "memory_mb": memory_mb, "disk_mb": disk_mb}, ())
        for job in on_gpus:
            left = take(left, job.shape, job.gpus)
        left = replace(left, disk_mb=min(left.disk_mb, self.disk_free_mb))
        reading = self.read_gpus()
        if reading is None:
            return left
        free = self.gpu_free_mb(reading)
        measured = (
            replace(gpu, memory_free_mb=free.get(gpu.uuid, 0), share_free=max(gpu.share_free, 0.0)) for gpu in left.gpus
        )
        return replace(left, gpus=tuple(measured))

    def gpu_grants(self) -> list[GpuGrant]:
        return [
            GpuGrant(job.key, job.gpus, job.shape["gpu_memory_mb"], job.shape["gpu_share"], job.pid, job.folder)
            for job in list(self.jobs.values())
            if job.gpus and not job.ended
        ]

    def gpu_free_mb(self, reading: Reading) -> dict[str, int]:
        """MiB that another job could get of each healthy GPU, by uuid."""
        grants = self.gpu_grants()
        owner = ownership(grants)

        def free(gpu: Gpu) -> int:
            granted = {grant.key: grant.memory_mb for grant in grants if gpu.uuid in grant.gpus}
            before = min((self.jobs[key].gpu_unattributed_mb.get(gpu.uuid, 0) for key in granted), default=0)
            return free_mb(gpu, granted, owner, before=before)

        return {gpu.uuid: free(gpu) for gpu in reading.gpus if gpu.healthy}

    def gang_ports(self) -> set[int]:
        """The ports of gangs whose first member runs here."""
        return {gang["master_port"] for job in self.jobs.values() if (gang := job.spec.gang) and gang["rank"] == 0}

    def measure_disk(self) -> int:
        """Measures the free MiB under the job folders. Blocks."""
        free_mb = 0
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            free_mb = shutil.disk_usage(self.folder).free >> 20
            if free_mb < SCARCE_MB:
                take_room(self.folder, JOB_BYTES)
            self.disk_full = False
        except OSError as error:
            if not is_full(error):
                raise
            self.disk_full = True
        return free_mb

    def free_slots(self) -> int:
        """How many more jobs may run. Zero on a full disk, where each would fail immediately."""
        return 0 if self.disk_full else max(self.max_jobs - sum([not job.ended for job in self.jobs.values()]), 0)

    def attempt_folder(self, job: str, attempt: int) -> Path:
        return attempt_folder(self.folder, job, attempt)

    def directory_of(self, job: str, attempt: int) -> str:
        return f"{self.folder}/{_folder_name(job, attempt)}"

    def add(self, claimed: Mapping[str, Any]) -> LocalJob:
        return self._add(claimed["id"], claimed["attempt"], ClaimedSpec(claimed))

    def _add(self, job_id: str, attempt: int, spec: ClaimedSpec) -> LocalJob:
        directory = self.directory_of(job_id, attempt)
        job = LocalJob(id=job_id, attempt=attempt, spec=spec, directory=directory, user=self._user)
        job.given_ms = time.time_ns() // 1_000_000
        reading = self.read_gpus() if job.gpus else None
        if reading is not None:
            job.gpu_unattributed_mb = {gpu.uuid: unattributed_mb(gpu) for gpu in reading.gpus if gpu.uuid in job.gpus}
        self.jobs[job.key] = job
        return job

    def adopt(self, job_id: str, attempt: int, spec: ClaimedSpec | None) -> LocalJob:
        """Registers an attempt from before the node's restart. One that the queue no longer knows uses no resources,
        and its result is reported but rejected."""
        known = self.jobs.get((job_id, attempt))
        if known is not None:
            return known
        spec = spec or ClaimedSpec({"requires": {"cpus": 0}})
        for member in spec.members:
            if member["worker"] == self.node:  # each member of a gang has its own GPUs and rank
                spec.gpus, spec.rank = member["gpus"], member["rank"]
        job = self._add(job_id, attempt, spec)
        job.gpu_unattributed_mb = {}  # unattributed memory may be its own by now
        job.given_ms = None
        if job.user is not None and _is_roots(job.directory):  # it was started before the setting was made
            job.user = None
        return job

    def start_spec(self, job: LocalJob, settings: WorkerSettings) -> StartSpec:
        spec = job.spec
        folder = job.directory
        cwd = job.chosen_cwd()
        if cwd is None and not job.spec.folder:
            cwd = self._home
        has_stdin = spec.stdin is not None
        limit_mb = memory_limit_mb(job.shape, settings, is_batch=spec.slurm is not None)
        argv, container = job.command or spec.command, ""
        env: Mapping[str, str]
        env = given = self.environment_of(job, cwd or folder)
        if job.resume_arguments:
            argv = resume_arguments.appended(argv, job.resume_arguments, given)
        view = job.view if job.view is not None and job.view.is_mounted else None
        if view is not None:
            argv, cwd = [*map(view.shown, argv)], view.shown(cwd or folder)
        if spec.image:
            argv, env, container = launch.job_command(
                job,
                argv,
                given,
                cwd or folder,
                own=(folder, f"{folder}/{OUTPUTS}", f"{folder}/{CHECKPOINTS}"),
                stdin=f"{folder}/{job_environment.STDIN_FILE}" if has_stdin else "",
                limit_mb=limit_mb if settings.memory_policy == "kill" else 0,
            )
            cwd = "/"
        else:
            argv = job_environment.command_line(argv, stdin=has_stdin, home=job.home)
            if job.mounts or view is not None:  # as the job's user
                argv, cwd = overlays.command_line(job.mounts, cwd or folder, argv, view), None
        if job.user is not None and not container:
            folders = (folder, f"{folder}/{OUTPUTS}", f"{folder}/{CHECKPOINTS}")
            argv, cwd = user_processes.command_line(job.user, folders, cwd or folder, argv), "/"
            env = Environment(self._disguised, user_processes.disguised(given.own))
        return StartSpec(
            job=job.id,
            attempt=job.attempt,
            argv=argv,
            env=env,
            directory=folder,
            cwd=cwd,
            timeout_seconds=spec.timeout_seconds,
            grace_seconds=spec.grace_seconds,
            log_cap_bytes=settings.log_cap_mb << 20,
            memory_limit_mb=limit_mb,
            memory_kill=settings.memory_policy == "kill",
            memory_group=settings.memory_cgroup,
            signal_group=spec.signal == "group",
            folders=(OUTPUTS, CHECKPOINTS),
            bare=not job.spec.folder,
            secrets=() if job.secrets is None else tuple(job.secrets.values.values()),
            container=container,
        )

    def environment_of(self, job: LocalJob, cwd: str) -> Environment:
        shared = self._environment
        if job.spec.image:
            shared = launch.base_environment(shared, job.user, job.work if job.spec.setup else None)
        own = self._own_environment(job, cwd, shared)
        return Environment(shared, own if job.view is None else job.view.variables(own, shared))

    def _own_environment(self, job: LocalJob, cwd: str, shared: Mapping[str, str]) -> dict[str, str]:
        """The variables that extend or override the `shared` environment."""
        spec, folder = job.spec, job.directory
        defaults = experiment_trackers.variables(job) | job.gang_interface
        env = {
            **{name: value for name, value in defaults.items() if name not in shared},
            # Lightning would not start a process for each GPU if it found LOCAL_RANK.
            **({"LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"} if job.spec.gang and len(job.gpus) <= 1 else {}),
            **thread_limits.variables(spec),
            **job_environment.given_variables(spec.env, job.home),
            **self._gpu_environment(job.gpus, by_index=spec.cuda_devices == "index"),
            **_gang_environment(job.spec.gang),
            "PWD": cwd,
            "P2P_JOB_ID": job.id,
            "P2P_JOB_GROUP": spec.group or "default",
            "P2P_ATTEMPT": str(job.attempt),
            "P2P_FENCE_TOKEN": str(spec.token),
            "P2P_NODE_ID": self.node,
            "P2P_CPUS": f"{job.shape['cpus']:g}",
            "P2P_GRACE_SECONDS": f"{spec.grace_seconds:g}",
            "P2P_JOB_DIR": folder,
            "P2P_OUTPUT_DIR": f"{folder}/{OUTPUTS}",
            "P2P_CHECKPOINT_DIR": f"{folder}/{CHECKPOINTS}",
            "P2P_URL": self.url,
        }
        if job.secrets is not None:
            names = ",".join(map("=".join, spec.secrets.items()))
            env |= {**job.secrets.values, secret_names.VARIABLE: names}
        if spec.number:
            env["P2P_JOB_NUMBER"] = str(spec.number)
        if spec.name:
            env["P2P_JOB_NAME"] = spec.name
        if spec.user:
            env[submitter.VARIABLE] = spec.user  # the owner of jobs that this one submits
        if job.shape["memory_mb"]:
            env["P2P_MEMORY_MB"] = str(job.shape["memory_mb"])
        env |= job.variables
        if spec.setup:
            env |= job_environment.venv_variables(spec.setup, job.work, {**shared, **env})
        if spec.git:
            env |= provenance.variables(spec.git)
        if spec.inputs or spec.sources:
            env["P2P_INPUT_DIR"] = str(job.work)
        if spec.sources:
            env |= sources.variables(spec.sources)
        if self.credential is not None:
            env["P2P_TOKEN"] = self.credential(job.claim)
        if self.tls_ca is not None:
            env["P2P_TLS_CA"] = self.tls_ca
        if self.traces:
            env[trace.VARIABLE] = trace.for_process(job.id, job.attempt, spec.env)
        for name, value in (spec.array or {}).items():  # id, number, index, size
            env[f"P2P_ARRAY_{name.upper()}"] = str(value)
        return env

    def _gpu_environment(self, gpus: Sequence[str], *, by_index: bool) -> dict[str, str]:
        """Selects the job's GPUs for CUDA, and passes their nvidia-smi indexes if each has one."""
        if not gpus:
            return {"CUDA_VISIBLE_DEVICES": ""}
        reading = self.read_gpus()
        known = [reading.by_uuid(uuid) for uuid in gpus] if reading is not None else []
        found = [str(gpu.index) for gpu in known if gpu is not None and gpu.index is not None]
        if len(found) != len(gpus):
            return {"CUDA_VISIBLE_DEVICES": ",".join(gpus)}
        numbers = ",".join(found)
        env = {"CUDA_VISIBLE_DEVICES": numbers if by_index else ",".join(gpus), "P2P_GPU_INDEXES": numbers}
        return env | ({"CUDA_DEVICE_ORDER": "PCI_BUS_ID"} if by_index else {})

    def smallest_gpu_mb(self, job: LocalJob) -> int:
        """The memory of the smallest GPU that this job was given; 0 if it had none."""
        mine = job.gpus
        return min((gpu.memory_mb for gpu in self.total.gpus if gpu.uuid in mine), default=0) if mine else 0

    def prune(self, keep: int, hours: float, disk_share: float = 1.0, spared: Iterable[Key] = ()) -> int:
        """See `JobFolders.prune`. The folders of the attempts in `spared` stay."""
        busy = self._busy() | {_folder_name(*key) for key in spared}
        return self._folders.prune(busy, keep=keep, hours=hours, disk_share=disk_share)

    def make_room(self, free_bytes: int) -> int:
        return self._folders.make_room(self._busy(), free_bytes)

    def _busy(self) -> set[str]:
        """The names of the folders in use. An earlier attempt's may have links to those of a resumed one. Blocks."""
        jobs = list(self.jobs.values())
        earlier = (path for job in jobs for path in folder_paths.read(job.folder))
        return {Path(path).name for path in earlier} | {_folder_name(*job.key) for job in jobs}


def _is_roots(directory: str) -> bool:
    try:
        return Path(directory).stat().st_uid == 0
    except OSError:
        return False


def memory_limit_mb(shape: Shape, settings: WorkerSettings, *, is_batch: bool = False) -> int:
    """The memory limit of a job of this shape. 0 means no limit, as for a job that requested no memory."""
    if settings.memory_policy == "off":
        return 0
    limit = math.ceil(int(shape["memory_mb"]) * settings.memory_headroom)
    return limit + slurm_spec.RUNTIME_MB if limit and is_batch else limit


def attempt_folder(root: Path, job: str, attempt: int) -> Path:
    """Each attempt has only one folder, because creating inodes dominates the file cost of a short job."""
    return root / _folder_name(job, attempt)


def _folder_name(job: str, attempt: int) -> str:
    return f"{job}.{attempt}"


def _gang_environment(gang: Gang | None) -> dict[str, str]:
    """The rendezvous variables of torchrun and similar programs. There is one process per node."""
    if gang is None:
        return {}
    rank = str(gang["rank"])
    return {
        "MASTER_ADDR": str(gang["master_addr"]),
        "MASTER_PORT": str(gang["master_port"]),
        "RANK": rank,
        "NODE_RANK": rank,
        "WORLD_SIZE": str(len(gang["members"])),
        "P2P_GANG_NODES": ",".join(gang["members"]),
        **({"P2P_GANG_ADDRESSES": ",".join(map(str, gang["addresses"]))} if "addresses" in gang else {}),
        "P2P_GANG_KEY": gang.get("key", ""),  # for `p2p.features.engines.credentials`
    }


def write_input_files(jobs: list[LocalJob]) -> None:
    """Writes each job's stdin, batch script and previous checkpoint into its folder. Errors are only logged, because
    the runner writes there next and reports the cause. Blocks."""
    for job in jobs:
        spec = job.spec
        if spec.stdin is not None:
            _write_input(job, job_environment.STDIN_FILE, spec.stdin)
        if spec.slurm is not None:
            _write_input(job, slurm_spec.FILE, json.dumps(spec.slurm), mode=0o600)
        if spec.checkpoint is not None:
            _write_input(job, CHECKPOINT_FILE, json.dumps(spec.checkpoint))


def _write_input(job: LocalJob, name: str, text: str, mode: int = 0o666) -> None:
    try:
        job.make_folder()
        path, draft = job.folder / name, job.folder / f"{name}.new"
        with acting(job.user):
            if path.exists():
                return  # this attempt was started before, and may have written its own file since
            draft.touch(mode)
            draft.write_text(text, encoding="utf-8", newline="")
            draft.rename(path)
    except OSError as error:
        log.warning("cannot write the %s of %s to its folder: %s", name, job.id, error)


def read_end(path: Path, max_bytes: int) -> str:
    """The last bytes of a plain file as text; empty if it cannot be read."""
    try:
        handle = os.open(path, READ_NO_FOLLOW)
    except OSError:
        return ""
    try:
        status = os.fstat(handle)
        if not stat.S_ISREG(status.st_mode):
            return ""
        return os.pread(handle, max_bytes, max(status.st_size - max_bytes, 0)).decode(errors="replace")
    except OSError:
        return ""
    finally:
        os.close(handle)


def read_json(path: str | Path, limit: int, notes: list[str] | None = None) -> bytes | None:
    """Returns the file as compact JSON, or None if it is missing. Changed values are reported in `notes`. Raises
    ValueError if the content is invalid or too large."""
    try:
        # Neither blocks nor follows links: a job may leave a pipe or a link of that name.
        handle = os.open(path, READ_NO_FOLLOW)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ValueError(f"{Path(path).name} cannot be read: {error.strerror}") from None
    try:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise ValueError(f"{Path(path).name} is not a file")
        raw = b""
        while len(raw) <= limit and (chunk := os.read(handle, limit + 1 - len(raw))):
            raw += chunk
    finally:
        os.close(handle)
    if len(raw) > limit:
        raise ValueError(f"{Path(path).name} is larger than {limit} bytes")
    replaced: list[str] = []

    def finite(text: str) -> float | None:
        """Python's own json writes NaN and Infinity, which are not JSON, and reads 1e999 as infinity."""
        if math.isfinite(number := float(text)):
            return number
        replaced.append(text)
        return None

    try:
        value = json.loads(raw, parse_constant=finite, parse_float=finite)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{Path(path).name} is not JSON: {error}") from None
    if notes is not None and replaced:
        notes.append(f"{Path(path).name} has {replaced[0][:40]}, which is not finite and was replaced with null")
    if nested_deeper(value, MAX_DEPTH):
        raise ValueError(f"{Path(path).name} is nested more than {MAX_DEPTH} levels deep")
    return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()
