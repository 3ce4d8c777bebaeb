"""Judges the facts of this machine. Pure. A check returns findings only for what is wrong; `CHECKS` has the sentence
for the case that all is well."""

from __future__ import annotations

import re
from collections.abc import Callable

from p2p.cli.doctor.facts import Outcome, Visit
from p2p.cli.doctor.findings import DAEMONS, GPUS, OPERATIONS, Finding, problem, see, warning
from p2p.cli.doctor.machine import DataDir, MachineFacts

START = "nohup python scripts/p2p_orchestrator.py >> logs/p2p.log 2>&1 &"
FEW_FILES, FILES_WANTED = 1024, 4096
NEARLY = 0.9
LOW_TIMES = 4  # a warning is given below so many times the limit
FEW_INODES = 10_000
OLDEST_PYTHON = (3, 11)
_TROUBLE = re.compile(r"\b(ERROR|CRITICAL)\b|cannot start:|^p2p_orchestrator: |^[A-Za-z_.]*(Error|Exception)\b")


def python(m: MachineFacts) -> list[Finding]:
    if m.python >= OLDEST_PYTHON:
        return []
    return [
        problem(
            "python",
            f"this is Python {m.python[0]}.{m.python[1]}, and nodes need 3.11 or newer",
            "install a newer one, then run scripts/setup",
        )
    ]


def settings(m: MachineFacts) -> list[Finding]:
    if m.settings_trouble is None:
        return []
    fix = "correct config/cluster.yaml; config/cluster.example.yaml has every setting"
    return [problem("settings", f"a node would not start with this config/cluster.yaml: {m.settings_trouble}", fix)]


def token_file(m: MachineFacts) -> list[Finding]:
    if m.token is None or m.token.trouble is None:
        return []
    if "can be read by others" in m.token.trouble:
        says = f"the token file {m.token.path} can be read by others, so no node and no order takes it"
        return [problem("token_file", says, f"chmod 600 {m.token.path}")]
    says = f"{m.token.trouble} (named by {m.token.from_})"
    return [problem("token_file", says, f"give it the cluster's token: {see(OPERATIONS, 'The token')}")]


def port(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """Why no node answers at the port. `visit` is the failed visit; None if a node answered, and then nothing is
    wrong."""
    if visit is None:
        return []
    if visit.outcome is Outcome.ANSWERED:
        return [_refuses(visit)]
    if not m.local:
        return [_nothing_there(visit)]
    listener = m.listener
    if listener is None:
        return _nobody_listens(m)
    who = f"{listener.process} (process {listener.pid})" if listener.process else "a process of another user"
    if visit.outcome is Outcome.HANGS:
        says = f"port {m.port} is open, and {who} does not answer on it"
        return [problem("port", says, see(DAEMONS, "The node hangs"))]
    if listener.is_node:
        says = f"a node (process {listener.pid}) listens on port {m.port}, but not at the address that was asked"
        return [
            problem("port", says, "ask it where it listens, --url http://127.0.0.1:PORT; see `host` of its settings")
        ]
    says = f"port {m.port} is taken by something that is no node: {who}"
    return [problem("port", says, "end that, or give the node another --port and ask it there: p2pctl --url")]


def _refuses(visit: Visit) -> Finding:
    if visit.token is False:
        fix = f"name the file with the cluster's token, --token-file: {see(OPERATIONS, 'The token')}"
        return problem("token", "a node answers, and refuses the token that was given here, or wants one", fix)
    return problem("port", f"a node answers, and does not tell its status: {visit.why}", see(DAEMONS, "The node hangs"))


def _nothing_there(visit: Visit) -> Finding:
    meaning = {
        Outcome.REFUSED: "nobody listens there: no node runs, or it runs on another port",
        Outcome.SILENT: "the machine does not answer: it is down, or something in between drops what is sent to the "
        "port",
        Outcome.NO_ROUTE: "there is no way to it",
        Outcome.HANGS: "the port is open, and nothing is answered",
        Outcome.NOT_A_NODE: "what answers there is no node",
    }[visit.outcome]
    fix = see(DAEMONS, "The node hangs" if visit.outcome is Outcome.HANGS else "The node is down")
    if visit.outcome in (Outcome.SILENT, Outcome.NO_ROUTE):
        fix = f"open the port between here and there, or ask another node with --url: {see(OPERATIONS, 'Ports')}"
    return problem("port", f"no node answers: {meaning} ({visit.why})", fix)


def _nobody_listens(m: MachineFacts) -> list[Finding]:
    held = [found for found in m.data_dirs if found.held]
    if held:
        names = ", ".join(f"{found.node} (process {found.pid})" for found in held)
        says = f"nobody listens on port {m.port}, though a node runs here: {names}"
        return [problem("port", says, "it listens elsewhere, or waits: ask it with --url; its log says where")]
    if m.processes:
        first = m.processes[0]
        says = f"nobody listens on port {m.port}, though a node runs on this machine: process {first.pid}"
        return [problem("port", says, f"ask it with --url; it was started as: {first.command}")]
    return [problem("port", f"no node runs here: nobody listens on port {m.port}", START)]


def process(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """Nodes that were started here and whose process has ended."""
    if visit is None or not m.local or m.listener is not None:
        return []
    gone = [found for found in m.data_dirs if found.held is False and found.pid is not None]
    found = [_gone(data) for data in gone]
    unseen = [data for data in m.data_dirs if data.held is None]
    found += [
        warning(
            "process",
            f"whether {data.path} is in use cannot be seen: it is another user's",
            "run p2pctl doctor as the user that runs the node",
            data.node,
        )
        for data in unseen
    ]
    return found


def _gone(data: DataDir) -> Finding:
    says = f"its process ({data.pid}) has ended, and nobody has its data directory {data.path}"
    return problem("process", says, see(DAEMONS, "The node is down"), data.node)


def log_end(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """The last error at the end of the log, if no node answers."""
    if visit is None or not m.local or m.log_path is None:
        return []
    line = next((line for line in reversed(m.log) if _TROUBLE.search(line.strip())), None)
    if line is None:
        return []
    return [problem("log", f"{m.log_path} ends with: {line.strip()}", f"read it: tail -40 {m.log_path}")]


def local_disk(m: MachineFacts) -> list[Finding]:
    found = []
    fix = see(OPERATIONS, "A full disk")
    for volume in m.volumes:
        if volume.free_mb < m.min_free_mb:
            says = f"{volume.free_mb} MB are free at {volume.path}; below {m.min_free_mb} MB submits are refused"
            found.append(problem("local_disk", says, fix))
        elif volume.free_mb < LOW_TIMES * m.min_free_mb:
            says = f"only {volume.free_mb} MB are free at {volume.path}; below {m.min_free_mb} MB submits are refused"
            found.append(warning("local_disk", says, fix))
        if volume.free_inodes is not None and volume.free_inodes < FEW_INODES:
            says = f"{volume.free_inodes} inodes are free at {volume.path}: no more files can be made soon"
            found.append(problem("local_disk", says, fix))
    return found


def gpu_driver(m: MachineFacts) -> list[Finding]:
    """An NVIDIA driver that is only partly installed. Its GPUs are not offered, so jobs that need one wait for ever."""
    d = m.driver
    if d.nvml == "" or not (d.loaded or d.tool or d.on_bus):
        return []
    fix = see(GPUS, "NVML does not respond")
    if d.loaded:
        says = f"the NVIDIA driver is loaded, and NVML cannot be used: {d.nvml}"
        return [problem("gpu_driver", says, f"in a container, start it with its GPUs; else {fix}")]
    if d.on_bus:
        says = f"{d.on_bus} NVIDIA GPU{'s are' if d.on_bus > 1 else ' is'} in this machine, and no driver is loaded"
        return [warning("gpu_driver", says, f"install or load the driver, then restart the node; {fix}")]
    return [warning("gpu_driver", f"nvidia-smi is installed, and no driver is loaded: {d.nvml}", fix)]


def open_files(m: MachineFacts) -> list[Finding]:
    found = []
    for running in m.processes:
        limit, used = running.open_files_limit, running.open_files
        if limit is None or used is None:
            continue
        if used > NEARLY * limit:
            says = f"node process {running.pid} has {used} files open and may have {limit}: it will fail soon"
            found.append(problem("open_files", says, "ulimit -n 65536 in the shell that starts the node; restart it"))
    if 0 <= m.open_files < FEW_FILES:
        says = f"a node started from here could open {m.open_files} files; a large cluster needs {FILES_WANTED}"
        found.append(warning("open_files", says, "ulimit -n 65536 in the shell that starts the node"))
    return found


def ntp(m: MachineFacts) -> list[Finding]:
    if m.clock_synchronised is not False:
        return []
    says = "this machine's clock is not synchronised: NTP is off"
    return [warning("ntp", says, f"timedatectl set-ntp true; {see(OPERATIONS, 'Clocks')}")]


Judge = Callable[[MachineFacts], list[Finding]]
UnreachableJudge = Callable[[MachineFacts, Visit | None], list[Finding]]
# check -> the function that judges, and the sentence if nothing is wrong
CHECKS: dict[str, tuple[Judge, str]] = {
    "python": (python, "this Python is new enough"),
    "settings": (settings, "the settings file, if there is one, can be read"),
    "token_file": (token_file, "the token file, if there is one, is readable by its owner only"),
    "local_disk": (local_disk, "there is room where nodes of this machine keep their data"),
    "gpu_driver": (gpu_driver, "the NVIDIA driver works, or there is none and no GPU"),
    "open_files": (open_files, "enough files can be opened"),
    "ntp": (ntp, "the clock of this machine is synchronised, or the kernel does not tell"),
}
LOCAL_ONLY = frozenset({"settings", "local_disk", "gpu_driver"})  # only if the asked node belongs on this machine
UNREACHABLE_CHECKS: dict[str, tuple[UnreachableJudge, str]] = {
    "port": (port, "a node answers"),
    "process": (process, "no data directory was left by a node that is gone"),
    "log": (log_end, "the log does not end with an error"),
}
