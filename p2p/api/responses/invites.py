"""Responses about invites, with which machines join."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says

IsMember = Annotated[bool, says("whether the node is a member already, so that the invite only upgrades it")]


class InviteRecord(TypedDict):
    """An invite, without its token."""

    node: str
    state: Annotated[
        Literal["open", "used", "revoked", "expired", "lapsed"],
        says("lapsed: the cluster token was rotated, the node was removed, or the creator is not an admin"),
    ]
    by: Annotated[str | None, says("the user who created it")]
    created_at: At
    expires_at: At
    used_from: Annotated[str | None, says("the address of the machine that used it")]


class InviteList(TypedDict):
    """The open invites, and the others of about the last week."""

    invites: list[InviteRecord]
    ca_fingerprints: Annotated[list[str], says("the CAs that the leader trusts; empty without TLS")]
    as_of: AsOf


class IssuedInvite(InviteRecord):
    """A new invite."""

    token: Annotated[str, says("the join token, which cannot be read again")]
    is_member: IsMember
    was_removed: Annotated[bool, says("whether the node is locked out, so that the invite readmits it")]
    addresses: Annotated[list[str], says("HOST:PORT of nodes that serve /join.py")]
    script_sha256: Annotated[str, says("the digest of /join.py on these nodes")]


class JoinPlan(TypedDict):
    """The installation that precedes the use of an invite."""

    node: str
    is_member: IsMember
    install: Annotated[dict[str, Any], says("as given when the invite was created")]


class JoinCredentials(TypedDict):
    """The credentials and settings of an invited node."""

    node: str
    cluster_id: str
    cluster_token: str
    files: Annotated[dict[str, Any], says("as given when the invite was created")]
