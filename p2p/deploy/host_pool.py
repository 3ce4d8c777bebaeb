"""A pool of connections to the hosts of an order. It runs an action on all of them, a limited number at a time, and
collects the results and the errors. It decides nothing else.

An action that fails on one host does not stop the others: whoever gave the order wants to know everything that is
wrong, not only the first of it. What follows from a failure is the order's decision.
"""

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
THESE = "\0"  # stands in a hint for the names of hosts


class HostPool:
    """The hosts of an order, connected for as long as it takes. ``async with``."""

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
        host.say("")  # it is connected, and nothing is done to it yet
        return host

    def all_present(self, what: str) -> None:
        """Raises Failed with every reason, unless every host is connected."""
        names = ",".join(sorted(self.absent))
        rest = f"or leave it out: --skip {names}; if it is gone permanently: p2pctl fleet remove {names}"
        raise_all(self.absent, f"{what}: nothing was changed on any host", rest if self.hosts else "")

    async def hold(self, order: str, *, rolls: bool) -> None:
        """Locks the hosts for this order until the pool is left. Raises Failed if another order is under way. One host
        is locked before the others, so that one of two orders given at once is carried out. For an order that `rolls`,
        which restarts or stops nodes, this is always the same host, whichever were chosen: otherwise two orders could
        each stop a node that the other one counts on."""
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
        """Whether the host that was locked first still is. The lock is lost when this machine sleeps for a minute or
        the connection breaks, and another order may have begun since."""
        return self._first_hold is not None and not self._first_hold.done()

    async def _first_host(self) -> Host:
        """The first host of the inventory that can be connected, chosen or not."""
        for plan in self.inventory.hosts:
            if plan.name in self.hosts:
                return self.hosts[plan.name]
            try:
                async with asyncio.timeout(FIRST_HOST_SECONDS):
                    return await self._connect(plan)
            except (CliError, TimeoutError):
                continue
        raise AssertionError("at least one host was chosen")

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
    """Raises one error for all of them, if there are any: a line for each host, each hint once, the highest code."""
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
