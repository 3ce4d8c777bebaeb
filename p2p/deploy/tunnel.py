"""``p2pctl fleet tunnel``: forwards a local port to the node of one host, and moves to another host if that fails.

The local socket stays open throughout. Connections that were open to a failed host are closed, and new ones wait until
the tunnel has moved. A host that loses power does not close its connections, so the tunnel polls the node. It polls
over a second ssh connection, because a large upload on a slow link would delay the responses on the first.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

from coordination.http.local_accounts import why_not_served
from coordination.retries import QUICK
from p2p.deploy.credentials import copy_missing
from p2p.deploy.host import FleetHost
from p2p.deploy.inventory import HostPlan
from p2p.deploy.login import is_in_current_context
from p2p.deploy.onhost.node_client import NO_RESPONSE
from p2p.deploy.orders import Fleet
from p2p.deploy.ssh.openssh import asyncssh
from p2p.deploy.ssh.output import CHUNK, ReadableStream
from p2p.deploy.ssh.program import SshProcess
from p2p.deploy.ssh.remote import Remote
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable
from p2p.system.tasks import cancel_all, spawn

POLL_SECONDS = 2.0  # between two checks of the node, and between two rounds of connection attempts
SILENT_SECONDS = 10.0  # the tunnel moves when the node has not responded for this long
HEAD_START_SECONDS = 3.0  # the next host is tried as well if a host has not connected by then
HOLD_SECONDS = 60.0  # the longest that a local connection waits for a host

Writer = asyncssh.SSHWriter[bytes] | SshProcess
Streams = tuple[ReadableStream, Writer]


@dataclass(frozen=True, slots=True, kw_only=True)
class SshRoute:
    """The two ssh connections to a host whose node responds."""

    host: FleetHost
    traffic: Remote
    connections: AsyncExitStack

    @classmethod
    async def connect(cls, fleet: Fleet, plan: HostPlan) -> SshRoute:
        """Raises CliError."""
        async with AsyncExitStack() as stack:
            remote = await stack.enter_async_context(Remote(plan, fleet.inventory, accept_new=fleet.accept_new))
            host = await FleetHost.met(plan, fleet.inventory, remote, fleet.say)
            look = await host.order("look", files=[])
            if not look["node_pid"]:
                raise CommandFailed(f"{plan.name}: its node is not running")
            if (look["ready"] or {}).get("reason") == NO_RESPONSE:
                raise CommandFailed(f"{plan.name}: its node does not respond")
            traffic = await stack.enter_async_context(Remote(plan, fleet.inventory))
            (await _open(host, traffic))[1].close()  # sshd may forbid forwarding
            return cls(host=host, traffic=traffic, connections=stack.pop_all())

    async def watch(self) -> str:
        """Returns the reason once the route has failed."""
        name, loop = self.host.name, asyncio.get_running_loop()
        try:
            async with asyncio.timeout(SILENT_SECONDS) as silence:
                while not self.traffic.connection.is_closed():
                    pulse = await self.host.order("pulse")
                    if not pulse["node_pid"]:
                        return f"{name}: its node has stopped"
                    if pulse["ready"]["reason"] != NO_RESPONSE:
                        silence.reschedule(loop.time() + SILENT_SECONDS)
                    await asyncio.sleep(POLL_SECONDS)
        except TimeoutError:
            return f"{name}: no response for {SILENT_SECONDS:g} s"
        except CliError as error:
            return str(error)
        return str(self.traffic.broken())

    async def close(self) -> None:
        """Drops the connections without waiting for the host, which may be gone."""
        for remote in (self.traffic, self.host.remote):
            remote.connection.abort()
        await self.connections.aclose()


class SshTunnel:
    """Listens on 127.0.0.1 and passes each connection to the current `SshRoute`."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._route: SshRoute | None = None
        self._clients: set[asyncio.Task[None]] = set()

    async def run(self, port: int) -> None:
        """Runs until it is cancelled. Raises Failed if the port is taken, or if no node responds at the start."""
        try:
            server = await asyncio.start_server(self._accept, "127.0.0.1", port)
        except OSError as error:
            raise CommandFailed(
                f"cannot listen on local port {port}: {error.strerror}", "choose another with --port"
            ) from None
        with contextlib.closing(server):
            route = await self._first_route(self._fleet.chosen)
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            await self._announce(route, address)
            while True:
                await self._use(route)
                route = await self._next_route(route.host.plan)
                self._fleet.say(route.host.name, f"now serves {address}")

    async def _announce(self, route: SshRoute, address: str) -> None:
        """Names the variables for p2pctl unless the current context has this URL."""
        inventory, say, url = self._fleet.inventory, self._fleet.say, f"https://{address}"
        lines, variables = [], {"P2P_URL": url, "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": inventory.token_file}
        with contextlib.suppress(CliError):  # the tunnel works without the files
            lines += await copy_missing(route.host, inventory)
        if not await asyncio.to_thread(is_in_current_context, url):
            words = (f"{name}={shlex.quote(str(value))}" for name, value in variables.items())
            lines.append(f"for p2pctl: export {' '.join(words)}")
        say(route.host.name, f"is at http://{address}/dashboard; press Ctrl-C to stop")
        for line in lines:
            say("", line)

    async def _use(self, route: SshRoute) -> None:
        self._route = route
        try:
            self._fleet.say("", f"{await route.watch()}; reconnecting")
        finally:
            self._route = None
            await route.close()

    async def _next_route(self, failed: HostPlan) -> SshRoute:
        """Tries all hosts, the failed one last, until one works."""
        plans = sorted(self._fleet.chosen, key=lambda plan: plan.name == failed.name)
        reported = ""
        while True:
            try:
                return await self._first_route(plans)
            except CommandFailed as error:
                if str(error) != reported:
                    reported = str(error)
                    self._fleet.say("", f"{error}; still trying")
            await asyncio.sleep(POLL_SECONDS)

    async def _first_route(self, plans: Sequence[HostPlan]) -> SshRoute:
        """Connects to the first host that works. A silent host delays the next one only briefly. Raises Failed."""
        waiting, errors = list(plans), []
        attempts: set[asyncio.Task[SshRoute]] = set()
        try:
            while waiting or attempts:
                if waiting and len(attempts) < self._fleet.parallel:
                    attempts.add(asyncio.create_task(SshRoute.connect(self._fleet, waiting.pop(0))))
                done, _ = await asyncio.wait(attempts, timeout=HEAD_START_SECONDS, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    attempts.remove(attempt)
                    try:
                        return attempt.result()
                    except CliError as error:
                        errors.append(str(error))
        finally:
            for attempt in attempts:
                attempt.cancel()
            for spare in await asyncio.gather(*attempts, return_exceptions=True):
                if isinstance(spare, SshRoute):
                    await spare.close()
        raise CommandFailed("; ".join(["no host has a running node", *sorted(errors)]), "start them: p2pctl fleet up")

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Owns the task itself, because `start_server` logs a traceback for each of its tasks that Ctrl-C cancels."""
        if why := why_not_served(writer.get_extra_info("socket")):
            writer.close()
            self._fleet.say("", why)
        else:
            spawn(self._clients, self._serve(reader, writer))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copies one local connection in both directions. After an error the client sees its connection close."""
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncssh.Error):
            from_node, to_node = await self._open_when_possible()
            with contextlib.closing(to_node):
                upload = asyncio.create_task(_upload(reader, to_node))
                try:
                    await _copy(from_node, writer)
                finally:
                    await cancel_all([upload])

    async def _open_when_possible(self) -> Streams:
        """Nothing has been sent yet, so it is safe to try again on another host. Raises TimeoutError."""
        async with asyncio.timeout(HOLD_SECONDS):
            while True:
                if self._route is not None:
                    with contextlib.suppress(CliError):
                        return await _open(self._route.host, self._route.traffic)
                await asyncio.sleep(QUICK.pause_seconds())


async def _open(host: FleetHost, traffic: Remote) -> Streams:
    """Opens a forwarded connection to the host's node. Raises Unreachable."""
    try:
        return await traffic.connection.open_connection(host.spec["address"], host.plan.p2p_port)
    except (OSError, asyncssh.Error) as error:
        raise TargetUnreachable(f"{host.name}: ssh cannot forward a connection to its node: {error}") from None


async def _upload(reader: asyncio.StreamReader, to_node: Writer) -> None:
    """The response may continue after the client has finished sending, but not after its connection has failed."""
    try:
        await _copy(reader, to_node)
        to_node.write_eof()
    except (OSError, asyncssh.Error):
        to_node.close()


async def _copy(reader: Any, writer: Any) -> None:
    while chunk := await reader.read(CHUNK):
        writer.write(chunk)
        await writer.drain()
