"""Pure checks of this machine. They return findings only for problems; `CHECKS` has the messages for passing checks."""

from __future__ import annotations

import re
from collections.abc import Callable

from coordination.findings.finding import Finding
from p2p.cli.doctor.facts import ContactOutcome, Visit
from p2p.cli.doctor.findings import DAEMONS, GPUS, OPERATIONS, problem, see, warning
from p2p.cli.doctor.machine import DataDir, MachineFacts

START = "nohup python scripts/p2p_orchestrator.py >> logs/p2p.log 2>&1 &"
FEW_FILES, FILES_WANTED = 1024, 4096
NEARLY = 0.9
LOW_TIMES = 4  # warn below this multiple of the limit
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
    if m.token.is_readable_by_others:
        says = f"the token file {m.token.path} can be read by others, so nodes and clients reject it"
        return [problem("token_file", says, f"chmod 600 {m.token.path}")]
    says = f"{m.token.trouble} (named by {m.token.from_})"
    return [problem("token_file", says, f"give it the cluster's token: {see(OPERATIONS, 'The token')}")]


def port(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """Explain why no node responds on the port. `visit` is the failed visit, or None if a node responded."""
    if visit is None:
        return []
    if visit.outcome is ContactOutcome.ANSWERED:
        return [_refuses(visit)]
    if visit.outcome is ContactOutcome.TLS:
        fix = "run `p2pctl login` with the cluster's current URLs and CA fingerprint: docs/operating/tls.md"
        return [problem("tls", f"a server responds, but the connection fails: {visit.why}", fix)]
    if not m.local:
        return [_nothing_there(visit)]
    listener = m.listener
    if listener is None:
        return _nobody_listens(m)
    who = f"{listener.process} (process {listener.pid})" if listener.process else "a process of another user"
    if visit.outcome is ContactOutcome.HANGS:
        says = f"port {m.port} is open, but {who} does not respond on it"
        return [problem("port", says, see(DAEMONS, "The node hangs"))]
    if listener.is_node:
        says = f"a node (process {listener.pid}) listens on port {m.port}, but not at the requested address"
        return [
            problem(
                "port", says, "use the address that it listens on (its `host` setting): --url http://127.0.0.1:PORT"
            )
        ]
    says = f"port {m.port} is used by another program: {who}"
    return [problem("port", says, "stop that program, or start the node with another --port and use p2pctl --url")]


def _refuses(visit: Visit) -> Finding:
    if visit.token is False:
        fix = f"run `p2pctl login`, or pass the token's file with --token-file: {see(OPERATIONS, 'The token')}"
        return problem("token", "a node responds, but the token is missing or rejected", fix)
    return problem(
        "port", f"a node responds, but does not report its status: {visit.why}", see(DAEMONS, "The node hangs")
    )


def _nothing_there(visit: Visit) -> Finding:
    meaning = {
        ContactOutcome.REFUSED: "nothing is listening: no node runs there, or it uses another port",
        ContactOutcome.SILENT: "the connection times out: the machine is down, or a firewall blocks the port",
        ContactOutcome.NO_ROUTE: "there is no route to it",
        ContactOutcome.HANGS: "the port is open, but requests time out",
        ContactOutcome.NOT_A_NODE: "another program responds",
    }[visit.outcome]
    fix = see(DAEMONS, "The node hangs" if visit.outcome is ContactOutcome.HANGS else "The node is down")
    if visit.outcome in (ContactOutcome.SILENT, ContactOutcome.NO_ROUTE):
        fix = f"open the port in the firewall, or try another node with --url: {see(OPERATIONS, 'Ports')}"
    return problem("port", f"no node responds: {meaning} ({visit.why})", fix)


def _nobody_listens(m: MachineFacts) -> list[Finding]:
    start = f"if the node of port {m.port} has stopped, run p2pctl node start with its earlier options"
    held = [found for found in m.data_dirs if found.held]
    if held:
        names = ", ".join(f"{found.node} (process {found.pid})" for found in held)
        says = f"nothing listens on port {m.port}, though a node runs here: {names}"
        fix = "it listens elsewhere or is still starting: find its address in its log, and use --url"
        return [problem("port", says, f"{start}; if you meant the running node, {fix}")]
    if m.processes:
        first = m.processes[0]
        says = f"nothing listens on port {m.port}, though a node runs on this machine: process {first.pid}"
        fix = f"pass its address with --url; it was started as: {first.command}"
        return [problem("port", says, f"{start}; if you meant the running node, {fix}")]
    return [problem("port", f"no node runs here: nothing listens on port {m.port}", START)]


def process(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """Nodes that were started here and whose process has exited."""
    if visit is None or not m.local or m.listener is not None:
        return []
    gone = [found for found in m.data_dirs if found.held is False and found.pid is not None]
    found = [_gone(data) for data in gone]
    unseen = [data for data in m.data_dirs if data.held is None]
    found += [
        warning(
            "process",
            f"cannot check whether {data.path} is in use: it belongs to another user",
            "run p2pctl cluster doctor as the user that runs the node",
            data.node,
        )
        for data in unseen
    ]
    return found


def _gone(data: DataDir) -> Finding:
    says = f"its process ({data.pid}) has exited, and no process uses its data directory {data.path}"
    return problem("process", says, see(DAEMONS, "The node is down"), data.node)


def log_end(m: MachineFacts, visit: Visit | None) -> list[Finding]:
    """The last error at the end of the log, if no node responds."""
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
            says = f"{volume.free_inodes} inodes are free at {volume.path}: creating files will soon fail"
            found.append(problem("local_disk", says, fix))
    return found


def gpu_driver(m: MachineFacts) -> list[Finding]:
    """Detect a partly installed NVIDIA driver. Its GPUs are not offered, so jobs that need one never start."""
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


def ptrace(m: MachineFacts) -> list[Finding]:
    if not m.ptrace_scope or all(running.may_trace for running in m.processes):
        return []
    says = (
        f"kernel.yama.ptrace_scope is {m.ptrace_scope}, so a node on this machine cannot read the stacks of its jobs: "
        "it warns of hung jobs, but never restarts them"
    )
    return [warning("ptrace", says, "sudo sysctl kernel.yama.ptrace_scope=0, and keep that setting in /etc/sysctl.d")]


Judge = Callable[[MachineFacts], list[Finding]]
UnreachableJudge = Callable[[MachineFacts, Visit | None], list[Finding]]
# check name -> (function, message if it passes)
CHECKS: dict[str, tuple[Judge, str]] = {
    "python": (python, "this Python is new enough"),
    "settings": (settings, "the settings file, if there is one, can be read"),
    "token_file": (token_file, "the token file, if there is one, is readable by its owner only"),
    "local_disk": (local_disk, "the data directories on this machine have enough free space"),
    "gpu_driver": (gpu_driver, "the NVIDIA driver works, or there is none and no GPU"),
    "open_files": (open_files, "enough files can be opened"),
    "ntp": (ntp, "the clock of this machine is synchronised, or its state is unknown"),
    "ptrace": (ptrace, "kernel.yama.ptrace_scope does not restrict your nodes on this machine"),
}
LOCAL_ONLY = frozenset({"settings", "local_disk", "gpu_driver", "ptrace"})  # only if the queried address is local
UNREACHABLE_CHECKS: dict[str, tuple[UnreachableJudge, str]] = {
    "port": (port, "a node responds"),
    "process": (process, "no data directory was left by a node that is gone"),
    "log": (log_end, "the log does not end with an error"),
}
