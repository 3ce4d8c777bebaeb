"""Which untrusted machines may have which secrets. Pure.

A secret stays on trusted nodes until its owner *releases* it to a pool or to an invited machine. The record of that
*recipient* lists the paths of the released secrets, so a release ends with the recipient. A path is ``OWNER/NAME``, or
``OWNER/`` for all present and future secrets of an owner. Shared secrets have an empty owner.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from coordination.queue.tables.access import POOL, UNTRUSTED_NODE

FIELD = "released_secrets"  # of the recipient's record


class Recipient(NamedTuple):
    """The kind and the name of an access record."""

    kind: str
    name: str

    @classmethod
    def of(cls, node: str, pool: str | None) -> Recipient:
        return cls(POOL, pool) if pool else cls(UNTRUSTED_NODE, node)

    def command(self, *, shared: bool) -> str:
        """The command that releases all of the user's secrets, or all shared ones, to this recipient."""
        option = "--pool" if self.kind == POOL else "--node"
        return f"p2pctl jobs secrets release {'--shared ' * shared}{option} {self.name}"


def path_of(owner: str | None, name: str = "") -> str:
    return f"{owner or ''}/{name}"


def owner_and_name(path: str) -> tuple[str, str]:
    owner, _, name = path.rpartition("/")
    return owner, name


def all_of_owner(path: str) -> str:
    return path_of(owner_and_name(path)[0])


def covers(released: Collection[str], path: str) -> bool:
    return path in released or all_of_owner(path) in released
