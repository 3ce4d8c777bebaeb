"""Chooses the address at which the other nodes reach a new host.

The name that the user typed may be known only on this machine, a public address may be closed by a firewall, and a
private one may belong to another machine elsewhere. So the new host listens on the node's port, and the other hosts try
its addresses (`p2p.deploy.onhost.reachability`).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Collection
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

from config.settings import is_loopback
from p2p.deploy.addresses import host_name
from p2p.deploy.host import FleetHost
from p2p.deploy.host_pool import HostPool, raise_all
from p2p.deploy.inventory import bracketed, split_port
from p2p.deploy.onhost.protocol import JsonObject
from p2p.system.errors import CommandFailed

ANY_IPV4, ANY_IPV6 = "0.0.0.0", "::"  # noqa: S104 - where a node listens
MOST_ADDRESSES = 6  # that are tried for a host
MOST_WITNESSES = 8  # hosts that try them


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressChoice:
    """The `keys` for the host's entry in the inventory, and a `note` that explains them."""

    keys: dict[str, Any]
    note: str


async def choose(pool: HostPool, names: list[str]) -> dict[str, AddressChoice]:
    """A choice for each of these hosts. Raises Failed if no host of the fleet could be reached by the others."""
    networks = await pool.all(lambda host: host.order("network"))
    _check_distinct(pool, networks, names)
    hosts = [pool.hosts[name] for name in names]
    free = [host.name for host in hosts if host.settings.host in (ANY_IPV4, ANY_IPV6)]
    candidates = await pool.all(lambda host: _candidates(pool, host, networks), free)
    found = await _first_reached(pool, candidates)
    chosen = {}
    for host in hosts:
        if host.name not in free:
            chosen[host.name] = _at(host, str(host.settings.host), "the `host` in its settings")
        elif host.name in found:
            address, is_ipv6 = found[host.name]
            chosen[host.name] = _at(host, address, candidates[host.name][address], is_ipv6=is_ipv6)
        elif len(pool.inventory.hosts) == 1:
            chosen[host.name] = _at(host, "127.0.0.1", "because it has no other address")
        else:
            chosen[host.name] = _outbound_only(host, candidates[host.name])
    listed = [plan for plan in pool.inventory.hosts if plan.name not in names]
    if not any(plan.dialable for plan in listed) and all(
        choice.keys["advertise"] == "none" for choice in chosen.values()
    ):
        tried = "; ".join(f"{name} at {', '.join(addresses)}" for name, addresses in sorted(candidates.items()))
        raise CommandFailed(
            f"no host was added: none accepts connections from all others on port {hosts[0].plan.p2p_port} ({tried})",
            "open that port between the hosts; for mapped ports, write an inventory with `advertise` "
            "(docs/operating/fleet.md)",
        )
    return {name: chosen[name] for name in names}


def _at(host: FleetHost, address: str, why: str, *, is_ipv6: bool = False) -> AddressChoice:
    advertise = f"{bracketed(address)}:{host.plan.p2p_port}"
    listens = {"settings": {"host": ANY_IPV6}} if is_ipv6 else {}
    return AddressChoice(keys={"advertise": advertise, **listens}, note=f"other nodes reach it at {advertise} ({why})")


def _outbound_only(host: FleetHost, tried: dict[str, str]) -> AddressChoice:
    return AddressChoice(
        keys={"advertise": "none"},
        note=f"not every host reaches its port {host.plan.p2p_port} (tried: {', '.join(tried) or 'no address'}), so it "
        "only connects to the others and keeps no copy of the queue; to change that, open the port and set `advertise`",
    )


def _check_distinct(pool: HostPool, networks: dict[str, JsonObject], new: list[str]) -> None:
    seen: dict[tuple[str, int], str] = {}
    for name, host in pool.hosts.items():
        other = seen.setdefault((networks[name]["machine"], host.plan.p2p_port), name)
        if other != name and name in new:
            raise CommandFailed(f"no host was added: {name} is the same machine as {other}", "name each machine once")


async def _candidates(pool: HostPool, host: FleetHost, networks: dict[str, JsonObject]) -> dict[str, str]:
    """The host's possible addresses, best first, each with its origin."""
    name, own = await host_name(host.plan, pool.inventory), networks[host.name]
    origins = [(name, "its ssh address")]
    with contextlib.suppress(OSError):  # behind a jump host, the name may be unknown here
        resolved = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
        origins.append((str(resolved[0][4][0]), f"the address of {name} on this machine"))
    origins += [(address, f"its address on {interface}") for address, interface in own["addresses"]]
    others = [network for network in networks.values() if network["machine"] != own["machine"]]
    ambiguous = {address for network in others for address, _ in network["addresses"]}
    found: dict[str, str] = {}
    for address, origin in origins:
        if address not in ambiguous and not is_loopback(address):
            found.setdefault(address, origin)
    return dict(list(found.items())[:MOST_ADDRESSES])


async def _first_reached(pool: HostPool, candidates: dict[str, dict[str, str]]) -> dict[str, tuple[str, bool]]:
    """Each host's first address that all witnesses reach, and whether they need IPv6."""
    found: dict[str, tuple[str, bool]] = {}
    for addresses in zip_longest(*candidates.values()):
        targets = {
            name: (address, pool.hosts[name].plan.p2p_port)
            for name, address in zip(candidates, addresses, strict=True)
            if address is not None and name not in found
        }
        for name, versions in (await _dial(pool, targets)).items():
            if versions in ({4}, {6}):
                found[name] = (targets[name][0], versions == {6})
    return found


async def check_listed(pool: HostPool, new: Collection[str]) -> None:
    """Raises Failed if no other host reaches the `advertise` of a listed host, as when its alias has a new machine."""
    targets = {}
    for name, host in pool.hosts.items():
        address, port = split_port(host.plan.advertise)
        if name not in new and port is not None and not is_loopback(address) and len(pool.hosts) > 1:
            targets[name] = (address, port)
    errors = {
        name: CommandFailed(
            f"{name}: no other host reaches it at {pool.hosts[name].plan.advertise}",
            f"open that port; if the address has changed, delete the host's line in {pool.inventory.path} and repeat",
        )
        for name, versions in (await _dial(pool, targets)).items()
        if versions == {None}
    }
    raise_all(errors, "no node was changed")


async def _dial(pool: HostPool, targets: dict[str, tuple[str, int]]) -> dict[str, set[int | None]]:
    """For each host, the IP versions over which the witnesses reach its address and port, with None for a failure.

    A single host is its own witness.
    """
    if not targets:
        return {}
    listening = await pool.all(lambda host: host.order("listen"), targets)
    witnesses = list(pool.hosts)[:MOST_WITNESSES]

    async def dial(host: FleetHost) -> JsonObject:
        theirs = {
            name: {"address": address, "port": port, **listening[name]}
            for name, (address, port) in targets.items()
            if name != host.name or len(witnesses) == 1
        }
        return await host.order("dial", targets=theirs)

    results = await pool.all(dial, witnesses)
    await pool.all(lambda host: host.order("stop_listening"), targets)
    return {name: {result[name] for result in results.values() if name in result} for name in targets}
