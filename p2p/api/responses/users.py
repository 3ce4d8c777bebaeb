"""Responses about users and their tokens."""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says

RoleName = Literal["viewer", "member", "admin"]
Expiry = Annotated[float | None, says("unix seconds; null if the token does not expire")]


class WhoAmI(TypedDict):
    """The caller of a request."""

    user: Annotated[str | None, says("verified if `via` is token or job; otherwise the P2P-User header, if any")]
    role: RoleName
    via: Annotated[
        Literal["token", "cluster", "job", "local", "anonymous"],
        says(
            "a user's token, the cluster token, a job's credential, a cluster without a token, or a read from "
            "loopback without credentials"
        ),
    ]
    expires_at: Expiry


class UserToken(TypedDict):
    """A user's token, without its secret text."""

    id: Annotated[str, says("public id, with which the token can be revoked")]
    created_at: At
    expires_at: Expiry


class UserRecord(TypedDict):
    """A user."""

    name: str
    role: RoleName
    created_at: At
    tokens: Annotated[list[UserToken], says("oldest first")]


class UserList(TypedDict):
    """All users, sorted by name."""

    users: list[UserRecord]
    as_of: AsOf


class IssuedToken(TypedDict):
    """A new token, and what its holder needs to log in."""

    user: str
    role: RoleName
    token: Annotated[str, says("the secret text, which no later response contains")]
    id: Annotated[str, says("public id, with which the token can be revoked")]
    expires_at: Expiry
    urls: Annotated[list[str], says("live nodes that accept connections, voters first")]
    ca_fingerprint: Annotated[
        str | None,
        says("`sha256:` and the digest of the CA's certificate, with commas if there are several; null without TLS"),
    ]


class RevokedTokens(TypedDict):
    """The tokens that were revoked."""

    user: str
    revoked: Annotated[list[str], says("their ids")]


class RemovedUser(TypedDict):
    """A user who was removed."""

    user: str
    revoked: Annotated[list[str], says("ids of the user's tokens")]
    schedules: Annotated[list[str], says("the user's schedules, which continue to submit jobs")]
