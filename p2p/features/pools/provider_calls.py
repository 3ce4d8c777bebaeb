"""Calls the providers in the background, with time limits, and keeps their responses for the next decision."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

from coordination.errors import CoordinationError, in_words
from coordination.pools.facts import ProviderListing, UpResult
from coordination.pools.records import CALL_SECONDS, MachinePool, RentedMachine
from coordination.wording import span
from p2p.access.secrets import Secrets
from p2p.features.pools.providers import PROVIDERS
from p2p.features.pools.providers.base import MAX_MESSAGE_CHARS, Provider, ProviderError
from p2p.runner.masking import Mask
from p2p.system.tasks import cancel_all, spawn

log = logging.getLogger(__name__)

EXPLAIN_SECONDS = 20.0
DOWN_SECONDS = 600.0
# A pool is listed after a tenth of the time since something last happened in it, within these limits.
SHORTEST_PAUSE_MS, LONGEST_PAUSE_MS = 1_000, 60_000

JoinCommand = Callable[[MachinePool, str, str], Awaitable[str]]  # (pool, name, token)


class ProviderCalls:
    """The attributes are by pool or by machine; see `PoolFacts`."""

    def __init__(self, secrets: Secrets, join_command: JoinCommand, now_ms: Callable[[], int]) -> None:
        self._secrets, self._join_command, self._now_ms = secrets, join_command, now_ms
        self._tasks: set[asyncio.Task[Any]] = set()
        self._listing: dict[str, asyncio.Task[None]] = {}
        self._active_ms: dict[str, int] = {}
        self._listed_ms: dict[str, int] = {}
        self.responded = asyncio.Event()
        self.calling: set[str] = set()
        self.listings: dict[str, ProviderListing] = {}
        self.list_errors: dict[str, str] = {}
        self.ups: dict[str, UpResult] = {}
        self.downs: dict[str, int] = {}
        self.down_errors: dict[str, str] = {}
        self.explanations: dict[str, str] = {}

    def note_activity(self, pool: str) -> None:
        self._active_ms[pool] = self._now_ms()

    def list_if_due(self, pool: MachinePool) -> None:
        now = self._now_ms()
        pause_ms = min(
            max((now - self._active_ms.setdefault(pool.name, now)) // 10, SHORTEST_PAUSE_MS), LONGEST_PAUSE_MS
        )
        if pool.name not in self._listing and now - self._listed_ms.get(pool.name, 0) >= pause_ms:
            self._listing[pool.name] = spawn(self._tasks, self._list(pool))

    def up(self, pool: MachinePool, machine: RentedMachine, token: str) -> None:
        self._start(machine, self._up(pool, machine, token))

    def down(self, pool: MachinePool, machine: RentedMachine) -> None:
        self._start(machine, self._down(pool, machine))

    def forget_list(self, pool: str) -> None:
        """After a change of the pool's settings or of the leader, an earlier list proves nothing."""
        if (task := self._listing.pop(pool, None)) is not None:
            task.cancel()
        for by_pool in (self.listings, self.list_errors, self._listed_ms, self._active_ms):
            by_pool.pop(pool, None)

    def keep_only(self, pools: Mapping[str, MachinePool], machines: Mapping[str, RentedMachine]) -> None:
        for pool in self._active_ms.keys() - pools.keys():
            self.forget_list(pool)
        for by_machine in (self.ups, self.downs, self.down_errors, self.explanations):
            for name in by_machine.keys() - machines.keys():
                del by_machine[name]

    async def close(self) -> None:
        await cancel_all(self._tasks)
        self._listing.clear()

    def _start(self, machine: RentedMachine, call: Coroutine[Any, Any, None]) -> None:
        def on_done(_: object) -> None:
            self.calling.discard(machine.name)
            self.note_activity(machine.pool)
            self.responded.set()

        self.calling.add(machine.name)
        spawn(self._tasks, call).add_done_callback(on_done)

    async def _list(self, pool: MachinePool) -> None:
        began_ms = self._now_ms()
        try:
            async with self._provider(pool, "listing its machines", CALL_SECONDS) as (provider, _):
                self.listings[pool.name] = ProviderListing(began_ms, await provider.list())
            self.list_errors.pop(pool.name, None)
        except ProviderError as error:
            if self.list_errors.get(pool.name) != str(error):
                log.warning("pool %s: %s", pool.name, error)
            self.listings.pop(pool.name, None)
            self.list_errors[pool.name] = str(error)
        self._listed_ms[pool.name] = self._now_ms()
        del self._listing[pool.name]

    async def _up(self, pool: MachinePool, machine: RentedMachine, token: str) -> None:
        """The time limit counts from the decision, because a later leader relies on it (`RentedMachine.settled_ms`)."""
        seconds, failure = pool.up_seconds - (self._now_ms() - machine.requested_ms) / 1000, ""
        try:
            if seconds <= 0:
                raise ProviderError("the leader was too slow to request it")
            async with self._provider(pool, "the request", seconds, token) as (provider, _):
                await provider.up(machine.name, await self._join_command(pool, machine.name, token))
        except ProviderError as error:
            failure = str(error)
        self.ups[machine.name] = UpResult(self._now_ms(), failure)

    async def _down(self, pool: MachinePool, machine: RentedMachine) -> None:
        """A machine that never joined is asked for its last output first, because that is deleted with it."""
        is_unexplained = machine.joined_ms is None and machine.started_ms is not None and not machine.failure
        if is_unexplained and machine.name not in self.downs:
            with suppress(ProviderError):
                async with self._provider(pool, "reading its output", EXPLAIN_SECONDS) as (provider, mask):
                    self.explanations[machine.name] = one_line(await provider.explain(machine.name), mask)
        try:
            async with self._provider(pool, "deleting it", DOWN_SECONDS) as (provider, _):
                await provider.down(machine.name)
            self.down_errors.pop(machine.name, None)
        except ProviderError as error:
            self.down_errors[machine.name] = str(error)
        self.downs[machine.name] = self._now_ms()

    @asynccontextmanager
    async def _provider(
        self, pool: MachinePool, what: str, seconds: float, *hidden: str
    ) -> AsyncIterator[tuple[Provider, Mask]]:
        """Turns every failure into a ProviderError whose message has no secrets."""
        mask = Mask(hidden)
        try:
            if pool.provider not in PROVIDERS:
                raise ProviderError(f"the leader's release has no provider {pool.provider}")
            async with asyncio.timeout(seconds):
                secrets = (await self._secrets.for_attempt(pool.owner, pool.secrets)).values
                mask = Mask([*hidden, *secrets.values()])
                yield PROVIDERS[pool.provider](pool, pool.label, secrets), mask
        except TimeoutError:
            raise ProviderError(f"{what} took longer than {span(seconds)}") from None
        except ProviderError as error:
            raise ProviderError(one_line(str(error), mask)) from None
        except Exception as error:
            if not isinstance(error, CoordinationError):
                log.exception("pool %s: %s failed", pool.name, what)
            raise ProviderError(one_line(in_words(error), mask)) from None


def one_line(text: str, mask: Mask) -> str:
    """One printable line. A long text keeps its beginning, which names the call, and its end, which has the error."""
    line = " ".join("".join(c if c.isprintable() else " " for c in mask.text(text)).split())
    if len(line) <= MAX_MESSAGE_CHARS:
        return line
    return f"{line[: MAX_MESSAGE_CHARS // 5]} … {line[-MAX_MESSAGE_CHARS * 4 // 5 :]}"
