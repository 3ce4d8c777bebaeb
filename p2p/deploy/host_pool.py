"""Runs an action on many hosts with limited concurrency. A failure on one host does not stop the others."""

from __future__ import annotations

import asyncio
import getpass
import secrets
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Self, TypeVar

from p2p.deploy import uv_python
from p2p.deploy.host import FleetHost, Say
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.ssh.probe import NoPython, may_get_python
from p2p.deploy.ssh.remote import Remote
from p2p.system.errors import CliError, CommandFailed
from p2p.system.tasks import cancel_all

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
        self.hosts: dict[str, FleetHost] = {}
        self.absent: dict[str, CliError] = {}
        self._remotes: dict[str, Remote] = {}
        self._first_hold: asyncio.Task[Any] | None = None

    async def __aenter__(self) -> Self:
        hosts, self.absent = await spread({plan.name: plan for plan in self._plans}, self._connect, self._parallel)
        self.hosts = {plan.name: hosts[plan.name] for plan in self._plans if plan.name in hosts}
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def _connect(self, plan: HostPlan) -> FleetHost:
        remote = await self._stack.enter_async_context(Remote(plan, self.inventory, accept_new=self._accept_new))
        self._remotes[plan.name] = remote
        host = await FleetHost.met(plan, self.inventory, remote, self.say)
        host.say("")  # connected and idle
        return host

    async def provide_python(self, notes: list[str]) -> None:
        """Installs a Python on the hosts that need one, and notes that. Raises Failed if an installation fails.

        Nothing is installed if a host is absent for another reason. Only such hosts then remain in `absent`.
        """
        lacks = {name: error for name, error in self.absent.items() if isinstance(error, NoPython)}
        self.absent = {name: error for name, error in self.absent.items() if name not in lacks}
        if self.absent:
            return
        for name, host in self.hosts.items():
            if host.machine.lacks_venv and may_get_python(host.plan):
                lacks[name] = NoPython(name, "its Python cannot create virtual environments", host.machine.lacks_venv)

        async def provide(plan: HostPlan) -> FleetHost:
            remote = self._remotes[plan.name]
            notes.append(await uv_python.install(plan, remote, lacks[plan.name], partial(self.say, plan.name)))
            return await FleetHost.met(plan, self.inventory, remote, self.say)

        plans = {plan.name: plan for plan in self._plans if plan.name in lacks}
        hosts, errors = await spread(plans, provide, self._parallel)
        raise_all(errors, "no node was installed")
        self.hosts = {plan.name: hosts.get(plan.name) or self.hosts[plan.name] for plan in self._plans}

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

        async def hold_host(host: FleetHost) -> None:
            held = asyncio.Event()
            task = asyncio.create_task(
                host.order("hold", seconds=None, held=held, order=by, name=host.name, mark=mark, fresh=not rolls)
            )
            self._stack.push_async_callback(cancel_all, [task])
            self._first_hold = self._first_hold or task
            waiter = asyncio.create_task(held.wait())
            await asyncio.wait({task, waiter}, return_when=asyncio.FIRST_COMPLETED)
            waiter.cancel()
            if not held.is_set():
                await task

        first = await self._first_host() if rolls else next(iter(self.hosts.values()))
        raise_all((await spread({first.name: first}, hold_host, 1))[1], f"{order}: nothing was changed on any host")
        others = {name: host for name, host in self.hosts.items() if name != first.name}
        raise_all((await spread(others, hold_host, self._parallel))[1], f"{order}: nothing was changed on any host")

    @property
    def holds(self) -> bool:
        """Whether the first lock is still held. It is lost if the connection breaks or is silent for a minute."""
        return self._first_hold is not None and not self._first_hold.done()

    async def _first_host(self) -> FleetHost:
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

    async def others(self, act: Callable[[FleetHost], Awaitable[T]]) -> tuple[dict[str, T], list[str]]:
        """The results of a read-only `act` on the hosts that were not chosen, and the names of those that failed."""

        async def act_on_host(plan: HostPlan) -> T:
            try:
                async with asyncio.timeout(OTHER_HOST_SECONDS):
                    return await act(await self._connect(plan))
            except TimeoutError:
                raise CommandFailed(f"{plan.name}: no response") from None

        plans = {plan.name: plan for plan in self.inventory.hosts if plan not in self._plans}
        results, errors = await spread(plans, act_on_host, self._parallel)
        return results, sorted(errors)

    async def each(
        self, act: Callable[[FleetHost], Awaitable[T]], names: Iterable[str] | None = None
    ) -> tuple[dict[str, T], dict[str, CliError]]:
        """The results and the errors of `act`, by host."""
        chosen = self.hosts if names is None else {name: self.hosts[name] for name in names}
        return await spread(chosen, act, self._parallel)

    async def all(self, act: Callable[[FleetHost], Awaitable[T]], names: Iterable[str] | None = None) -> dict[str, T]:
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

    async def act_in_slot(key: K, thing: S) -> None:
        async with slots:
            try:
                results[key] = await act(thing)
            except CliError as error:
                errors[key] = error

    async with asyncio.TaskGroup() as group:
        for key, thing in things.items():
            group.create_task(act_in_slot(key, thing))
    return results, errors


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
    combined = CommandFailed(f"{what}: {several}" if what else several, "; ".join([*hints, *([hint] if hint else [])]))
    combined.each = {name: str(error) for name, error in errors.items()} if len(errors) > 1 else {}
    combined.code = max(error.code for error in errors.values())
    raise combined
