"""The runner's record of one attempt, its report, and its error message."""

from __future__ import annotations

import asyncio
import signal as signals
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

from p2p.runner.confinement.link import DoorLink
from p2p.runner.containers.record import Record
from p2p.runner.leftovers.watch import Leftovers
from p2p.runner.linux.groups import Group
from p2p.runner.linux.tags import ProcessTag
from p2p.runner.logs import LogPair
from p2p.runner.masker import Masker
from p2p.runner.masking import Mask
from p2p.runner.protocol import AttemptReport, Key, StartSpec
from p2p.runner.scripts import why_it_failed

STARTING, RUNNING, EXITED = "starting", "running", "exited"
# The fraction of the grace period in which only the main process is signalled, and that is reserved for the others.
MAIN_SHARE = 0.25

RECORD_COLUMNS = (
    "job",
    "attempt",
    "state",
    "directory",
    "grace_seconds",
    "log_cap_bytes",
    "command",
    "pid",
    "pid_start",
    "boot_id",
    "started_ms",
    "ended_ms",
    "exit_code",
    "signal",
    "reason",
    "error",
    "user_seconds",
    "system_seconds",
    "max_rss_mb",
)
_RECORDED = attrgetter(*RECORD_COLUMNS)
# Only signals that a process causes itself. The sender of any other signal is unknown.
_MEANINGS: dict[int, str] = {
    signals.SIGSEGV: "invalid memory access",
    signals.SIGBUS: "access to unavailable memory, such as the end of a truncated file",
    signals.SIGILL: "an instruction that this CPU does not support",
    signals.SIGFPE: "an arithmetic error, such as a division by zero",
    signals.SIGABRT: "it aborted itself",
    signals.SIGPIPE: "it wrote to a pipe with no reader",
    signals.SIGSYS: "a forbidden system call",
    signals.SIGXCPU: "CPU time limit exceeded",
    signals.SIGXFSZ: "file size limit exceeded",
}
_COMMAND_CHARACTERS = 200  # of the command line, kept in the record for display


@dataclass(slots=True, kw_only=True, eq=False)
class RunnerAttempt:
    """The state of one attempt. Only the supervisor changes it."""

    job: str
    attempt: int
    directory: str
    grace_seconds: float
    log_cap_bytes: int
    command: str
    boot_id: str
    state: str = STARTING
    pid: int | None = None
    pid_start: int | None = None
    started_ms: int | None = None
    ended_ms: int | None = None
    exit_code: int | None = None
    signal: int | None = None
    reason: str = ""
    error: str | None = None
    user_seconds: float | None = None
    system_seconds: float | None = None
    max_rss_mb: float | None = None

    # The fields below are not stored.
    durable: bool = False  # the result is on disk, so it may be reported
    timeout_seconds: float | None = None
    host_folder: str = ""  # see `StartSpec`
    memory_limit_mb: int = 0
    memory_kill: bool = True
    stderr_start: int = 0  # before this offset, its stderr has the output of a build
    group: Group | None = None  # its memory cgroup
    tag: ProcessTag | None = None  # a job with an image has none, because its container ends its processes
    over_memory_mb: float = 0.0  # the peak memory use, if it exceeded the limit
    stray_cpu_seconds: float = 0.0  # of strays that have exited
    killed_by: str = ""  # the sender of the SIGKILL, according to the kernel log
    spawned_at: float = 0.0  # seconds since boot, as in the kernel log
    spec: StartSpec | None = None  # dropped once it is spawned
    env: Mapping[str, str] | None = field(default=None, repr=False)  # while it runs, for `ProcessSupervisor.enter`
    reaped: bool = False  # the main process has exited, and its status is known
    ending: str | None = None  # the reason why the runner is stopping it
    ending_error: str | None = None
    killing: bool = False  # the grace period is over
    is_urgent: bool = False  # its result does not wait for processes that survive SIGKILL
    signal_group: bool = False  # SIGTERM goes to all of its processes together
    deferred_signal: int = 0  # replaces SIGTERM, and was requested before the start was recorded
    main_signalled: bool = False  # the main process has been sent SIGTERM
    signalled: set[int] = field(default_factory=set)  # process groups that have been sent SIGTERM
    strays: set[int] = field(default_factory=set)  # pids of live descendants that were reparented to the runner
    stray_commands: dict[int, str] = field(default_factory=dict)  # the command line of each, by pid
    cut_short: str = ""  # the command line of a stray that was killed because the main process exited
    leftovers: Leftovers | None = None  # if its main process has succeeded, and has left other processes
    awaiting: asyncio.Task[None] | None = None  # while those may still finish their work
    timeout: asyncio.TimerHandle | None = None  # stops it after `timeout_seconds`
    others: asyncio.TimerHandle | None = None  # sends SIGTERM to the other processes, if the main one still runs then
    deadline: asyncio.TimerHandle | None = None  # sends SIGKILL
    logs: LogPair | None = None
    has_unchecked_logs: bool = False  # its process exited before `logs` was set
    secrets: Sequence[str] = field(default=(), repr=False)  # the values to mask
    masker: Masker | None = None  # until all output is in the logs
    link: DoorLink | None = None  # if it is confined
    container: str = ""  # its name, until it is removed; `pid` is then that of its keeper
    contained: Record | None = None  # set once the command in the container has started

    @property
    def key(self) -> Key:
        return (self.job, self.attempt)

    @property
    def is_interruptible(self) -> bool:
        """Whether a stop would now decide its outcome."""
        return self.ending is None and (not self.reaped or self.awaiting is not None)

    @property
    def command_pid(self) -> int | None:
        """The process that runs the job's command."""
        return self.pid if self.contained is None else self.contained.main_pid

    def take_outcome(self, record: Record) -> None:
        """Adds what the exit status of a container's keeper does not show."""
        self.cut_short = Mask(self.secrets).text(record.cut_short, cut=True) if self.ending is None else ""
        if record.usage:
            self.user_seconds, self.system_seconds, self.max_rss_mb = (round(value, 6) for value in record.usage)
        if self.ending is None and record.failure:
            self.ending, self.ending_error = "spawn_failed", record.failure
        elif self.ending is None and record.out_of_memory:
            self.ending, self.ending_error = "memory_limit", memory_sentence(self)

    @classmethod
    def from_spec(cls, spec: StartSpec, boot_id: str) -> RunnerAttempt:
        command = " ".join(spec.argv[:20])
        for secret in spec.secrets:  # the command is stored, and may have a URL with a password
            command = command.replace(secret, "***")
        return cls(
            job=spec.job,
            attempt=spec.attempt,
            directory=spec.directory,
            grace_seconds=spec.grace_seconds,
            log_cap_bytes=spec.log_cap_bytes,
            command=command[:_COMMAND_CHARACTERS],
            boot_id=boot_id,
            timeout_seconds=spec.timeout_seconds,
            memory_limit_mb=spec.memory_limit_mb,
            memory_kill=spec.memory_kill,
            signal_group=spec.signal_group,
            spec=spec,
            secrets=spec.secrets,
            container=spec.container,
            host_folder=spec.host_folder,
        )

    @classmethod
    def from_row(cls, row: Sequence[Any]) -> RunnerAttempt:
        attempt = cls(**dict(zip(RECORD_COLUMNS, row, strict=True)))
        attempt.durable = attempt.state == EXITED
        return attempt

    def row(self) -> tuple[Any, ...]:
        """The row for the store, with invalid UTF-8 replaced. The process itself got the exact bytes."""
        values: tuple[Any, ...] = _RECORDED(self)
        if f"{self.directory}{self.command}{self.reason}{self.error}".isascii():
            return values
        return tuple([value.encode(errors="replace").decode() if type(value) is str else value for value in values])

    def report(self) -> AttemptReport:
        """An attempt whose result is not on disk yet is reported as running."""
        if self.state == EXITED and not self.durable:
            return AttemptReport(
                job=self.job, attempt=self.attempt, state=RUNNING, pid=self.command_pid, started_ms=self.started_ms
            )
        usage = {}
        if self.user_seconds is not None and self.system_seconds is not None and self.max_rss_mb is not None:
            usage = {
                "user_seconds": self.user_seconds,
                "system_seconds": self.system_seconds,
                "max_rss_mb": self.max_rss_mb,
            }
        if self.over_memory_mb:
            usage["over_memory_mb"] = round(self.over_memory_mb, 1)
        return AttemptReport(
            job=self.job,
            attempt=self.attempt,
            state=self.state,
            pid=self.command_pid,
            started_ms=self.started_ms,
            ended_ms=self.ended_ms,
            exit_code=self.exit_code,
            signal=self.signal,
            reason=self.reason,
            error=self.error,
            usage=usage,
        )


def failure_sentence(attempt: RunnerAttempt, last_lines: str) -> str | None:
    """The ``error`` shown to users, or None after success."""
    if attempt.ending_error is not None:
        return attempt.ending_error
    if attempt.ending is not None:
        return f"{attempt.ending}: {_status(attempt)}"
    if attempt.exit_code == 0:
        if not attempt.cut_short:
            return None
        return (
            f"it exited while {attempt.cut_short!r} still ran in the background, which was then killed; if that "
            "process had work to do, make the main process wait for it"
        )
    error = f"{_status(attempt)}: {last_lines}" if last_lines else _status(attempt)
    why = why_it_failed(attempt.exit_code, last_lines)
    return f"{error}\n{why}" if why else error


def memory_sentence(attempt: RunnerAttempt) -> str:
    return f"killed: used more than its memory limit of {attempt.memory_limit_mb} MB"


def _status(attempt: RunnerAttempt) -> str:
    if attempt.signal is None:
        return f"exit code {attempt.exit_code}"
    cause = attempt.killed_by or _MEANINGS.get(attempt.signal, "")
    return f"killed by {signal_name(attempt.signal)}" + (f" ({cause})" if cause else "")


def signal_name(number: int) -> str:
    try:
        return signals.Signals(number).name
    except ValueError:  # real-time signals between the two that have names
        return f"signal {number}"
