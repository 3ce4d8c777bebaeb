"""What the leader needs in order to seal and unseal credentials (`p2p.access.sealed_values`)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from coordination.jobs.sealing import Seal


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
