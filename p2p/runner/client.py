"""The node's client for its runner: starts and stops attempts, and receives reports.

A lost connection loses nothing, because ``connect`` returns every attempt that is running or unacknowledged. Reports
are delivered at least once. ``exited`` is final: any other report of that attempt is older.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, cast

from p2p.runner.address import PAUSE_SOCKET_NAME, connect_to
from p2p.runner.environment import NOTHING, as_text, layers
from p2p.runner.launch import launch
from p2p.runner.linux import inherited
from p2p.runner.protocol import (
    MAX_START_BYTES_PER_FRAME,
    OWN_FIELDS,
    PREVIOUS_VERSION,
    PROTOCOL,
    VERSION,
    ActivitySample,
    AttemptReport,
    FrameReader,
    Key,
    ProtocolError,
    RunnerBusy,
    RunnerUnavailable,
    StartSpec,
    pack,
)

REQUEST_SECONDS = 30.0
_RETRY_SECONDS = 0.05
_MAX_ACKS_PER_FRAME = 10_000
_MAX_STARTS_PER_FRAME = 48  # the runner starts these while the node prepares the next ones

__all__ = ["ActivitySample", "AttemptReport", "RunnerBusy", "RunnerClient", "RunnerUnavailable", "StartSpec"]


class RunnerClient:
    """A runner has one client at a time: a newer one displaces an older one, whose ``on_lost`` is called.

    Both callbacks run on the event loop. ``on_lost`` is called once per connection, and not after ``close``.
    """

    def __init__(
        self,
        directory: Path,
        *,
        on_report: Callable[[list[AttemptReport]], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._directory = Path(os.path.abspath(directory))  # noqa: PTH100  (resolve() would follow the user's links)
        self._on_report = on_report
        self._on_lost = on_lost
        self._link: _Link | None = None
        self._numbers = itertools.count(1)
        self._launched = False  # whether this client has started a runner
        self.runner_version: str | None = None  # of the last connected runner

    @property
    def connected(self) -> bool:
        return self._link is not None and self._link.open

    @property
    def runner_pid(self) -> int | None:
        return self._link.hello["pid"] if self._link else None

    @property
    def is_too_old(self) -> bool:
        """Whether the last connected runner is older than the previous release's. Its attempts are only followed until
        they have finished: nothing is started, entered or paused there. May be read from any thread."""
        return self.runner_version is not None and tuple(map(int, self.runner_version.split("."))) < PREVIOUS_VERSION

    def connect_for_pause(self) -> socket.socket:
        """A connection to a `p2p.runner.pauses.holder`. May be called from any thread. Raises OSError."""
        return connect_to(self._directory, PAUSE_SOCKET_NAME)

    @property
    def differences(self) -> Sequence[str]:
        """How the limits, umask and groups of new jobs differ from those that a new runner would give them."""
        return self._link.differences if self._link and not self._launched else ()

    @property
    def outdated(self) -> bool:
        """Whether the connected runner should be replaced once it is idle."""
        return self.is_other_build or bool(self.differences)

    @property
    def is_other_build(self) -> bool:
        """A usable runner that this client started never counts, because its replacement would be identical."""
        if self._link is None:
            return False
        return self.is_too_old or (self.runner_version != VERSION and not self._launched)

    @property
    def lost_reason(self) -> str | None:
        return self._link.lost_reason if self._link else None

    async def connect(self, *, spawn: bool = True, timeout: float = 10) -> list[AttemptReport]:
        """Returns all running and unacknowledged attempts, and starts a runner if none responds. Raises
        ``RunnerUnavailable``, or ``ProtocolError`` if the protocol versions differ."""
        await self.close()
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        try:
            async with asyncio.timeout_at(end):
                while True:
                    try:
                        return await self._connect_once()
                    except (OSError, RunnerUnavailable) as error:
                        if not spawn:
                            raise RunnerUnavailable(f"no runner responds in {self._directory}: {error}") from error
                    await launch(self._directory, timeout_seconds=max(0.1, end - loop.time()))
                    self._launched = True
                    await asyncio.sleep(0 if self._answers() else _RETRY_SECONDS)
        except TimeoutError:
            await self.close()
            raise RunnerUnavailable(f"the runner in {self._directory} did not respond within {timeout:g} s") from None

    async def start(self, specs: Iterable[StartSpec]) -> None:
        """Starts attempts, idempotently by (job, attempt). All frames are written before the first suspension."""
        link = self._linked()
        if self.is_too_old:
            raise RunnerUnavailable(f"the runner of version {self.runner_version} is too old to start jobs")
        for shared, some in _by_frame(specs):
            link.write("start", specs=some, **({} if shared is link.shared_env else {"env": shared}))
            link.shared_env = shared
        await link.drain()

    async def stop(self, job: str, attempt: int, *, reason: str, grace_seconds: float, signal: int = 0) -> None:
        """Sends the `signal` or SIGTERM, and SIGKILL after the grace period. Does nothing for an unknown attempt."""
        await self._linked().send("stop", key=[job, attempt], reason=reason, grace_seconds=grace_seconds, signal=signal)

    async def kill(self, job: str, attempt: int, *, reason: str, error: str) -> None:
        """See `ProcessSupervisor.kill`."""
        await self._linked().send("stop", key=[job, attempt], reason=reason, grace_seconds=0, kill=error)

    async def ack(self, items: Sequence[Key]) -> None:
        """Acknowledges results. The runner forgets these attempts, but will not start them again."""
        link = self._linked()
        for start in range(0, len(items), _MAX_ACKS_PER_FRAME):
            await link.send("ack", items=items[start : start + _MAX_ACKS_PER_FRAME])

    async def sample(self) -> list[ActivitySample]:
        """Samples each running attempt's activity. An attempt that is not yet reported as running may be missing."""
        number = next(self._numbers)
        response = await self._linked().request(("sample", number), "sample", number=number)
        return [ActivitySample.from_wire(item) for item in response["items"]]

    async def secrets(self, key: Key) -> list[str]:
        """The values that are masked for an attempt. Only the runner that started the attempt has them."""
        link, number = self._linked(), next(self._numbers)
        if "secrets" not in link.hello.get("fields", ()):  # the oldest runners would close the connection
            return []
        return list((await link.request(("secrets", number), "secrets", number=number, items=[key]))["values"])

    async def enter(self, key: Key, argv: Sequence[str]) -> str:
        """Starts another process in a running attempt. Returns the problem, if there is one."""
        link, number = self._linked(), next(self._numbers)
        return str((await link.request(("enter", number), "enter", number=number, items=[key], argv=argv))["problem"])

    async def shutdown(self) -> None:
        """Stops an idle runner. Unacknowledged results stay on disk. Raises ``RunnerBusy`` while jobs run."""
        link = self._linked()
        response = await link.request(("shutdown", None), "shutdown")
        if response["unfinished"]:
            raise RunnerBusy(f"{response['unfinished']} jobs are unfinished")
        await link.gone.wait()
        self._link = None

    async def close(self) -> None:
        """Closes the connection. The runner and its jobs continue."""
        link, self._link = self._link, None
        if link is not None:
            link.on_lost = None
            link.close()
            await link.gone.wait()

    async def _connect_once(self) -> list[AttemptReport]:
        link, wanted = _Link(), inherited.own()
        await asyncio.get_running_loop().create_unix_connection(lambda: link, sock=connect_to(self._directory))
        try:
            # The runner of 0.6.0 sends its reports as rows only on request.
            await link.send("hello", protocol=PROTOCOL, rows=True, inherited=wanted._asdict())
            known = await link.greeting()
            self.runner_version = link.hello["version"]
            if not self.is_too_old:
                actual = inherited.InheritedAttributes.from_wire(link.hello["inherited"])
                link.differences = inherited.differences(actual, wanted)
        except BaseException:
            link.close()
            raise
        link.on_report, link.on_lost = self._on_report, self._on_lost
        self._link = link
        return known

    def _answers(self) -> bool:
        try:
            connect_to(self._directory).close()
        except OSError:
            return False
        return True

    def _linked(self) -> _Link:
        if self._link is None or not self._link.open:
            raise RunnerUnavailable("not connected to the runner")
        return self._link


class _Link(asyncio.Protocol):
    def __init__(self) -> None:
        self.on_report: Callable[[list[AttemptReport]], None] | None = None
        self.on_lost: Callable[[], None] | None = None
        self.hello: dict[str, Any] = {}
        self.differences: Sequence[str] = ()
        self.shared_env = NOTHING  # as last sent to the runner
        self.lost_reason: str | None = None
        self.gone = asyncio.Event()
        self._reader = FrameReader()
        self._known: dict[Key, AttemptReport] = {}
        self._waiting: dict[tuple[str, Any], asyncio.Future[dict[str, Any]]] = {}
        self._writable = asyncio.Event()
        self._writable.set()
        self._transport: asyncio.Transport | None = None

    @property
    def open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    async def greeting(self) -> list[AttemptReport]:
        """Returns the latest report of each known attempt."""
        await self._response(("known", None))
        known, self._known = self._known, {}
        return list(known.values())

    async def send(self, kind: str, **body: Any) -> None:
        self.write(kind, **body)
        await self.drain()

    def write(self, kind: str, **body: Any) -> None:
        if not self.open or self._transport is None:
            raise RunnerUnavailable(self.lost_reason or "the connection to the runner is closed")
        self._transport.write(pack(kind, **body))

    async def drain(self) -> None:
        await self._writable.wait()

    async def request(self, key: tuple[str, Any], kind: str, **body: Any) -> dict[str, Any]:
        await self.send(kind, **body)
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                return await self._response(key)
        except TimeoutError:
            raise RunnerUnavailable(f"the runner did not respond to {kind} within {REQUEST_SECONDS:g} s") from None

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    async def _response(self, key: tuple[str, Any]) -> dict[str, Any]:
        if self.gone.is_set():
            raise RunnerUnavailable(self.lost_reason or "the connection to the runner is closed")
        waiting = self._waiting.get(key)
        if waiting is None:
            waiting = self._waiting[key] = asyncio.get_running_loop().create_future()
        try:
            return await waiting
        finally:
            self._waiting.pop(key, None)

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def data_received(self, data: bytes) -> None:
        for message in self._reader.feed(data):
            self._on_message(message)

    def connection_lost(self, error: Exception | None) -> None:
        self.lost_reason = self.lost_reason or (str(error) if error else "the runner closed the connection")
        self.gone.set()
        self._writable.set()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(RunnerUnavailable(self.lost_reason))
        on_lost, self.on_lost = self.on_lost, None
        if on_lost is not None:
            on_lost()

    def _on_message(self, message: dict[str, Any]) -> None:
        kind = message["kind"]
        if kind in ("known", "reports"):
            reports = list(map(AttemptReport.from_wire, message["items"]))
            if self.on_report is None:
                self._known.update((report.key, report) for report in reports)
            elif reports:
                self.on_report(reports)
            if message.get("last"):
                self._resolve(("known", None), message)
        elif kind == "hello":
            self.hello = message
        elif kind == "displaced":
            self.lost_reason = "a newer orchestrator took over the runner"
        elif kind == "error":
            self.lost_reason = message["message"]
            for waiting in self._waiting.values():
                if not waiting.done():
                    waiting.set_exception(ProtocolError(message["message"]))
        else:
            if kind == "shutdown" and not message["unfinished"]:
                self.on_lost = None  # the runner now closes the connection, perhaps before our caller runs again
            self._resolve((kind, message.get("number")), message)

    def _resolve(self, key: tuple[str, Any], message: dict[str, Any]) -> None:
        waiting = self._waiting.get(key)
        if waiting is not None and not waiting.done():
            waiting.set_result(message)


def _by_frame(specs: Iterable[StartSpec]) -> Iterator[tuple[Mapping[str, str], list[Any]]]:
    """Splits the specs into batches that fit a frame, each with its shared environment."""
    batch: list[Any] = []
    common, size, others = NOTHING, 0, tuple[Any, ...]()
    for spec in specs:
        shared, own = layers(spec.env)
        text = as_text(shared, own)
        cost = 500 + sum(map(len, spec.argv)) + (_characters(own) if text is None else len(text))
        is_full = len(batch) == _MAX_STARTS_PER_FRAME or size + cost > MAX_START_BYTES_PER_FRAME
        if batch and (is_full or shared is not common):
            yield common, batch
            batch = []
        if not batch:
            common, size, others = shared, 0, ()
        env = dict(own) if text is None else text
        if spec[OWN_FIELDS:] == others:
            batch.append((spec.job, spec.attempt, spec.argv, env, spec.directory))
        else:
            batch.append(spec.to_wire(env))
            others = spec[OWN_FIELDS:]
        size += cost
    if batch:
        yield common, batch


def _characters(env: Mapping[str, str]) -> int:
    return len("".join(env)) + len("".join(env.values()))
