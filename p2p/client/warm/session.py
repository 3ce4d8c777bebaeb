"""The program's side of the conversation with one attempt of a worker (see `wire`). It outlasts its connections."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from p2p.client.call_files import Change
from p2p.client.calls import LARGE_BYTES, PackedCall
from p2p.client.warm import wire
from p2p.client.warm.channel import Broken, WorkerChannel

PING_SECONDS = 5.0
READ_BYTES = 8 << 20  # of a file, per request


class WorkerSession:
    """One thread uses it, but any thread may call `tell`. The methods raise Broken."""

    def __init__(self) -> None:
        self._channel: WorkerChannel | None = None
        self._batch = self._received = 0
        self._large: dict[bytes, int] = {}  # the numbers of the pickles that the worker has kept
        self._numbers = count()
        self._sent_at = 0.0

    @property
    def is_connected(self) -> bool:
        return self._channel is not None

    def resume(self, channel: WorkerChannel) -> bool:
        """Continues on a new connection. Returns whether the worker has received the last batch."""
        self._channel = channel
        self.send(wire.HELLO, self._batch, self._received)
        while (message := channel.receive())[0] != wire.HELLO:
            pass
        if message[1] != self._batch:
            self._large = {}
        return bool(message[1] == self._batch)

    def disconnect(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()

    def run(self, calls: Sequence[PackedCall | None]) -> None:
        """Starts a batch. A large pickle is sent once, for as long as consecutive batches use it."""
        kept, self._large = self._large, {}
        large: dict[int, bytes | None] = {}

        def piece(pickled: bytes) -> bytes | int:
            if len(pickled) < LARGE_BYTES:
                return pickled
            if pickled not in self._large:
                number = self._large[pickled] = kept[pickled] if pickled in kept else next(self._numbers)
                large[number] = None if pickled in kept else pickled
            return self._large[pickled]

        def row(call: PackedCall) -> tuple[Any, ...]:
            named = {name: piece(argument) for name, argument in call.named.items()}
            return piece(call.function.pickled), [*map(piece, call.arguments)], named

        rows = [None if call is None else row(call) for call in calls]
        self._batch, self._received = self._batch + 1, 0
        self.send(wire.RUN, self._batch, rows, large)

    def messages(self) -> Iterator[wire.Message]:
        """The messages of the batch. The caller knows which one is the last."""
        while True:
            message = self._connected().receive()
            if message[0] != wire.BEAT:
                self._received += 1
                yield message
            elif time.monotonic() - self._sent_at > PING_SECONDS:
                self.send(wire.PING)

    def read(self, change: Change) -> Iterator[bytes]:
        """The content of a file of the last outcome. Raises OSError. After Broken, that outcome arrives again."""
        try:
            for offset in range(change.get("start", 0), change["size"], READ_BYTES):
                self.send(wire.READ, change["source"], offset, min(READ_BYTES, change["size"] - offset))
                while (message := self._connected().receive())[0] != wire.CONTENT:
                    pass
                if isinstance(message[1], str):
                    raise OSError(message[1])
                yield message[1]
        except Broken:
            self._received -= 1
            raise

    def keep_alive(self) -> None:
        """Checks the connection of an idle worker, if that is due."""
        if time.monotonic() - self._sent_at > PING_SECONDS:
            self.send(wire.PING)
            self._connected().receive()

    def send(self, *message: Any) -> None:
        self._connected().send(*message)
        self._sent_at = time.monotonic()

    def tell(self, *message: Any) -> bool:
        """Like `send`, but returns whether it succeeded."""
        with suppress(Broken):
            self.send(*message)
            return True
        return False

    def _connected(self) -> WorkerChannel:
        if (channel := self._channel) is None:
            raise Broken("there is no connection")
        return channel
