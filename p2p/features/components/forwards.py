"""Listens on a needed port on loopback, and carries its connections to the component that has the port."""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, suppress
from typing import Any

from coordination.errors import Refused
from coordination.leader.components.readiness import DIRECT, DOWN, FORWARD, UNKNOWN, NeededPort
from coordination.retries import QUICK
from p2p.api.server import byte_streams
from p2p.api.server.byte_streams import BROKEN, ByteStream
from p2p.features.components.connections import ForwardedConnection, set_up
from p2p.system.local_peers import owner_of
from p2p.system.tasks import cancel_all, spawn

log = logging.getLogger(__name__)

LOOPBACK = ("127.0.0.1", "::1")  # "localhost" may resolve to either
MOST_CONNECTIONS = 500  # of one port; further ones wait in its backlog
CLOSE_SECONDS = 1.0
CONNECT_SECONDS = 60.0  # how long a new connection waits for the other node


class Forward:
    """One port, shared by the copies of one job on this node. `on_interrupt` is awaited before a connection is reset
    that neither program has closed. `serves` returns whether a uid may use the port."""

    def __init__(
        self,
        connect: Callable[[NeededPort], Awaitable[ByteStream]],
        on_interrupt: Callable[[], Awaitable[None]],
        serves: Callable[[int], Awaitable[bool]],
    ) -> None:
        self._connect, self._on_interrupt, self._serves = connect, on_interrupt, serves
        self._rejected: set[int] = set()  # each uid is logged once
        self._target: NeededPort | None = None
        self._listeners: dict[socket.socket, asyncio.Task[None]] = {}
        self.connections: set[asyncio.Task[Any]] = set()
        self.is_patient = True  # a program that is being stopped needs its grace period for saving, not for waiting

    async def point_to(self, target: NeededPort) -> None:
        """Raises OSError if the port is taken."""
        before = self._target or target
        if target.attempt != before.attempt:  # a host without power closes no connections
            await self.close()
        elif target.mode not in (before.mode, UNKNOWN):
            await self.stop_listening()
        if target.mode == UNKNOWN:
            return
        self._target = target
        if target.mode == DOWN:
            check_free(target.port, LOOPBACK)
        elif target.mode != DIRECT and not self._listeners:
            for listener in _bound(target.port, LOOPBACK if target.mode == FORWARD else LOOPBACK[:1], listens=True):
                self._listeners[listener] = asyncio.create_task(self._accept(listener, target))

    async def stop_listening(self) -> None:
        """Open connections continue."""
        await cancel_all(self._listeners.values())
        while self._listeners:
            self._listeners.popitem()[0].close()

    async def close(self) -> None:
        await self.stop_listening()
        await cancel_all(self.connections)

    async def _accept(self, listener: socket.socket, target: NeededPort) -> None:
        while True:
            while len(self.connections) >= MOST_CONNECTIONS:
                await asyncio.wait(self.connections, return_when=asyncio.FIRST_COMPLETED)
            try:
                local, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError as error:
                log.warning("cannot accept a connection on port %d: %s", target.port, error)
                await asyncio.sleep(QUICK.pause_seconds())
            else:
                spawn(self.connections, self._carry(local, target))

    async def _carry(self, local: socket.socket, target: NeededPort) -> None:
        """Nothing is read until the component has accepted, so a failed try loses no data."""
        with local:
            set_up(local)
            if not await self._admit(local, target):
                return
            until = time.monotonic() + CONNECT_SECONDS
            while True:
                stream, is_accepted = None, False
                try:
                    connection = ForwardedConnection(stream := await self._connect(target), local)
                    await connection.wait_for_accept()
                    is_accepted = True
                    await connection.carry()
                    return
                except (Refused, *BROKEN) as error:
                    if is_accepted or time.monotonic() > until:
                        log.warning("lost a connection to port %d of job %s: %s", target.port, target.job, error)
                        await self._on_interrupt()
                        return
                finally:
                    if stream is not None:
                        with suppress(TimeoutError):
                            async with asyncio.timeout(CLOSE_SECONDS):
                                await byte_streams.close(stream)
                await asyncio.sleep(QUICK.pause_seconds())
                if not (self._listeners and self.is_patient):
                    return

    async def _admit(self, local: socket.socket, target: NeededPort) -> bool:
        """Returns False for a connection that another account holds open.

        A socket has no owner once its client has closed it. Its data may be the job's, and that client would never
        learn of a loss. The data is therefore delivered, but nothing is sent back."""
        uid = await _owner(local)
        if uid is not None and await self._serves(uid):
            return True
        if uid is None or await _owner(local) is None:  # a process of the job may have exited during the check
            with suppress(OSError):  # it was reset
                local.shutdown(socket.SHUT_WR)
            return True
        if uid not in self._rejected:
            self._rejected.add(uid)
            log.warning(
                "port %d of job %s rejects connections from another account (uid %d)", target.port, target.job, uid
            )
        return False


async def _owner(local: socket.socket) -> int | None:
    """The uid that holds the client's end open, or None."""
    try:
        ends = local.getpeername(), local.getsockname()
    except OSError:  # it was reset
        return None
    return await owner_of(*ends)


def check_free(port: int, hosts: Iterable[str] = ("0.0.0.0", "::")) -> None:  # noqa: S104 - it does not listen
    """Raises OSError if a server could not listen on the port. Connections in TIME_WAIT do not count."""
    for bound in _bound(port, hosts, listens=False):
        bound.close()


def _bound(port: int, hosts: Iterable[str], *, listens: bool) -> list[socket.socket]:
    """Skips IPv6 on a machine that lacks it."""
    found = []
    with ExitStack() as stack:
        for host in hosts:
            try:
                bound = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET))
                bound.setblocking(False)
                bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                bound.bind((host, port))
                if listens:
                    bound.listen(socket.SOMAXCONN)
                found.append(bound)
            except OSError as error:
                if ":" not in host or error.errno == errno.EADDRINUSE:
                    raise
        stack.pop_all()
    return found
