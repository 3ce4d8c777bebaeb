"""Commands on their way through the journal: how they are sent, and what their sender is told.

Decides what counts as "nothing was done" and what as "it may have been done". Which commands there are to send is
decided by `dispatcher`. One event loop owns it.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, NamedTuple, Protocol, TypeVar

from coordination.errors import OutcomeUnknown, Refused
from coordination.queue import commands as c

T = TypeVar("T")
SomeCommand = TypeVar("SomeCommand", bound=c.Command)
OnCommit = Callable[[int], object]  # is given the index of an entry, on any thread

PROPOSE_SECONDS = 10.0


class RequestName(NamedTuple):
    """Identifies a request that may arrive more than once: its name, and when its caller made it, if with a key of its
    own."""

    name: str = ""
    at_ms: int = 0


REQUEST_NAME: ContextVar[RequestName] = ContextVar("ask", default=RequestName())  # noqa: B039 - nobody can change it


class Journal(Protocol):
    """What a leader needs of `p2p.raft.driver`. Futures are answered on another thread."""

    def propose(self, body: bytes, *, more: bool = False, committed: OnCommit | None = None) -> Future[Any]: ...
    def query(self, question: Callable[[], T]) -> Future[T]: ...
    def pause(self, until: threading.Event, seconds: float) -> None: ...


class Proposals:
    """`level`: of the entries that every voter reads. `translate` turns the journal's errors into those of
    `coordination.errors`."""

    def __init__(
        self, journal: Journal, *, level: Callable[[], int], translate: Callable[[Exception], Exception]
    ) -> None:
        self._journal, self._level, self._translate = journal, level, translate
        self.under_way: set[Future[Any]] = set()  # entries that are not applied yet

    def send(self, command: c.Command, *, more: bool = False, committed: OnCommit | None = None) -> Future[Any]:
        """Returns what `answer` takes; raises if nothing was done. `more`: another follows at once, and is to be
        written together with this one. `committed` is called before it is applied."""
        future = self._journal.propose(c.encode(named(command), self._level()), more=more, committed=committed)
        self.under_way.add(future)
        future.add_done_callback(self.under_way.discard)
        return future

    def send_together(self, commands: Sequence[c.Command]) -> list[Future[Any]]:
        """Has these written with one sync of each disk. Raises only if none of them was sent."""
        sent: list[Future[Any]] = []
        for number, command in enumerate(commands, 1):
            try:
                sent.append(self.send(command, more=number < len(commands)))
            except Exception as error:
                if not sent:
                    raise
                sent.append(Future())
                sent[-1].set_exception(error)
        return sent

    async def answer(self, sent: Future[Any], *, early: asyncio.Future[Any] | None = None, waited: float = 0.0) -> Any:
        """The result of an entry, once the event loop has had its events; or what `early` is given before that.
        `waited`: seconds of its time that are over. Raises Refused if that is the result, or if nothing was done, and
        OutcomeUnknown if no result came in time."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future() if early is None else early

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        sent.add_done_callback(lambda _: loop.is_closed() or loop.call_soon_threadsafe(wake))
        too_late = loop.call_later(PROPOSE_SECONDS - waited, wake)
        try:
            if (known := await woken) is not None:
                return known
        finally:
            too_late.cancel()
            sent.cancel()  # which takes back only what the journal has not taken yet
        if sent.cancelled():
            raise Refused(503, "the journal is too slow; nothing was done")
        if not sent.done():
            raise OutcomeUnknown("no answer from the journal in time: it may have been done")
        try:
            result = sent.result()
        except Exception as error:
            raise self._translate(error) from error
        if isinstance(result, Refused):
            raise result
        return result


def named(command: SomeCommand) -> SomeCommand:
    """The command with the name of the request that it is made for, if it is of a kind that has one."""
    request = REQUEST_NAME.get()
    if any(request) and isinstance(command, c.Submit | c.Lay | c.Release | c.Cancel | c.Retry):
        return replace(command, ask=request.name, asked_ms=request.at_ms)
    return command
