"""Collects facts about this machine: port, node process, token file, disk, log, GPU driver, limits and clock.

NVML can hang in a broken driver, so it runs in a subprocess that can be abandoned. A thread would block exit.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import psutil

from config.access import ReadableByOthers, SettingsError, read_token
from config.settings import Settings, load
from p2p.cli.output.shapes import plain, plain_lines
from p2p.system import disk_space, portable
from p2p.system.job_user import may_trace

if portable.LINUX:  # other systems have no node to examine
    import resource

    from p2p.system import locks

LOG_BYTES, LOG_LINES = 64 << 10, 40
DRIVER_SECONDS = 3.0
KILLED_SECONDS = 0.5
MAX_NODES = 50
NVIDIA = "0x10de"
DISPLAY = ("0x0300", "0x0302")  # PCI classes of GPUs: VGA and 3D controllers
TIME_ERROR = 5  # adjtimex(2): the kernel's clock is not synchronised
IS_NODE = "p2p_orchestrator.py"


@dataclass(frozen=True, slots=True, kw_only=True)
class DataDir:
    """A node's data directory. `held`: whether a process holds its lock, None if unknown."""

    path: str
    node: str
    held: bool | None
    pid: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProcess:
    pid: int
    command: str
    open_files: int | None = None
    open_files_limit: int | None = None
    may_trace: bool = True  # it has CAP_SYS_PTRACE, or that is unknown


@dataclass(frozen=True, slots=True, kw_only=True)
class PortListener:
    """The process that listens on the port. The kernel shows neither pid nor name of another user's process."""

    pid: int | None
    process: str | None
    is_node: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenFile:
    path: str
    from_: str  # --token-file, the variable, or the settings file
    trouble: str | None
    is_readable_by_others: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskVolume:
    path: str
    free_mb: int
    free_inodes: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NvidiaDriver:
    """The NVIDIA driver. `on_bus`: the number of GPUs on the PCI bus; `loaded`: the kernel module is loaded; `nvml`:
    NVML's error, "" if it works and None if it was not called; `tool`: nvidia-smi is installed."""

    on_bus: int = 0
    loaded: bool = False
    tool: bool = False
    nvml: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFacts:
    """`local`: whether the queried address is on this machine. Only then are its port, processes and files checked."""

    local: bool
    port: int
    python: tuple[int, int]
    settings_trouble: str | None = None
    token: TokenFile | None = None
    listener: PortListener | None = None
    data_dirs: tuple[DataDir, ...] = ()
    processes: tuple[NodeProcess, ...] = ()
    volumes: tuple[DiskVolume, ...] = ()
    min_free_mb: int = 256
    log: tuple[str, ...] = ()
    log_path: str | None = None
    driver: NvidiaDriver = NvidiaDriver()
    open_files: int = 0
    clock_synchronised: bool | None = None
    ptrace_scope: int = 0


def inspect_machine(
    port: int, *, local: bool, token_file: Path | None, env: Mapping[str, str], folder: Path
) -> MachineFacts:
    """Collect the facts within a few seconds. `folder` is where nodes are started, usually the working directory."""
    settings, trouble = _settings(folder, env)
    token = token_source(token_file, env, folder)
    if token is not None and trouble == token.trouble:
        trouble = None  # reported with the token
    anywhere = MachineFacts(
        local=False,
        port=port,
        python=(sys.version_info[0], sys.version_info[1]),
        settings_trouble=trouble,
        token=token,
        open_files=resource.getrlimit(resource.RLIMIT_NOFILE)[0] if portable.LINUX else -1,
        clock_synchronised=clock_synchronised() if portable.LINUX else None,
    )
    if not (local and portable.LINUX):
        return anywhere
    data = _data_dirs(folder, settings)
    log = _newest_log(folder / (settings.log_dir if settings is not None else "logs"))
    return replace(
        anywhere,
        local=True,
        listener=listener(port),
        data_dirs=data,
        processes=_processes(),
        volumes=_volumes([Path(found.path) for found in data] or [folder]),
        min_free_mb=settings.queue.min_free_disk_mb if settings is not None else 256,
        log=_tail(log) if log is not None else (),
        log_path=_short(log, folder) if log is not None else None,
        driver=look_at_driver(),
        ptrace_scope=_ptrace_scope(),
    )


def _settings(folder: Path, env: Mapping[str, str]) -> tuple[Settings | None, str | None]:
    """The settings of a node that is started in `folder`, and the error if they are wrong."""
    file = folder / "config/cluster.yaml"
    if not file.exists():
        return None, None
    try:
        with contextlib.chdir(folder):
            return load([], env), None
    except SettingsError as error:
        return None, None if error.where == ("auth_token_file",) else plain(error, 300)  # see `token_source`


def token_source(token_file: Path | None, env: Mapping[str, str], folder: Path) -> TokenFile | None:
    """The token file and its error, if any. None if there is no token or it comes from the environment."""
    named = str(token_file or "") or env.get("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")
    from_ = "--token-file" if token_file else "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"
    if not named:
        default = folder / "config/token"
        if env.get("RINGRIFT_CLUSTER_AUTH_TOKEN") or not default.exists():
            return None
        named, from_ = str(default), "the default location for nodes in this folder"
    try:
        read_token({}, named)
    except SettingsError as error:
        is_readable = isinstance(error, ReadableByOthers)
        return TokenFile(path=named, from_=from_, trouble=plain(error, 300), is_readable_by_others=is_readable)
    return TokenFile(path=named, from_=from_, trouble=None)


def listener(port: int) -> PortListener | None:
    """The process that listens on this port of this machine; None if there is none."""
    try:
        listening = [c for c in psutil.net_connections("tcp") if c.status == psutil.CONN_LISTEN]
    except (psutil.Error, OSError):
        return None
    found = [c for c in listening if c.laddr and c.laddr.port == port]
    if not found:
        return None
    pid = next((c.pid for c in found if c.pid), None)
    process, is_node = None, False
    if pid is not None:
        with contextlib.suppress(psutil.Error):
            theirs = psutil.Process(pid)
            process, is_node = plain(theirs.name(), 60), _is_node(theirs.cmdline())
    return PortListener(pid=pid, process=process, is_node=is_node)


def _is_node(command: list[str]) -> bool:
    return any(Path(word).name == IS_NODE for word in command[:4])


def _processes() -> tuple[NodeProcess, ...]:
    """This user's node processes, whatever folder they were started in."""
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.uids().real != os.getuid() or not _is_node(command := process.cmdline()):
                continue
            limit = _limit_of(process.pid)
            found.append(
                NodeProcess(
                    pid=process.pid,
                    command=plain(" ".join(command[:20]), 300),
                    open_files=process.num_fds() if limit is not None else None,
                    open_files_limit=limit,
                    may_trace=may_trace(process.pid),
                )
            )
        if len(found) >= MAX_NODES:
            break
    return tuple(found)


def _limit_of(pid: int) -> int | None:
    try:
        return resource.prlimit(pid, resource.RLIMIT_NOFILE)[0]
    except (OSError, AttributeError):
        return None


def _ptrace_scope() -> int:
    try:
        return int(Path("/proc/sys/kernel/yama/ptrace_scope").read_bytes())
    except (OSError, ValueError):
        return 0


def _data_dirs(folder: Path, settings: Settings | None) -> tuple[DataDir, ...]:
    chosen = [folder / settings.data_dir] if settings is not None else []
    with contextlib.suppress(OSError):
        chosen += sorted(path.parent for path in (folder / "data").glob("*/node.lock"))
    found = {path.resolve(): path for path in chosen if (path / "node.lock").exists()}
    return tuple(_data_dir(path) for path in list(found.values())[:MAX_NODES])


def _data_dir(path: Path) -> DataDir:
    lock = path / "node.lock"
    held: bool | None = None
    pid = None
    try:
        with lock.open("r", encoding="ascii", errors="replace") as file:
            text = file.read(20).strip()
            pid = int(text) if text.isdigit() else None
        held = locks.is_taken(lock)
    except OSError:
        pass  # another user's directory, or a file system without locks
    return DataDir(path=str(path), node=path.name, held=held, pid=pid)


def _volumes(paths: list[Path]) -> tuple[DiskVolume, ...]:
    """The file systems of these paths, each once."""
    found: dict[int, DiskVolume] = {}
    for path in paths:
        with contextlib.suppress(OSError):
            usage, inner = shutil.disk_usage(path), os.statvfs(path)
            found.setdefault(
                path.stat().st_dev,
                DiskVolume(
                    path=str(path),
                    free_mb=usage.free >> 20,
                    free_inodes=disk_space.free_inodes(inner),
                ),
            )
    return tuple(found.values())


def _newest_log(folder: Path) -> Path | None:
    """``p2p.log`` is redirected output, and ``scripts/start`` writes one log per node."""
    with contextlib.suppress(OSError):
        logs = [path for path in folder.glob("p2p*.log") if path.is_file()]
        return max(logs, key=lambda path: path.stat().st_mtime, default=None)
    return None


def _tail(path: Path) -> tuple[str, ...]:
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - LOG_BYTES))
            return tuple(plain_lines(file.read(LOG_BYTES).decode(errors="replace"), LOG_LINES, 300))
    except OSError:
        return ()


def _short(path: Path, folder: Path) -> str:
    return str(path.relative_to(folder)) if path.is_relative_to(folder) else str(path)


def look_at_driver(
    proc: Path = Path("/proc/driver/nvidia/version"), bus: Path = Path("/sys/bus/pci/devices")
) -> NvidiaDriver:
    """The state of the NVIDIA driver. NVML is called only if there is a sign of a driver or a GPU."""
    on_bus = 0
    with contextlib.suppress(OSError):
        for device in bus.iterdir():
            with contextlib.suppress(OSError):
                vendor = (device / "vendor").read_text(encoding="ascii").strip()
                kind = (device / "class").read_text(encoding="ascii").strip()
                on_bus += vendor == NVIDIA and kind[:6] in DISPLAY
    loaded = proc.exists()
    tool = shutil.which("nvidia-smi") is not None
    asked = _ask_nvml() if loaded or tool or on_bus else None
    return NvidiaDriver(on_bus=on_bus, loaded=loaded, tool=tool, nvml=asked)


def _ask_nvml() -> str:
    """NVML's error message; "" if it works."""
    process = subprocess.Popen(
        [sys.executable, "-m", "p2p.worker.nvml"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        errors="replace",
        cwd=Path(__file__).resolve().parents[3],
    )
    try:
        _, errors = process.communicate(timeout=DRIVER_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=KILLED_SECONDS)  # a process that hangs in the driver may never exit
        return f"NVML has not responded for {DRIVER_SECONDS:g} s"
    if process.returncode == 0:
        return ""
    return plain(errors.strip().splitlines()[-1]) if errors.strip() else f"it exited with {process.returncode}"


def clock_synchronised() -> bool | None:
    """Whether the kernel considers the clock synchronised (a read-only adjtimex(2) call). None if unknown."""
    try:
        libc = ctypes.CDLL(None, use_errno=True)
        state = int(libc.adjtimex(ctypes.create_string_buffer(512)))  # struct timex is 208 bytes; modes = 0 reads
    except (OSError, AttributeError):
        return None
    return None if state < 0 else state != TIME_ERROR
