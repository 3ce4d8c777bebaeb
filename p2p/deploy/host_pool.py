"""Runs an action on many hosts with limited concurrency. A failure on one host does not stop the others."""

from __future__ import annotations

import asyncio
import getpass
import secrets
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from types import TracebackType
from typing import Any, Self, TypeVar

from p2p.deploy.host import Host, Say
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.remote import Remote
from p2p.errors import CliError, Failed

S = TypeVar("S")
T = TypeVar("T")
K = TypeVar("K")
DEFAULT_PARALLEL = 16
FIRST_HOST_SECONDS = 5.0
OTHER_HOST_SECONDS = 15.0
THESE = "\0"  # placeholder for host names in a hint


class HostPool:
    """An async context manager that keeps the hosts of a command connected."""

    def __init__(
        self, plans: Iterable[HostPlan], inventory: Inventory, say: Say, *, parallel: int, accept_new: bool = False
    ) -> None:
        self.inventory, self.say = inventory, say
        self._plans, self._parallel, self._accept_new = tuple(plans), parallel, accept_new
        self._stack = AsyncExitStack()
        self.hosts: dict[str, Host] = {}
        self.absent: dict[str, CliError] = {}
        self._first_hold: asyncio.Task[Any] | None = None

    async def __aenter__(self) -> Self:
        hosts, self.absent = await spread({plan.name: plan for plan in self._plans}, self._connect, self._parallel)
        self.hosts = {plan.name: hosts[plan.name] for plan in self._plans if plan.name in hosts}
        return self

    async def __aexit__(self, kind: type[BaseException] | None, _: object, __: TracebackType | None) -> None:
        await self._stack.aclose()

    async def _connect(self, plan: HostPlan) -> Host:
        remote = await self._stack.enter_async_context(Remote(plan, self.inventory, accept_new=self._accept_new))
        host = await Host.met(plan, self.inventory, remote, self.say)
        host.say("")  # connected and idle
        return host

    def all_present(self, what: str) -> None:
        """Raises Failed with all connection errors, if there are any."""
        names = ",".join(sorted(self.absent))
        rest = f"or leave it out: --skip {names}; if it is gone permanently: p2pctl fleet remove {names}"
        raise_all(self.absent, f"{what}: nothing was changed on any host", rest if self.hosts else "")

    async def hold(self, order: str, *, rolls: bool) -> None:
        """Locks the hosts until the pool is closed. Raises Failed if another command holds a lock.

        One host is locked first, so that one of two concurrent commands wins. A command that `rolls` (restarts or stops
        nodes) always starts with the same host, even if it is not selected. Otherwise two commands could each stop a
        node that the other relies on.
        """
        by = f"{order}, by {getpass.getuser()} on {socket.gethostname()}"
        mark = secrets.token_hex(8)

        async def one(host: Host) -> None:
            held = asyncio.Event()
            task = asyncio.create_task(
                host.order("hold", seconds=None, held=held, order=by, name=host.name, mark=mark, fresh=not rolls)
            )
            self._stack.push_async_callback(_cancel, task)
            self._first_hold = self._first_hold or task
            waiter = asyncio.create_task(held.wait())
            await asyncio.wait({task, waiter}, return_when=asyncio.FIRST_COMPLETED)
            waiter.cancel()
            if not held.is_set():
                await task

        first = await self._first_host() if rolls else next(iter(self.hosts.values()))
        raise_all((await spread({first.name: first}, one, 1))[1], f"{order}: nothing was changed on any host")
        others = {name: host for name, host in self.hosts.items() if name != first.name}
        raise_all((await spread(others, one, self._parallel))[1], f"{order}: nothing was changed on any host")

    @property
    def holds(self) -> bool:
        """Whether the first lock is still held. It is lost if the connection breaks or is silent for a minute."""
        return self._first_hold is not None and not self._first_hold.done()

    async def _first_host(self) -> Host:
        """The first reachable host of the inventory, whether or not it is selected."""
        for plan in self.inventory.hosts:
            if plan.name in self.hosts:
                return self.hosts[plan.name]
            try:
                async with asyncio.timeout(FIRST_HOST_SECONDS):
                    return await self._connect(plan)
            except (CliError, TimeoutError):
                continue
        raise AssertionError("at least one host was chosen")

    async def others(self, act: Callable[[Host], Awaitable[T]]) -> tuple[dict[str, T], list[str]]:
        """The results of a read-only `act` on the hosts that were not chosen, and the names of those that failed."""

        async def one(plan: HostPlan) -> T:
            try:
                async with asyncio.timeout(OTHER_HOST_SECONDS):
                    return await act(await self._connect(plan))
            except TimeoutError:
                raise Failed(f"{plan.name}: no response") from None

        plans = {plan.name: plan for plan in self.inventory.hosts if plan not in self._plans}
        results, errors = await spread(plans, one, self._parallel)
        return results, sorted(errors)

    async def each(
        self, act: Callable[[Host], Awaitable[T]], names: Iterable[str] | None = None
    ) -> tuple[dict[str, T], dict[str, CliError]]:
        """The results and the errors of `act`, by host."""
        chosen = self.hosts if names is None else {name: self.hosts[name] for name in names}
        return await spread(chosen, act, self._parallel)

    async def all(self, act: Callable[[Host], Awaitable[T]], names: Iterable[str] | None = None) -> dict[str, T]:
        """The results of `act`, by host. Raises Failed with every reason if it failed on any of them."""
        results, errors = await self.each(act, names)
        raise_all(errors)
        return results


async def spread(
    things: Mapping[K, S], act: Callable[[S], Awaitable[T]], parallel: int
) -> tuple[dict[K, T], dict[K, CliError]]:
    """Runs `act` on each, at most `parallel` at a time. Returns the results and the errors."""
    slots = asyncio.Semaphore(parallel)
    results: dict[K, T] = {}
    errors: dict[K, CliError] = {}

    async def one(key: K, thing: S) -> None:
        async with slots:
            try:
                results[key] = await act(thing)
            except CliError as error:
                errors[key] = error

    async with asyncio.TaskGroup() as group:
        for key, thing in things.items():
            group.create_task(one(key, thing))
    return results, errors


async def _cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


def raise_all(errors: Mapping[str, CliError], what: str = "", hint: str = "") -> None:
    """Combines any errors into one, with a line per host, deduplicated hints and the highest exit code."""
    if not errors:
        return
    errors = dict(sorted(errors.items()))
    templates: dict[str, list[str]] = {}  # a hint for several hosts becomes one command for all of them
    for name, error in errors.items():
        templates.setdefault(error.hint.replace(f"--limit {name} ", f"--limit {THESE} "), []).append(name)
    hints = [template.replace(THESE, ",".join(names)) for template, names in templates.items() if template]
    several = f"{len(errors)} hosts failed:" if len(errors) > 1 else str(next(iter(errors.values())))
    combined = Failed(f"{what}: {several}" if what else several, "; ".join([*hints, *([hint] if hint else [])]))
    combined.each = {name: str(error) for name, error in errors.items()} if len(errors) > 1 else {}
    combined.code = max(error.code for error in errors.values())
    raise combined
