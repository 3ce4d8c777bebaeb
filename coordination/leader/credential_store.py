"""What the leader needs in order to seal and unseal credentials (`p2p.access.sealed_values`)."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Protocol

from coordination.jobs.sealing import Seal

if TYPE_CHECKING:
    from coordination.leader.core import LeaderCore


class Sealer(Protocol):
    """May be used on any thread. Until the token is rotated, equal credentials get equal sealed values."""

    def for_user(self, user: str | None) -> Seal:
        """Only this user's jobs get the credentials."""

    def for_definition(self) -> Seal:
        """Any job that inherits the sealed values gets the credentials."""


class CredentialStore(Protocol):
    async def sealer(self) -> Sealer:
        """Raises Refused."""

    async def unseal(self, user: str | None, sealed: Collection[str]) -> dict[str, str]:
        """The credentials by their sealed values, without those that cannot be decrypted for this user's jobs."""


async def sealer_of(leader: LeaderCore) -> Sealer | None:
    """None for a dispatcher that is not part of a node, and while a voter runs 0.6.0, which cannot unseal."""
    store = leader.credentials()
    return await store.sealer() if store is not None and leader.voters().are_upgraded else None


async def unseal(leader: LeaderCore, user: str | None, sealed: Collection[str]) -> dict[str, str]:
    """See `CredentialStore.unseal`."""
    store = leader.credentials()
    return await store.unseal(user, sealed) if sealed and store is not None else {}
