"""Finds the URLs at which this machine reaches a fleet's nodes. The inventory says only how hosts reach each other."""

from __future__ import annotations

import asyncio
import contextlib

from coordination.http.endpoint import trusting
from p2p.deploy.inventory import HostPlan, Inventory, bracketed
from p2p.deploy.ssh.openssh import SshTarget

MOST_URLS = 5
MOST_HOSTS = 32  # the number of hosts that are tried
CONNECT_SECONDS = 3.0
LOOPBACK = ("127.0.0.1", "localhost", "::1")


async def urls_of(inventory: Inventory, ca: str) -> list[str]:
    """The URLs of nodes that accept a connection from here, and that of ``p2pctl fleet tunnel``."""
    hosts = sorted((host for host in inventory.hosts if host.dialable), key=lambda host: bool(host.spot))[:MOST_HOSTS]
    found = await asyncio.gather(*(_address_of(host, inventory, ca) for host in hosts))
    direct = [f"https://{address}" for address in found if address][:MOST_URLS]
    if direct and all(host.address in LOOPBACK for host in hosts):
        return direct
    return [*direct, f"https://127.0.0.1:{tunnel_port(inventory)}"]


def tunnel_port(inventory: Inventory) -> int:
    return inventory.hosts[0].p2p_port


async def host_name(host: HostPlan, inventory: Inventory) -> str:
    """The name or address that ssh connects to. The host's `address` may be an alias that only ssh knows."""
    with contextlib.suppress(OSError, ValueError):
        target = await asyncio.to_thread(SshTarget, host.address, inventory.ssh_config, port=host.port, user=host.user)
        return target.host_name
    return host.address


async def _address_of(host: HostPlan, inventory: Inventory, ca: str) -> str | None:
    """An advertised address may be private, and belong to another machine here. Only TLS can tell."""
    candidates, name = [host.advertise], bracketed(await host_name(host, inventory))
    if host.advertise.rpartition(":")[0] not in (name, bracketed(host.address)):
        candidates = [f"{name}:{host.p2p_port}", host.advertise]
    accepted = await asyncio.gather(*(accepts(address, ca) for address in candidates))
    return next((address for address, ok in zip(candidates, accepted, strict=True) if ok), None)


async def accepts(address: str, ca: str) -> bool:
    """Whether a connection succeeds, with a certificate of `ca` under any name (decision 0022). Sends no request."""
    name, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(name.strip("[]"), int(port), ssl=trusting(ca))
    except OSError:
        return False
    writer.transport.abort()
    return True
