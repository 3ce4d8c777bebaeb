"""Proposes commands to the journal and waits for their results.

This module decides which failures mean "nothing was done" and which mean "it may have been done". Its callers decide
which commands to propose. One event loop owns it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, NamedTuple, Protocol, TypeVar

from coordination.errors import OutcomeUnknown, Refused
from coordination.queue import commands as c

T = TypeVar("T")

PROPOSE_SECONDS = 10.0
MOST_ITEMS = 500  # per entry, if each is processed separately, because an entry blocks the apply thread
MOST_ENDS = 250  # results per entry; each may release dependent jobs
TOGETHER = 2  # large entries per write; the apply thread does nothing else between them


class RequestName(NamedTuple):
    """Identifies a request that may arrive more than once. `at_ms` is the time at which the caller first sent it, if
    the caller supplied an idempotency key."""

    name: str = ""
    at_ms: int = 0


REQUEST_NAME: ContextVar[RequestName] = ContextVar("ask", default=RequestName())  # noqa: B039 - the default is immutable


class LeaderJournal(Protocol):
    """What a leader needs of `p2p.raft.driver`. Futures are resolved on another thread."""

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]: ...
    def query(self, question: Callable[[], T]) -> Future[T]: ...


class Proposals:
    """`translate` converts the journal's errors to those of `coordination.errors`."""

    def __init__(self, journal: LeaderJournal, translate: Callable[[Exception], Exception]) -> None:
        self._journal, self._translate = journal, translate
        self.under_way: set[Future[Any]] = set()  # entries that are not applied yet

    def send_together(self, commands: Sequence[c.Command], level: int) -> list[Future[Any]]:
        """Proposes commands so that they share one sync of each disk, and returns a future for each, to be passed to
        `answer`. `level` is the entry format that every voter reads. Raises only if none of them was proposed."""
        sent: list[Future[Any]] = []
        for number, command in enumerate(commands, 1):
            try:
                future = self._journal.propose(c.encode(_named(command), level), more=number < len(commands))
            except Exception as error:
                if not sent:
                    raise
                future = Future()
                future.set_exception(error)
            self.under_way.add(future)
            future.add_done_callback(self.under_way.discard)
            sent.append(future)
        return sent

    async def answer(self, sent: Future[Any]) -> Any:
        """Returns the result of an entry, after the event loop has received its events. Raises Refused if that is the
        result or if nothing was done, and OutcomeUnknown if no result arrived in time."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        sent.add_done_callback(lambda _: loop.is_closed() or loop.call_soon_threadsafe(wake))
        too_late = loop.call_later(PROPOSE_SECONDS, wake)
        try:
            await woken
        finally:
            too_late.cancel()
            sent.cancel()  # only has an effect if the journal has not accepted the entry yet
        if sent.cancelled():
            raise Refused(503, "the journal is too slow; nothing was done")
        if not sent.done():
            raise OutcomeUnknown("the journal did not respond in time; the change may have been applied")
        try:
            result = sent.result()
        except Exception as error:
            raise self._translate(error) from error
        if isinstance(result, Refused):
            raise result
        return result


def entry_slices(items: tuple[T, ...], most: int = MOST_ITEMS) -> Iterator[tuple[T, ...]]:
    """The items, cut so that each slice goes into one entry."""
    return (items[at : at + most] for at in range(0, len(items), most))


def _named(command: c.Command) -> c.Command:
    """Adds the name of the current request to a command that has a field for it."""
    request = REQUEST_NAME.get()
    if any(request) and isinstance(command, c.Submit | c.Lay | c.Release | c.Cancel | c.Retry):
        return replace(command, ask=request.name, asked_ms=request.at_ms)
    return command


async def after_events(read: Future[T]) -> T:
    """Returns the result of a read, after the event loop has received the events that were published before it."""
    result = asyncio.wrap_future(read)
    if result.done():  # since Python 3.14, a finished future does not wait for the loop's earlier callbacks
        await asyncio.sleep(0)
    return await result
