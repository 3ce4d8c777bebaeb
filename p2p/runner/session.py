"""The daemon's side of a client connection: checks the peer's user and each message, and calls the daemon."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from signal import SIGTERM
from typing import Any, Protocol, cast

from p2p.runner import protocol
from p2p.runner.confinement.start import discard_spare
from p2p.runner.environment import NOTHING
from p2p.runner.linux import inherited
from p2p.runner.linux.processes import peer_of

MAX_UNSENT_BYTES = 256 * 1024 * 1024  # twice the reports of 20,000 failed attempts; then the client is dropped
# A node of 0.6.0 uses only what the ``hello`` lists.
_ABILITIES = {
    **dict.fromkeys(("shares_env", "rows", "enters", "signals", "pauses"), True),
    "fields": protocol.StartSpec._fields,
}


class SessionHandler(Protocol):
    def on_hello(self, session: RunnerSession) -> list[protocol.AttemptReport]: ...
    def on_disconnected(self, session: RunnerSession) -> None: ...
    def on_start(self, specs: Iterable[protocol.StartSpec]) -> None: ...
    def on_stop(self, key: protocol.Key, *, reason: str, grace_seconds: float, signal: int) -> None: ...
    def on_kill(self, key: protocol.Key, *, reason: str, error: str) -> None: ...
    def on_ack(self, keys: Iterable[protocol.Key]) -> None: ...
    def on_sample(self, session: RunnerSession, number: Any) -> None: ...
    def secrets_of(self, key: protocol.Key) -> Sequence[str]: ...
    def on_enter(self, key: protocol.Key, argv: list[str]) -> str: ...
    def on_shutdown(self) -> int: ...
    def log(self, line: str) -> None: ...


class RunnerSession(asyncio.Protocol):
    def __init__(self, host: SessionHandler) -> None:
        self._host = host
        self._reader = protocol.FrameReader()
        self._greeted = False
        self._shared_env = NOTHING
        self._transport: asyncio.Transport

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        peer = peer_of(transport.get_extra_info("socket"))
        if not peer.is_trusted:
            self._host.log(f"rejected a connection from user {peer.uid}, pid {peer.pid}")
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        try:
            for message in self._reader.feed(data):
                if self._transport.is_closing():
                    return
                self._dispatch(message)
        except protocol.ProtocolError as error:
            self._host.log(f"closed a connection: {error}")
            self._send("error", message=str(error))
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        self._host.on_disconnected(self)

    # -- in

    def _dispatch(self, message: dict[str, Any]) -> None:
        kind = message["kind"]
        if kind != "hello" and not self._greeted:
            raise protocol.ProtocolError("the first message is hello")
        match kind:
            case "start":
                self._on_start(message)
            case "ack":
                self._host.on_ack(protocol.check_keys(message.get("items")))
            case "sample":
                self._host.on_sample(self, message.get("number"))
            case "hello":
                self._on_hello(message)
            case "stop":
                self._on_stop(message)
            case "secrets":
                self._on_secrets(message)
            case "enter":
                self._on_enter(message)
            case "shutdown":
                self._send("shutdown", unfinished=self._host.on_shutdown())
            case _:
                raise protocol.ProtocolError(f"unknown kind {kind[:50]!r}")

    def _on_hello(self, message: dict[str, Any]) -> None:
        if message.get("protocol") != protocol.PROTOCOL:
            raise protocol.ProtocolError(
                f"this runner speaks protocol {protocol.PROTOCOL}, the client {message.get('protocol')!r}"
            )
        own = {"protocol": protocol.PROTOCOL, "version": protocol.VERSION, "pid": os.getpid()}
        self._send("hello", **own, inherited=self._inherit(message.get("inherited"))._asdict(), **_ABILITIES)
        self._greeted = True
        self.send_reports("known", self._host.on_hello(self))
        self._send("known", items=[], last=True)

    def _inherit(self, item: Any) -> inherited.InheritedAttributes:
        try:
            wanted = inherited.InheritedAttributes.from_wire(item)
        except ValueError as error:
            raise protocol.ProtocolError(str(error)) from None
        inherited.take_over(wanted)
        discard_spare()
        return inherited.own()

    def _on_start(self, message: dict[str, Any]) -> None:
        if "env" in message:
            protocol.check_env(message["env"])
            self._shared_env = message["env"]
        self._host.on_start(protocol.specs_from_wire(message.get("specs"), self._shared_env))

    def _on_stop(self, message: dict[str, Any]) -> None:
        (key,) = protocol.check_keys([message.get("key")])
        reason, grace = message.get("reason"), message.get("grace_seconds")
        if not isinstance(reason, str) or not isinstance(grace, int | float) or not 0 <= grace < 1e9:
            raise protocol.ProtocolError("stop: a reason and grace_seconds >= 0")
        signal = message.get("signal", 0)
        if not isinstance(signal, int) or not 0 <= signal <= SIGTERM:
            raise protocol.ProtocolError("stop: a signal up to SIGTERM")
        if isinstance(error := message.get("kill"), str):
            self._host.on_kill(key, reason=reason, error=error)
        else:
            self._host.on_stop(key, reason=reason, grace_seconds=grace, signal=signal)

    def _on_secrets(self, message: dict[str, Any]) -> None:
        values = [value for key in protocol.check_keys(message.get("items")) for value in self._host.secrets_of(key)]
        self._send("secrets", number=message.get("number"), values=values)

    def _on_enter(self, message: dict[str, Any]) -> None:
        keys, argv = protocol.check_keys(message.get("items")), message.get("argv")
        if len(keys) != 1 or not isinstance(argv, list) or {*map(type, argv)} != {str}:
            raise protocol.ProtocolError("enter: one item, and argv as a list of strings")
        self._send("enter", number=message.get("number"), problem=self._host.on_enter(keys[0], argv))

    # -- out

    def send_reports(self, kind: str, reports: Sequence[protocol.AttemptReport]) -> None:
        for start in range(0, len(reports), protocol.MAX_REPORTS_PER_FRAME):
            some = reports[start : start + protocol.MAX_REPORTS_PER_FRAME]
            self._send(kind, items=list(map(protocol.AttemptReport.to_row, some)))

    def send_sample(self, number: Any, samples: Sequence[protocol.ActivitySample]) -> None:
        self._send("sample", number=number, items=[sample.to_wire() for sample in samples])

    def displace(self) -> None:
        self._send("displaced")
        self.close()

    def close(self) -> None:
        self._transport.close()

    def _send(self, kind: str, **body: Any) -> None:
        if self._transport.is_closing():
            return
        self._transport.write(protocol.pack(kind, **body))
        if self._transport.get_write_buffer_size() > MAX_UNSENT_BYTES:
            self._host.log("dropped a client that does not read")
            self._transport.abort()
