"""Finds a container engine that works on this machine, and builds its command lines, with a job's GPUs."""

from __future__ import annotations

import json
import os
import re
import resource
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from coordination.scheduling.gpu_uuids import needs_index
from p2p.system.job_user import JobUser

DOCKER, PODMAN, APPTAINER = NAMES = ("docker", "podman", "apptainer")
PROBE_SECONDS = 60.0
LABEL = "p2p.job"
INFINIBAND = "/dev/infiniband"
_OF_ENGINE = re.compile(
    r"(PATH|HOME|USER|TMPDIR|LD_LIBRARY_PATH|DBUS_SESSION_BUS_ADDRESS|REGISTRY_AUTH_FILE|SSL_CERT_(FILE|DIR))$"
    r"|XDG_|DOCKER_|CONTAINERS_|APPTAINER_(CACHEDIR|CONFIGDIR|TMPDIR|NO_?HTTPS|UNSQUASH)$|(?i:(https?|no|all)_proxy)$"
)
_LIMITS = {
    "nofile": resource.RLIMIT_NOFILE,
    "nproc": resource.RLIMIT_NPROC,
    "memlock": resource.RLIMIT_MEMLOCK,
    "stack": resource.RLIMIT_STACK,
}
_AS_ROOT = (
    *("--user=0:0", "--userns=host", "--cap-drop=ALL", "--cap-add=DAC_OVERRIDE"),
    *("--security-opt=no-new-privileges", "--security-opt=label=disable"),
)
_NO_PRIVILEGES = ("--cap-drop=ALL", "--security-opt=no-new-privileges")
CDI_FOLDERS = ("/etc/cdi", "/var/run/cdi")
CDI_KIND = "nvidia.com/gpu"
_DEVICE_NAME = re.compile(r"""["']?\bname["']?\s*:\s*["']?([\w:./-]+)""")  # in YAML and in JSON


class UnusableEngine(Exception):
    """An engine is installed, but cannot run this node's jobs. The message is for the operator."""


class ContainerMount(NamedTuple):
    source: str
    target: str
    writable: bool = True

    def option(self) -> str:
        """All engines read this as a line of CSV."""
        fields = ["type=bind", f"source={self.source}", f"target={self.target}", *["readonly"] * (not self.writable)]
        return ",".join('"' + field.replace('"', '""') + '"' if {*field} & {*',"\n'} else field for field in fields)


class ContainerSpec(NamedTuple):
    """What one container gets."""

    name: str
    job: str
    image: str  # its id
    mounts: Sequence[ContainerMount]
    user: JobUser | None  # None: the node's
    gpu_options: Sequence[str] = ()
    memory_mb: int = 0
    read_only: bool = False
    confining: Sequence[str] = ()  # the options for a confined job (`confined`)
    as_root: bool = False  # it can read all of its image, and gets no rights on the host


class GpuAccess(NamedTuple):
    """How an engine passes GPUs: by the names in CDI specifications, or else with its own option."""

    cdi_names: frozenset[str] = frozenset()
    option: str = ""  # Docker's --gpus, or Apptainer's --nv

    def __bool__(self) -> bool:
        return bool(self.cdi_names or self.option)

    @property
    def hides_others(self) -> bool:
        """Whether the container sees only its own GPUs, which are then numbered from 0."""
        return self.option != "--nv"

    def options(self, uuids: Sequence[str], indexes: Sequence[str]) -> list[str]:
        """`indexes` are those of nvidia-smi, or empty if they are unknown."""
        if self.option == "--nv":
            return ["--nv"] if uuids else []
        # CUDA images ask for all GPUs with this variable, and get them where NVIDIA's runtime is the default.
        none = ["--env", "NVIDIA_VISIBLE_DEVICES=void"]
        if not uuids:
            return none
        if indexes and any(map(needs_index, uuids)):
            uuids = indexes
        names = uuids if self.cdi_names.issuperset(uuids) or not indexes else indexes
        if self.option and not self.cdi_names.issuperset(names):
            return [self.option, f'"device={",".join(uuids)}"']
        return [*none, *(word for name in names for word in ("--device", f"{CDI_KIND}={name}"))]


def cdi_names(folders: Sequence[str]) -> frozenset[str]:
    """The NVIDIA devices that the specifications in these folders define. Blocks."""
    names: set[str] = set()
    for file in (file for folder in folders for file in Path(folder).glob("*") if file.suffix in (".json", ".yaml")):
        with suppress(OSError):
            if CDI_KIND in (text := file.read_text(errors="replace")):
                names.update(_DEVICE_NAME.findall(text))
    return frozenset(names)


class Engine(NamedTuple):
    name: str
    program: str
    env: Mapping[str, str]  # for its client
    gpus: GpuAccess
    limits_memory: bool = False
    rootless: bool = False

    def run_command(self, container: ContainerSpec, command: Sequence[str]) -> list[str]:
        """Runs `command` in the foreground in place of the image's entry point, and then removes the container."""
        options = [word for mount in container.mounts for word in ("--mount", mount.option())]
        options += container.gpu_options
        if self.name == APPTAINER:
            hidden = "home,cwd" + ",tmp" * (container.as_root or "/tmp" in (m.target for m in container.mounts))  # noqa: S108
            isolation = ["--cleanenv", "--no-eval", "--no-mount", hidden, "--pwd", "/"]
            return [
                self.program,
                "--silent",
                "exec",
                *isolation,
                *container.confining,
                *options,
                container.image,
                *command,
            ]
        if container.as_root:
            # Rootless, it has only the rights of the node's user, and a nested host may not allow new namespaces.
            options += [*_AS_ROOT, *(self._host_options() if self.rootless else ("--network=none", *_limit_options()))]
        else:
            options += [*self._host_options(), *self._user_options(container.user)]
        if container.confining:
            options = [word for word in options if word != "--ipc=host"] + [*container.confining]
            options += [word for word in _NO_PRIVILEGES if word not in options]
        if container.confining or container.as_root:
            options.append("--ulimit=locks=0:0")  # see `p2p.runner.linux.processes.is_confined`
        if container.memory_mb and self.limits_memory:
            options += [f"--memory={container.memory_mb}m", f"--memory-swap={container.memory_mb}m"]
        if container.read_only:
            options += ["--read-only", "--tmpfs", "/tmp:rw,exec,mode=1777"]  # noqa: S108
        return [
            *(self.program, "run", "--rm", "--pull=never", "--log-driver=none", "--no-healthcheck", "--workdir=/"),
            *(f"--name={container.name}", f"--label={LABEL}={container.job}", *options),
            *(f"--entrypoint={command[0]}", container.image, *command[1:]),
        ]

    def remove_command(self, name: str) -> list[str]:
        if self.name == APPTAINER:  # its containers are only processes
            return []
        return [self.program, "rm", "--force", "--volumes", *["--time=0"] * (self.name == PODMAN), name]

    def _host_options(self) -> list[str]:
        """The container shares the host's namespaces, and has the limits of the node's process."""
        options = ["--network=host", "--pid=host", "--ipc=host", "--uts=host", "--security-opt=label=disable"]
        options += _limit_options()
        if self.name == PODMAN:
            options += ["--pids-limit=0", "--http-proxy=false"]
        return options + [f"--device={INFINIBAND}"] * Path(INFINIBAND).is_dir()

    def _user_options(self, user: JobUser | None) -> list[str]:
        uid, gid, groups = (os.getuid(), os.getgid(), os.getgroups()) if user is None else user[1:4]
        options = [f"--user={uid}:{gid}"]
        if uid:  # or a setuid program in the image would be root among the host's processes
            options += _NO_PRIVILEGES
        if self.rootless:
            return [*options, "--userns=keep-id", "--annotation=run.oci.keep_original_groups=1"]
        return [*options, "--userns=host", *(f"--group-add={group}" for group in groups)]


def _limit_options() -> Iterator[str]:
    for name, number in _LIMITS.items():
        soft, hard = map(_at_most_pids if name == "nproc" else int, resource.getrlimit(number))
        yield f"--ulimit={name}={soft}:{hard}"


def _at_most_pids(limit: int) -> int:
    """Podman lowers its own limit to the number of process ids, and may not be allowed to raise it again."""
    pids = int(Path("/proc/sys/kernel/pid_max").read_text())
    return limit if 0 <= limit < pids else pids


def find(choice: str, user: JobUser | None) -> tuple[Engine | None, list[str]]:
    """Returns the first engine that works, and the problems of those before it. Blocks."""
    env = {name: value for name, value in os.environ.items() if _OF_ENGINE.match(name)}
    problems: list[str] = []
    for name in NAMES if choice == "auto" else [choice]:
        program = shutil.which(name)
        try:
            if program is not None:
                return _PROBES[name](program, env, user), problems
            if choice != "auto":
                raise UnusableEngine("it is not in the node's PATH")
        except UnusableEngine as error:
            problems.append(f"{name}: {error}")
    return None, problems


def _docker(program: str, env: dict[str, str], user: JobUser | None) -> Engine:
    if "podman" in ask([program, "--version"], env).lower():
        raise UnusableEngine("it is another name for Podman")
    # The daemon is named explicitly, because a pull with credentials uses a configuration without contexts.
    host = env.get("DOCKER_HOST") or ask([program, "context", "inspect", "--format={{.Endpoints.docker.Host}}"], env)
    if not host.startswith("unix://"):
        raise UnusableEngine("its daemon is not on a local socket, so it cannot mount the folders of jobs")
    env = {name: value for name, value in env.items() if name != "DOCKER_CONTEXT"} | {"DOCKER_HOST": host}
    info = _json([program, "info", "--format={{json .}}"], env)
    if info.get("ServerErrors"):
        raise UnusableEngine(info["ServerErrors"][0])
    if any("rootless" in option for option in info.get("SecurityOptions") or ()):
        raise UnusableEngine("rootless Docker cannot share the host's network; use Podman")
    option = "--gpus" if shutil.which("nvidia-container-runtime-hook") else ""
    access = GpuAccess(cdi_names(info.get("CDISpecDirs") or ()), option)
    return Engine(DOCKER, program, env, access, limits_memory=bool(info.get("MemoryLimit")))


def _podman(program: str, env: dict[str, str], user: JobUser | None) -> Engine:
    host = _json([program, "info", "--format=json"], env).get("host", {})
    rootless = bool(host.get("security", {}).get("rootless"))
    limits = "memory" in (host.get("cgroupControllers") or ())
    return Engine(PODMAN, program, env, GpuAccess(cdi_names(CDI_FOLDERS)), limits, rootless)


def _apptainer(program: str, env: dict[str, str], user: JobUser | None) -> Engine:
    if user is not None:
        raise UnusableEngine("it cannot run jobs as another user (work.job_user)")
    ask([program, "--version"], env)
    return Engine(APPTAINER, program, env, GpuAccess(option="--nv"))


_PROBES = {DOCKER: _docker, PODMAN: _podman, APPTAINER: _apptainer}


def _json(command: list[str], env: Mapping[str, str]) -> dict[str, Any]:
    try:
        return dict(json.loads(ask(command, env)))
    except (ValueError, TypeError):
        raise UnusableEngine(f"the output of `{command[1]}` is not a JSON object") from None


def ask(command: list[str], env: Mapping[str, str]) -> str:
    """The output of an engine's command. Raises Unusable."""
    try:
        done = subprocess.run(
            command, env=env, cwd="/", stdin=subprocess.DEVNULL, capture_output=True, check=False, timeout=PROBE_SECONDS
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UnusableEngine(str(error)) from None
    if done.returncode:
        last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise UnusableEngine(last_line or f"`{command[1]}` failed with exit code {done.returncode}")
    return done.stdout.decode(errors="replace").strip()
