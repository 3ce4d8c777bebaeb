"""Responses about secrets. None of them contains a value."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says

Owner = Annotated[str | None, says("the owner; null if the secret is shared")]


class SecretRecord(TypedDict):
    """A secret, without its value."""

    name: str
    user: Owner
    shared: Annotated[bool, says("whether every member's jobs may use it")]
    updated_at: At
    readable: Annotated[bool, says("false if it was stored under another cluster token, and must be set again")]


class SecretList(TypedDict):
    """Secrets, sorted by owner and name."""

    secrets: list[SecretRecord]
    as_of: AsOf


class DeletedSecret(TypedDict):
    """A secret that was deleted."""

    deleted: Annotated[str, says("its name")]
    user: Owner
