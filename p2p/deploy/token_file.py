"""Keeps the inventory's token file consistent with the cluster, whose token ``p2pctl cluster token rotate`` may have
replaced.

A rotation changes no file on the hosts, and not necessarily the one on this machine. The nodes' record of digests says
which token is current, so a replaced token is never written to a host.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from p2p.access.private_file import write_private
from p2p.deploy.inventory import Inventory, token_of
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.onhost.token import digest
from p2p.system.errors import Failed, Usage


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """The `token` for the hosts, the digests of the cluster's `other` tokens, and notes for the user."""

    token: str = field(repr=False)
    other: frozenset[str] = frozenset()
    notes: tuple[str, ...] = ()


def choose(inventory: Inventory, reports: dict[str, JsonObject]) -> Choice:
    """Creates or updates the token file as needed. `reports` are those of `Survey`. Blocks. Raises CliError."""
    path = inventory.token_file
    records = [one["rotation"] for one in reports.values() if one["rotation"]]
    never_rotated: JsonObject = {"current": None, "pending": [], "former": []}
    record: JsonObject = max(records, key=lambda one: one["serial"], default=never_rotated)
    former, pending = frozenset(dict(record["former"])), frozenset(record["pending"])
    holders = {one["token"]: name for name, one in reversed(reports.items()) if one["token"]}
    own = token_of(inventory) if path.exists() or not holders else None
    if own is not None and digest(own) not in former | pending:
        other = former | pending if digest(own) == record["current"] else frozenset()
        is_stopped = not any(one["running"] for one in reports.values())
        if is_stopped and holders and own not in holders and not other:
            note = f"the hosts had another token than {path}; secrets that were stored with it must be set again"
            return Choice(token=own, notes=(note,))
        return Choice(token=own, other=other)
    token, host = _current(path, {one: name for one, name in holders.items() if digest(one) not in former}, record)
    if own is not None and digest(own) in pending:
        note = f"the rotation to the token in {path} is not finished; repeat it: p2pctl cluster token rotate"
    else:
        _write(path, token)
        note = f"copied {path} from {host}" + (", because the token was rotated" if own else "")
    return Choice(token=token, other=former | pending, notes=(note,))


def _current(path: Path, holders: dict[str, str], record: JsonObject) -> tuple[str, str]:
    """The one token among `holders` that the cluster uses, and a host that has it."""
    found = [pair for pair in holders.items() if digest(pair[0]) == record["current"]] or list(holders.items())
    if len(found) == 1:
        return found[0]
    why = f"{' and '.join(sorted(holders.values()))} have different tokens" if found else "no host that responds has it"
    raise Failed(
        f"the cluster's current token is not in {path}, and {why}; nothing was changed on any host",
        "write it to that file, with mode 0600",
    )


def _write(path: Path, token: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_private(path.resolve(), f"{token}\n".encode())
    except OSError as error:
        raise Usage(f"token_file: cannot write the cluster's current token to {path}: {error.strerror}") from None
