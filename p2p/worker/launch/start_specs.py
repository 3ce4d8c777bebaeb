"""Describes an attempt's process to the runner: its command line, its environment and its limits."""

from __future__ import annotations

import json
import logging
import math
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from config import secret_names, submitter
from config.atomic_files import write_atomically
from config.credentials import without_sealed
from config.settings import WorkerSettings
from coordination.jobs import provenance, sealing
from coordination.jobs.values import resume_arguments, start_paths
from coordination.jobs.values import slurm as slurm_spec
from coordination.jobs.values.image_paths import follows_docker
from coordination.reads import trace
from p2p.access import job_credentials
from p2p.access.job_credentials import CredentialClaim
from p2p.job_folder.folder_layout import CHECKPOINT_FILE, CHECKPOINTS, OUTPUTS, STDIN_FILE
from p2p.runner import line_buffering
from p2p.runner.client import StartSpec
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.environment import Environment
from p2p.runner.masking import Mask
from p2p.system import temporary
from p2p.system.job_user import acting
from p2p.worker.attempt import withheld_input
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec, Gang, InputSpec, Shape
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import variables
from p2p.worker.folders import log_limits, overlays
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch import confined_launches, gpu_names, user_processes
from p2p.worker.machine import job_environment

log = logging.getLogger(__name__)

OPENMP = "OMP_NUM_THREADS"
THREAD_LIMITS = (OPENMP, *(f"{library}_NUM_THREADS" for library in ("MKL", "OPENBLAS", "BLIS", "NUMEXPR", "NUMBA")))
_SOURCE_KEYS = ("job", "best", "member", "params", "score")  # in P2P_FROM


class StartSpecs:
    """`url` is this node's, and `commands` is the folder of `job_environment.COMMANDS`."""

    def __init__(
        self,
        allocations: Allocations,
        hooks: WorkerHooks,
        url: str,
        commands: Path | None = None,
        *,
        tls_ca: Path | None = None,
        traces: bool = False,
        credential: Callable[[CredentialClaim], str] | None = None,
        is_runner_current: Callable[[], bool] = lambda: True,
    ) -> None:
        self._allocations, self.hooks, self._url, user = allocations, hooks, url, allocations.user
        self._tls_ca = tls_ca  # the certificate authority that a job must trust to talk to this node
        self._traces = traces  # whether jobs get the trace context in their environment
        self._credential = credential  # issues P2P_TOKEN
        self._is_runner_current = is_runner_current
        self._environment = job_environment.environment(os.environ, commands)
        if user is not None:
            self._environment = user_processes.environment(user, commands, self._environment)
        self._home = job_environment.home() if user is None else user.home
        for name in ("PWD", "CUDA_VISIBLE_DEVICES"):  # each job has its own
            self._environment.pop(name, None)
        self._disguised = user_processes.disguised(self._environment)
        self._inherited = variables.inherited(self._environment)

    def of(self, job: LocalJob, settings: WorkerSettings) -> StartSpec:
        spec, launch, folder = job.spec, job.launch, job.directory
        cwd = job.chosen_cwd()
        if cwd is None and not spec.folder:
            cwd = job.home or self._home
        limit_mb = memory_limit_mb(job.shape, settings, is_batch=spec.slurm is not None)
        argv, container = launch.command or spec.command, ""
        if not argv and launch.container is not None:
            argv = launch.container.default_command
        env: Mapping[str, str]
        given = self.environment_of(job, cwd or folder)
        if spec.switched_to_log_files:  # the runner can mask the credential only in a pipe
            given = Environment(given.shared, {k: v for k, v in given.own.items() if k != job_credentials.VARIABLE})
        if secrets := job.secrets_in(given.own):
            job.mask = Mask(secrets)
        if launch.container is None:  # otherwise its init does this, because the image may have a PYTHONPATH
            given = Environment(given.shared, {**given.own, **line_buffering.variables(given)})
        env = given
        if job.preparation.resume_arguments:
            argv = resume_arguments.appended(argv, job.preparation.resume_arguments, given)
        argv = [_with_absolute_paths(spec, word, cwd or folder) for word in argv]
        view = launch.view if launch.view is not None and launch.view.is_mounted else None
        if view is not None:
            argv, cwd = [*map(view.shown, argv)], view.shown(cwd or folder)
        policy: ConfinementPolicy | None = None
        if launch.container is not None:
            kill_mb = limit_mb if settings.memory_policy == "kill" else 0
            argv, env, container = launch.container.main_process(job, argv, given, cwd or folder, kill_mb)
            cwd = "/"
        else:
            argv = job_environment.command_line(argv, stdin=spec.stdin is not None, home=job.home)
            if spec.confined:
                argv, env, cwd, policy = confined_launches.of_job(
                    job, argv, given, cwd or folder, view, is_runner_current=self._is_runner_current()
                )
            elif launch.mounts or view is not None:  # as the job's user
                argv, cwd = overlays.command_line(launch.mounts, cwd or folder, argv, view), None
        if job.user is not None and not container and policy is None:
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
            log_cap_bytes=log_limits.kept_bytes(settings.log_cap_mb, long_logs=spec.long_logs),
            memory_limit_mb=limit_mb,
            memory_kill=settings.memory_policy == "kill",
            memory_group=settings.memory_cgroup,
            signal_group=spec.signal == "group",
            folders=(OUTPUTS, CHECKPOINTS),
            bare=not spec.folder,
            secrets=secrets,
            container=container,
            confinement=policy,
            piped_logs=spec.piped_logs,
            host_folder=job.host_folder,
        )

    def environment_of(self, job: LocalJob, cwd: str) -> Environment:
        shared: Mapping[str, str] = self._inherited if job.spec.confined else self._environment
        if job.launch.container is not None:
            shared = job.launch.container.base_environment(job, shared)
        own = self._own_environment(job, cwd, shared)
        return Environment(shared, own if job.launch.view is None else job.launch.view.variables(own, shared))

    def _replaced_temporary_folder(self, shared: Mapping[str, str]) -> dict[str, str]:
        """The node's present ``TMPDIR``, if the job would inherit one that `temporary` has replaced since."""
        first = self._environment.get(temporary.VARIABLE)
        if first is None or shared.get(temporary.VARIABLE) != first:
            return {}
        present = os.environ.get(temporary.VARIABLE)
        return {temporary.VARIABLE: present} if present and present != first else {}

    def _own_environment(self, job: LocalJob, cwd: str, shared: Mapping[str, str]) -> dict[str, str]:
        """The variables that extend or override the `shared` environment."""
        spec, folder = job.spec, job.directory
        defaults: dict[str, str] = {}
        for hook in self.hooks.overriding("variables"):
            defaults |= hook.variables(job)
        defaults |= job.preparation.gang_interface
        env = {
            **{name: value for name, value in defaults.items() if name not in shared},
            **self._replaced_temporary_folder(shared),
            # Lightning would not start a process for each GPU if it found LOCAL_RANK.
            **({"LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"} if spec.gang and len(job.gpus) <= 1 else {}),
            **thread_limits(spec),
            **(confined_launches.own_variables(job) if spec.confined else {}),
            **_given_variables(job, cwd),
            **_gang_environment(spec.gang),
            "PWD": cwd,
            "P2P_JOB_ID": job.id,
            "P2P_JOB_GROUP": spec.group or "default",
            "P2P_ATTEMPT": str(job.attempt),
            "P2P_FENCE_TOKEN": str(spec.token),
            "P2P_NODE_ID": self._allocations.node,
            "P2P_CPUS": f"{job.shape['cpus']:g}",
            "P2P_GRACE_SECONDS": f"{spec.grace_seconds:g}",
            "P2P_JOB_DIR": folder,
            "P2P_OUTPUT_DIR": f"{folder}/{OUTPUTS}",
            "P2P_CHECKPOINT_DIR": f"{folder}/{CHECKPOINTS}",
            "P2P_URL": self._url,
        }
        if job.secrets is not None and job.secrets.values:
            names = ",".join(map("=".join, sealing.named_secrets(spec.secrets).items()))
            env |= {**job.secrets.values, secret_names.VARIABLE: names}
        if spec.number:
            env["P2P_JOB_NUMBER"] = str(spec.number)
        if spec.name:
            env["P2P_JOB_NAME"] = spec.name
        if spec.user:
            env[submitter.VARIABLE] = spec.user  # the owner of jobs that this one submits
        if job.shape["memory_mb"]:
            env["P2P_MEMORY_MB"] = str(job.shape["memory_mb"])
        env |= job.launch.variables
        env |= gpu_names.variables(spec, self._allocations.read_gpus() if job.gpus else None)
        if spec.setup:
            env |= job_environment.venv_variables(spec.setup, job.work, {**shared, **env})
        if spec.git:
            env |= provenance.variables(spec.git)
        if spec.inputs or spec.sources:
            env["P2P_INPUT_DIR"] = str(job.work)
        if spec.sources:
            env |= _source_environment(spec.sources)
        if self._credential is not None:
            env[job_credentials.VARIABLE] = self._credential(job.claim._replace(is_barred=bool(spec.confined_because)))
        if self._tls_ca is not None:
            env["P2P_TLS_CA"] = str(self._tls_ca)
        if self._traces:
            env[trace.VARIABLE] = trace.for_process(job.id, job.attempt, spec.env)
        for name, value in (spec.array or {}).items():  # id, number, index, size
            env[f"P2P_ARRAY_{name.upper()}"] = str(value)
        return env


def _given_variables(job: LocalJob, cwd: str) -> dict[str, str]:
    """The job's own `env`, with its paths as they are on this node."""
    if not job.spec.env:
        return {}
    start = job.chosen_cwd() or cwd  # a build has another `cwd`
    given = {name: _with_absolute_paths(job.spec, value, start) for name, value in job.spec.env.items()}
    return job_environment.given_variables(given, job.home)


def _with_absolute_paths(spec: ClaimedSpec, text: str, cwd: str) -> str:
    """An image that runs as with ``docker run`` sees its files at another path, so its paths stay relative."""
    return text if follows_docker(spec.image_mode) else start_paths.made_absolute(text, cwd)


def memory_limit_mb(shape: Shape, settings: WorkerSettings, *, is_batch: bool = False) -> int:
    """The memory limit of a job of this shape. 0 means no limit, as for a job that requested no memory."""
    if settings.memory_policy == "off":
        return 0
    limit = math.ceil(int(shape["memory_mb"]) * settings.memory_headroom)
    return limit + slurm_spec.RUNTIME_MB if limit and is_batch else limit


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
        "P2P_GANG_ADDRESSES": ",".join(map(str, gang["addresses"])),
        "P2P_GANG_KEY": gang["key"],  # for `p2p.features.engines.credentials`
    }


def has_input_files(job: LocalJob) -> bool:
    """Whether files must be written before the job can start."""
    return job.spec.checkpoint is not None or job.spec.stdin is not None or job.spec.slurm is not None


def write_input_files(jobs: list[LocalJob]) -> None:
    """Writes each job's stdin, batch script and previous checkpoint into its folder. Errors are only logged, because
    the runner writes there next and reports the cause. Blocks."""
    for job in jobs:
        spec = job.spec
        if spec.stdin is not None:
            _write_input(job, STDIN_FILE, spec.stdin)
            withheld_input.watch(job)
        if spec.slurm is not None:
            _write_input(job, slurm_spec.FILE, json.dumps(spec.slurm), mode=0o600)
        if spec.checkpoint is not None:
            _write_input(job, CHECKPOINT_FILE, json.dumps(spec.checkpoint))


def _write_input(job: LocalJob, name: str, text: str, mode: int | None = None) -> None:
    try:
        job.make_folder()
        path = job.folder / name
        with acting(job.user):
            if path.exists():
                return  # this attempt was started before, and may have written its own file since
            write_atomically(path, text.encode(), mode=mode)
    except OSError as error:
        log.warning("cannot write the %s of %s to its folder: %s", name, job.id, error)


def thread_limits(spec: ClaimedSpec) -> dict[str, str]:
    """Keeps numerical libraries from starting a thread for every core of the machine, in every job. Empty unless the
    job has asked for a number of CPUs."""
    cpus = spec.requires.get("cpus")
    if cpus is None or spec.slurm is not None:  # Slurm sets none of them
        return {}
    if OPENMP in spec.env:  # the other libraries follow it unless their own variable is set
        return {}
    if job_environment.ENGINE in spec.command[:1]:  # Dask, Ray and torchrun divide the CPUs themselves
        return {}
    return dict.fromkeys(THREAD_LIMITS, str(max(int(cpus), 1)))


def _source_environment(sources: Mapping[str, InputSpec]) -> dict[str, str]:
    """``P2P_FROM``, and for shell scripts ``P2P_BEST_…`` if exactly one member was chosen as the best."""
    described = {
        path: {key: source.get(key) for key in _SOURCE_KEYS if key in source} for path, source in sources.items()
    }
    env = {"P2P_FROM": json.dumps(described)}
    chosen = {source["member"]: source["params"] for source in sources.values() if "member" in source}
    if len(chosen) == 1:
        env["P2P_BEST_JOB"], params = chosen.popitem()
        for name, value in params.items():
            text = value if isinstance(value, str) else json.dumps(value)
            env[f"P2P_BEST_PARAM_{re.sub('[^A-Z0-9]', '_', name.upper())}"] = text
    return {name: without_sealed(text) for name, text in env.items()}
