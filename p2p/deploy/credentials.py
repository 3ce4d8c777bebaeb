"""Chooses the token and the CA for a command that writes to hosts.

The hosts are asked first, because this machine may not be the one that created the cluster. A cluster keeps its own
CA, or its token's, unless the inventory sets ``tls``. Only a new cluster gets a new token and CA. Files that are
missing here are copied from the hosts, except for ``ca.key``, which no host has.

``p2pctl cluster token rotate`` changes no file on the hosts, and not necessarily the one on this machine. The nodes'
record of digests says which token is current, so a replaced token is never written to a host.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from pathlib import Path

from config.atomic_files import write_private
from p2p.deploy.certificates import authority_of
from p2p.deploy.host import FleetHost
from p2p.deploy.host_pool import HostPool
from p2p.deploy.inventory import Inventory, make_once, token_of
from p2p.deploy.layout import FleetSecrets
from p2p.deploy.onhost.node_client import ALL_AT_ONCE
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.onhost.token import digest
from p2p.system.errors import CommandFailed, Usage

Reports = dict[str, JsonObject]  # the results of `p2p.deploy.onhost.inspection.credentials`, by host


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """What the hosts know about the cluster.

    `reports` come from the running nodes, or else from the installed ones, but never from a removed node. `removed` has
    node ids, and `serving` is a host whose node takes requests.
    """

    reports: Reports
    unreachable: list[str]
    removed: frozenset[str]
    serving: FleetHost | None


async def survey_of(pool: HostPool) -> Survey:
    """Asks the chosen hosts. The others are asked only if no chosen node is serving, as in ``up --limit NEW``."""

    async def report(host: FleetHost) -> tuple[FleetHost, JsonObject]:
        return host, await host.order("credentials")

    asked, unreachable = await pool.all(report), list[str]()
    if not any(reported["serving"] for _, reported in asked.values()):
        others, unreachable = await pool.others(report)
        asked |= others
    newest = max(
        (reported for _, reported in asked.values()), key=lambda reported: (reported["serving"], reported["version"])
    )
    members = {
        name: reported for name, (host, reported) in sorted(asked.items()) if host.plan.node_id not in newest["removed"]
    }
    running = {name: member for name, member in members.items() if member["running"]}
    return Survey(
        reports=running or {name: member for name, member in members.items() if member["own_ca"] is not None},
        unreachable=unreachable,
        removed=frozenset(newest["removed"]),
        serving=next((asked[name][0] for name, member in running.items() if member["serving"]), None),
    )


async def secrets_of(inventory: Inventory, survey: Survey) -> tuple[FleetSecrets, list[str]]:
    """Returns the cluster's secrets, and a note for each file that was copied to this machine. Raises CliError."""
    return await asyncio.to_thread(_choose, inventory, survey.reports, survey.unreachable)


async def copy_missing(host: FleetHost, inventory: Inventory) -> list[str]:
    """Copies the token and the CA's certificate from `host` if this machine lacks them. Returns a note for each."""
    report = await host.order("credentials")
    reports, notes = {host.name: report}, list[str]()
    if inventory.tls is not False:
        notes += await asyncio.to_thread(_copy_ca, inventory, reports)
    return [*notes, *(await asyncio.to_thread(choose_token, inventory, reports)).notes]


def _choose(inventory: Inventory, reports: Reports, unreachable: list[str]) -> tuple[FleetSecrets, list[str]]:
    own_ca = _has_own_ca(inventory, reports, unreachable) if inventory.tls is None else inventory.tls
    notes = _copy_ca(inventory, reports) if own_ca else []
    authority = authority_of(inventory) if own_ca else None
    choice = choose_token(inventory, reports)
    return FleetSecrets(token=choice.token, other_tokens=choice.other, authority=authority), [*notes, *choice.notes]


def _has_own_ca(inventory: Inventory, reports: Reports, unreachable: list[str]) -> bool:
    """Decides for an inventory without ``tls``. Raises Failed instead of guessing."""
    without = sorted(name for name, report in reports.items() if not report["own_ca"])
    if without and len(without) < len(reports):
        raise CommandFailed(
            f"{', '.join(without)}: lacks the CA of the other hosts; nothing was changed on any host",
            f"set `tls: true` or `tls: false` in {inventory.path}; {ALL_AT_ONCE}",
        )
    if not reports and unreachable and inventory.token_file.exists() and not (inventory.tls_dir / "ca.pem").exists():
        raise CommandFailed(
            f"cannot tell whether the cluster has its own CA: {', '.join(unreachable)} cannot be reached, and no other "
            "host has a node; nothing was changed on any host",
            f"set `tls` in {inventory.path}: true for a new cluster, false for an existing one without a CA; "
            f"for one with a CA, copy its ca.pem and ca.key to {inventory.tls_dir}",
        )
    return not without


def _copy_ca(inventory: Inventory, reports: Reports) -> list[str]:
    """Creates a missing ``ca.pem`` from the hosts' copy, if they have one. Raises CliError."""
    path = inventory.tls_dir / "ca.pem"
    holders = {report["ca"]: name for name, report in reversed(reports.items()) if report["own_ca"] and report["ca"]}
    if not holders or path.exists():
        return []
    if len(holders) > 1:
        raise CommandFailed(
            f"{path} is missing, and {' and '.join(sorted(holders.values()))} have different versions of it; "
            "nothing was changed on any host",
            "copy it from the machine that created the cluster",
        )
    ((text, host),) = holders.items()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        make_once(path, text.encode(), mode=0o644)
    except OSError as error:
        raise Usage(f"tls_dir: cannot create {path}: {error.strerror}") from None
    return [f"copied {path} from {host}"]


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenChoice:
    """The `token` for the hosts, the digests of the cluster's `other` tokens, and notes for the user."""

    token: str = field(repr=False)
    other: frozenset[str] = frozenset()
    notes: tuple[str, ...] = ()


def choose_token(inventory: Inventory, reports: dict[str, JsonObject]) -> TokenChoice:
    """Creates or updates the token file as needed. `reports` are those of `Survey`. Blocks. Raises CliError."""
    path = inventory.token_file
    records = [report["rotation"] for report in reports.values() if report["rotation"]]
    never_rotated: JsonObject = {"current": None, "pending": [], "former": []}
    record: JsonObject = max(records, key=lambda rotation: rotation["serial"], default=never_rotated)
    former, pending = frozenset(dict(record["former"])), frozenset(record["pending"])
    holders = {report["token"]: name for name, report in reversed(reports.items()) if report["token"]}
    own = token_of(inventory) if path.exists() or not holders else None
    if own is not None and digest(own) not in former | pending:
        other = former | pending if digest(own) == record["current"] else frozenset()
        is_stopped = not any(report["running"] for report in reports.values())
        if is_stopped and holders and own not in holders and not other:
            note = f"the hosts had another token than {path}; secrets that were stored with it must be set again"
            return TokenChoice(token=own, notes=(note,))
        return TokenChoice(token=own, other=other)
    token, host = _current_token(
        path, {held: name for held, name in holders.items() if digest(held) not in former}, record
    )
    if own is not None and digest(own) in pending:
        note = f"the rotation to the token in {path} is not finished; repeat it: p2pctl cluster token rotate"
    else:
        _write_token(path, token)
        note = f"copied {path} from {host}" + (", because the token was rotated" if own else "")
    return TokenChoice(token=token, other=former | pending, notes=(note,))


def _current_token(path: Path, holders: dict[str, str], record: JsonObject) -> tuple[str, str]:
    """The one token among `holders` that the cluster uses, and a host that has it."""
    found = [pair for pair in holders.items() if digest(pair[0]) == record["current"]] or list(holders.items())
    if len(found) == 1:
        return found[0]
    why = f"{' and '.join(sorted(holders.values()))} have different tokens" if found else "no host that responds has it"
    raise CommandFailed(
        f"the cluster's current token is not in {path}, and {why}; nothing was changed on any host",
        "write it to that file, with mode 0600",
    )


def _write_token(path: Path, token: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_private(path.resolve(), f"{token}\n".encode())
    except OSError as error:
        raise Usage(f"token_file: cannot write the cluster's current token to {path}: {error.strerror}") from None
