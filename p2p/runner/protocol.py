"""The protocol between the node and the runner: frames, messages and their limits.

A frame is a 4-byte big-endian length and a msgpack map with a ``kind``. The client sends ``hello`` and receives a
``hello`` and the ``known`` attempts. It then sends ``start``, ``stop``, ``ack``, ``sample``, ``secrets``, ``enter``
and ``shutdown``, and the runner sends ``reports``. Anything else is a ``ProtocolError``, which closes only the
connection.

- ``hello`` has ``inherited``: the client's limits, umask and groups, and in the response those that new jobs get.
- ``start`` may have an ``env`` that is shared by its specs and later ones (``environment.py``). A spec is a list of its
  first five fields if the others equal those of the previous spec in the frame, and its ``env`` may be a string
  (`AddedVariables`). A report is a list of its fields.
- ``enter`` starts another process in a running attempt, with its environment and limits. In a confined attempt, the
  last argument is the name of an abstract socket, to which the runner connects it.
- ``stop`` may have a ``signal``, which the main process's group gets instead of SIGTERM.

The runner also pauses processes, for connections to a second socket (`p2p.runner.pauses`).

A runner lives as long as its jobs, so the client follows the jobs of a runner of any version. ``hello``, ``stop``,
``ack``, ``sample``, ``shutdown`` and the reports must therefore stay compatible with all versions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, NamedTuple, Self

import msgpack

from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.environment import NOTHING, AddedVariables, Environment

PROTOCOL = 1  # increment when an older peer could misunderstand a newer one
VERSION = "0.16.0"  # of the runner's code; the orchestrator replaces a runner of another version once that is idle
PREVIOUS_VERSION = (0, 15, 0)  # of the previous release's runner; an older one gets no new jobs

MAX_FRAME_BYTES = 32 * 1024 * 1024
MAX_REPORTS_PER_FRAME = 1_000  # with 5 KB of error each, 5 MB: far below a frame
MAX_START_BYTES_PER_FRAME = 8 * 1024 * 1024  # the client splits larger batches
MAX_KNOWN_ATTEMPTS = 20_000  # running, or finished and not yet acknowledged
MAX_FORGOTTEN = 10_000  # acknowledged attempts for which a late duplicate start is still rejected
MAX_NAME_CHARACTERS = 512

OWN_FIELDS = 5  # of a spec in a row

_TEXT = {str}

Key = tuple[str, int]  # (job, attempt)


class RunnerError(Exception):
    """A request to the runner failed."""


class ProtocolError(RunnerError):
    """The peer sent something this protocol does not allow."""


class RunnerUnavailable(RunnerError):
    """No runner responds, or the connection was lost."""


class RunnerBusy(RunnerError):
    """The runner will not shut down while jobs run."""


class StartSpec(NamedTuple):
    """One attempt to run. ``env`` is the process's whole environment: nothing is added, nothing is inherited."""

    job: str
    attempt: int
    argv: list[str]
    env: Mapping[str, str]
    directory: str  # absolute; created if missing; receives stdout and stderr
    cwd: str | None = None  # absolute; None: the directory
    timeout_seconds: float | None = None  # running time; None: no limit
    grace_seconds: float = 30.0  # between SIGTERM and SIGKILL
    log_cap_bytes: int = 16 * 1024 * 1024  # kept per stream
    memory_limit_mb: int = 0  # MiB, of all its processes together; 0: no limit
    memory_kill: bool = True  # False: exceeding the limit is only reported, in ``usage``
    memory_group: bool = True  # False: poll even if a cgroup could enforce the limit
    signal_group: bool = False  # send SIGTERM to all processes together, not to the main process first
    folders: Sequence[str] = ()  # subdirectories to create
    bare: bool = False  # do not create the directory, and discard the output
    secrets: Sequence[str] = ()  # values to mask in the logs and in the error
    container: str = ""  # the name of its container, if ``argv`` starts a keeper (`p2p.runner.containers`)
    confinement: ConfinementPolicy | None = None  # see `p2p.runner.confinement`
    piped_logs: bool = False  # the process gets pipes even if it has no secrets, so it cannot truncate its logs
    host_folder: str = ""  # its working directory, if later attempts of the job use it too (`p2p.runner.takeover`)

    @property
    def key(self) -> Key:
        return (self.job, self.attempt)

    def to_wire(self, env: Mapping[str, str] | str | None = None) -> dict[str, Any]:
        """`env` is the unshared part of the environment."""
        return dict(zip(self._fields, self, strict=True), env=dict(self.env) if env is None else env)

    @classmethod
    def from_wire(cls, item: Mapping[str, Any], shared: Mapping[str, str] = NOTHING) -> StartSpec:
        """`shared` is the rest of the environment. Raises ``ProtocolError``."""
        _check(type(item) is dict, "a start is a map")
        get: Callable[..., Any] = item.get
        own = _own_fields(list(map(get, cls._fields[:OWN_FIELDS])), shared)
        cwd, timeout = get("cwd"), get("timeout_seconds")
        grace, cap = get("grace_seconds", -1), get("log_cap_bytes", -1)
        limit, folders = get("memory_limit_mb"), get("folders")
        flags = (get("memory_kill"), get("memory_group"), get("signal_group"))
        bare, secrets = get("bare"), get("secrets")
        _check(cwd is None or type(cwd) is str, "cwd: a path or nothing")
        _check(timeout is None or _is_seconds(timeout), "timeout_seconds: a number >= 0 or nothing")
        _check(_is_seconds(grace), "grace_seconds: a number >= 0")
        _check(type(cap) is int and 0 <= cap < 2**53, "log_cap_bytes: an integer >= 0")
        _check(type(limit) is int and 0 <= limit < 2**40, "memory_limit_mb: an integer >= 0")
        are_texts = type(folders) in (list, tuple) and {*map(type, folders)} <= _TEXT
        _check(are_texts and all(folders) and "/" not in "".join(folders), "folders: names")
        _check({type(bare), *map(type, flags)} == {bool}, "memory_kill, memory_group, signal_group, bare: booleans")
        _check(type(secrets) in (list, tuple) and {*map(type, secrets)} <= _TEXT, "secrets: strings")
        container = get("container")
        _check(type(container) is str and "/" not in container, "container: a name")
        policy = get("confinement")
        _check(policy is None or (type(policy) is dict and type(policy.get("abi")) is int), "confinement: a policy")
        piped_logs = get("piped_logs")
        _check(type(piped_logs) is bool, "piped_logs: a boolean")
        host_folder = get("host_folder", "")  # a node of 0.6.0 sends none
        _check(type(host_folder) is str, "host_folder: a path")
        rest = (*flags, tuple(folders), bare, tuple(secrets), container, policy, piped_logs, host_folder)
        return cls._make((*own, cwd, timeout, grace, cap, limit, *rest))


def specs_from_wire(items: Any, shared: Mapping[str, str]) -> list[StartSpec]:
    _check(type(items) is list, "specs: a list")
    specs: list[StartSpec] = []
    others: tuple[Any, ...] = ()
    for item in items:
        if others and type(item) is list and len(item) == OWN_FIELDS:
            specs.append(StartSpec._make(_own_fields(item, shared) + others))
        else:
            specs.append(StartSpec.from_wire(item, shared))
            others = specs[-1][OWN_FIELDS:]
    return specs


def _own_fields(row: list[Any], shared: Mapping[str, str]) -> tuple[Any, ...]:
    job, attempt, argv, env, directory = row
    _check_key(job, attempt)
    _check(type(argv) is list and {*map(type, argv)} == _TEXT, "argv: a list of strings")
    _check(type(directory) is str, "directory: a path")
    if type(env) is str:
        return job, attempt, argv, Environment(shared, AddedVariables(env)), directory
    check_env(env)
    return job, attempt, argv, Environment(shared, env) if shared else env, directory


class AttemptReport(NamedTuple):
    """The state of one attempt: starting, running, exited, or forgotten (acknowledged, and never run again).

    ``reason`` is exit, timeout, memory_limit (its own limit), out_of_memory (from the kernel log), spawn_failed,
    runner_lost, machine_restarted, runner_stopped, or the reason given to ``stop``. ``exit_code`` and ``signal`` are
    both None if the status is unknown. ``max_rss_mb`` is at least the runner's own 20 MB, which the child shares before
    its exec.
    """

    job: str
    attempt: int
    state: str
    pid: int | None = None
    started_ms: int | None = None  # wall clock
    ended_ms: int | None = None
    exit_code: int | None = None  # 0-255
    signal: int | None = None
    reason: str = ""
    error: str | None = None  # a message and the last lines of stderr; None after success
    usage: Mapping[str, float] = MappingProxyType({})  # user_seconds, system_seconds, max_rss_mb, over_memory_mb

    @property
    def key(self) -> Key:
        return (self.job, self.attempt)

    def to_row(self) -> tuple[Any, ...]:
        return (*self[:-1], dict(self.usage))

    @classmethod
    def from_wire(cls, item: Mapping[str, Any] | list[Any]) -> AttemptReport:
        """Ignores fields that a newer runner adds. The oldest runners send maps."""
        if isinstance(item, list):
            return cls._make(item[: len(cls._fields)])
        return cls(**item)


@dataclass(frozen=True, slots=True, kw_only=True)
class ActivitySample:
    """The activity of one running attempt. An attempt is stuck if none of these values changes."""

    job: str
    attempt: int
    cpu_seconds: float  # of all its processes and their reaped children, whatever session they moved to
    rss_mb: float
    stdout_bytes: int  # including what the log cap has dropped
    stderr_bytes: int
    progress_mtime_ms: int  # of progress.json; 0 if there is none
    over_memory_mb: float = 0.0  # the peak memory use, if it exceeded the limit

    def to_wire(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in _SAMPLE_FIELDS}

    @classmethod
    def from_wire(cls, item: Mapping[str, Any]) -> Self:
        return cls(**{name: item[name] for name in _SAMPLE_FIELDS})


_SAMPLE_FIELDS = tuple(ActivitySample.__dataclass_fields__)


def pack(kind: str, **body: Any) -> bytes:
    """One frame. Strings keep bytes that are not UTF-8 (argv and environments may have them)."""
    message = {"kind": kind, **body}
    try:
        payload: bytes = msgpack.packb(message)  # twice as fast as the fallback
    except UnicodeEncodeError:
        payload = msgpack.packb(message, unicode_errors="surrogateescape")
    if len(payload) > MAX_FRAME_BYTES:
        raise ProtocolError(f"a {kind} frame of {len(payload)} bytes is over the limit of {MAX_FRAME_BYTES}")
    return len(payload).to_bytes(4, "big") + payload


class FrameReader:
    """Splits a byte stream into messages. Buffers at most one frame."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterable[dict[str, Any]]:
        """Yields each complete message. Raises ``ProtocolError`` at the first illegal one."""
        self._buffer += data
        while len(self._buffer) >= 4:
            length = int.from_bytes(self._buffer[:4], "big")
            if length > MAX_FRAME_BYTES:
                raise ProtocolError(f"a frame of {length} bytes is over the limit of {MAX_FRAME_BYTES}")
            if len(self._buffer) < 4 + length:
                return
            payload = bytes(self._buffer[4 : 4 + length])
            del self._buffer[: 4 + length]
            yield _unpack(payload)


def _unpack(payload: bytes) -> dict[str, Any]:
    try:
        message = msgpack.unpackb(payload, unicode_errors="surrogateescape", strict_map_key=True)
    except (ValueError, TypeError, RecursionError) as error:  # msgpack's own errors are ValueErrors
        raise ProtocolError(f"a frame is not msgpack: {type(error).__name__}") from error
    _check(isinstance(message, dict) and isinstance(message.get("kind"), str), "a frame is a map with a kind")
    result: dict[str, Any] = message
    return result


def check_keys(items: Any) -> list[Key]:
    """``[[job, attempt], …]`` as keys. Raises ``ProtocolError``."""
    _check(isinstance(items, list), "items: a list")
    for item in items:
        _check(isinstance(item, list) and len(item) == 2, "an item is [job, attempt]")
        _check_key(item[0], item[1])
    return [(item[0], item[1]) for item in items]


def check_env(env: Any) -> None:
    _check(type(env) is dict and {*map(type, env), *map(type, env.values())} <= _TEXT, "env: strings")


def _check_key(job: Any, attempt: Any) -> None:
    if type(job) is not str or not job.isprintable() or not 0 < len(job) <= MAX_NAME_CHARACTERS:
        _check(False, f"job: 1 to {MAX_NAME_CHARACTERS} printable characters")
    _check(type(attempt) is int and 0 <= attempt < 2**53, "attempt: an integer >= 0")


def _is_seconds(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value < 1e9  # a NaN compares false


def _check(holds: object, what: str) -> None:
    if not holds:
        raise ProtocolError(f"illegal message: {what}")
