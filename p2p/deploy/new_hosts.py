"""Adds the hosts of ``p2pctl fleet up HOST…`` to the inventory.

The file is written only after every host has accepted the login and has an address for the other nodes, so a mistyped
or unreachable host never gets into it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

from p2p.deploy import advertising, inventory_text
from p2p.deploy import inventory as inventories
from p2p.deploy.host_pool import raise_all
from p2p.deploy.inventory import HostPlan, Inventory, is_host, split_port
from p2p.deploy.inventory_text import Entries
from p2p.deploy.orders import Fleet
from p2p.deploy.ssh.openssh import SshTarget, asyncssh
from p2p.system.errors import TargetUnreachable, Usage

UNDECIDED = ".invalid:1"  # ends the `advertise` of a new host in the draft
NAME_CHARS = 56  # leaves room for a port in a node id


@dataclass(frozen=True, slots=True, kw_only=True)
class SshDestination:
    """`address` may be an alias. The ssh configuration supplies a `user` and a `port` that are None."""

    address: str
    user: str | None = None
    port: int | None = None

    @property
    def name(self) -> str:
        """The host's name in the inventory, which is also its node id. It does not depend on the other hosts."""
        name = re.sub(r"[^A-Za-z0-9._-]+", "-", self.address).lstrip("._-")[:NAME_CHARS] or "host"
        return name if self.port in (None, 22) else f"{name}-{self.port}"


def parse_destination(text: str) -> SshDestination:
    """Accepts ``box-1``, ``ann@box-1:2222`` and ``ssh://[::1]:2222``. Raises Usage."""
    is_url = text.startswith("ssh://")
    user, at, rest = (text.removeprefix("ssh://").removesuffix("/") if is_url else text).rpartition("@")
    address, port = split_port(rest)
    if not is_host(address) or (at and not user) or not (port is None or 0 < port < 65_536):
        hint = "separate hosts with spaces" if "," in text else "write HOST, USER@HOST or USER@HOST:PORT"
        raise Usage(f"{text!r} is not an ssh destination", hint)
    if ":" in user:
        raise Usage(f"the destination for {address} has a password", "fleet logs in only with keys; see ssh-copy-id")
    return SshDestination(address=address, user=(unquote(user) if is_url else user) or None, port=port)


@dataclass(frozen=True, slots=True, kw_only=True)
class InventoryAddition:
    """The `entries` that the file lacks, and a `draft` of the inventory that has them."""

    entries: Entries
    draft: Inventory


def plan(path: Path, words: Iterable[str]) -> InventoryAddition:
    """Finds out which destinations are new, without connecting. Blocks. Raises Usage."""
    wanted, text = [parse_destination(word) for word in words], inventory_text.read(path)
    draft = inventories.parse(path, text) if inventory_text.has_hosts(text) else None
    entries: Entries = {}
    for destination in wanted:
        if draft is not None and _is_listed(destination, draft):
            continue
        keys = {"address": destination.address, "user": destination.user, "port": destination.port}
        entries[destination.name] = {key: value for key, value in keys.items() if value is not None}
        undecided = {name: {**own, "advertise": f"{name}{UNDECIDED}"} for name, own in entries.items()}
        draft = inventories.parse(path, inventory_text.with_hosts(path, text, undecided))
    assert draft is not None, "there is at least one destination"
    return InventoryAddition(entries=entries, draft=draft)


def _is_listed(destination: SshDestination, inventory: Inventory) -> bool:
    """Whether a host has this name, or is the same ssh server. Raises Usage if its login differs."""
    target = _target(destination, inventory)
    for host in inventory.hosts:
        listed = _target(host, inventory)
        if host.name != destination.name and listed.server != target.server:
            continue
        if destination.user not in (None, listed.login) or destination.port not in (None, listed.server[1]):
            raise Usage(
                f"{host.name} is already listed, with the user {listed.login} and the port {listed.server[1]}",
                f"to change that, edit {inventory.path}",
            )
        return True
    return False


def _target(host: SshDestination | HostPlan, inventory: Inventory) -> SshTarget:
    try:
        return SshTarget(host.address, inventory.ssh_config, port=host.port, user=host.user)
    except (OSError, ValueError, asyncssh.Error) as error:
        raise Usage(f"{host.name}: {inventory.ssh_config}: {error}") from None


async def add(fleet: Fleet, entries: Entries) -> list[str]:
    """Checks the hosts of the draft in `fleet`, writes the new ones to the file, and returns notes. Raises CliError."""
    if left_out := entries.keys() - {host.name for host in fleet.chosen}:
        raise Usage(f"{', '.join(sorted(left_out))} is left out by --limit or --skip")
    async with fleet.pool() as pool:
        notes: list[str] = []
        await pool.provide_python(notes)
        failed = {name: error for name, error in pool.absent.items() if name in entries}
        for error in failed.values():
            if isinstance(error, TargetUnreachable):
                error.hint = "check the spelling, and that `ssh` can log in there"
        raise_all(failed, "no host was added")
        pool.all_present("up")
        await advertising.check_listed(pool, entries)
        if not entries:
            return notes
        chosen = await advertising.choose(pool, list(entries))
    await asyncio.to_thread(_save, fleet.inventory.path, {name: entries[name] | chosen[name].keys for name in entries})
    notes.append(f"added {', '.join(entries)} to {fleet.inventory.path}")
    return [*notes, *(f"  {name}: {choice.note}" for name, choice in chosen.items())]


def _save(path: Path, entries: Entries) -> None:
    text = inventory_text.with_hosts(path, inventory_text.read(path), entries)  # it may have been edited meanwhile
    inventories.parse(path, text)
    inventory_text.write(path, text)
