"""The roles, and the identity on whose behalf a request is made."""

from __future__ import annotations

from contextvars import ContextVar
from enum import IntEnum
from typing import Literal, NamedTuple, get_args

# How a caller was authenticated: on a cluster without a token, by the cluster token, by a user's token, by a job's
# credential, by the worker's credential of an untrusted node, or not at all (a read from loopback).
Via = Literal["local", "cluster", "token", "job", "worker", "anonymous"]
RoleName = Literal["viewer", "member", "admin"]
_ROLE_NAMES: tuple[RoleName, ...] = get_args(RoleName)


class Role(IntEnum):
    """Each role includes the ones before it."""

    VIEWER = 1
    MEMBER = 2
    ADMIN = 3

    @property
    def label(self) -> RoleName:
        return _ROLE_NAMES[self - 1]


class Caller(NamedTuple):
    """`name` is verified if `via` is ``token`` or ``job``. With ``worker``, it is the verified name of a node.
    Otherwise it is what the client reported, if anything. `address` is the client's, as the first node saw it."""

    name: str | None
    role: Role
    via: Via
    address: str = ""

    @property
    def signature(self) -> str:
        """The caller as a job's history names it. Empty on a cluster without a token, or without a name."""
        forms = {"token": "{}", "job": "a job of {}", "cluster": "{} with the cluster token"}
        return forms.get(self.via, "").format(self.name) if self.name else ""

    @property
    def owner(self) -> str:
        """The owner of the names that this caller creates. A cluster without a token records no owners."""
        return self.name or "" if self.via != "local" else ""

    @property
    def untrusted_node(self) -> str:
        """The name of a caller that has a worker's credential, and otherwise ""."""
        return self.name or "" if self.via == "worker" else ""

    def signed(self, reason: str) -> str:
        """The reason for a job's history, with the caller's name. With the cluster token, a reason other than the
        default stays unchanged, so that a program can read it back."""
        if not self.signature:
            return reason
        if reason == "operator":
            return f"by {self.signature}"
        return reason if self.via == "cluster" else f"{reason} (by {self.signature})"


NODE = Caller(None, Role.ADMIN, "local")  # the node's own loops, and the operators' API inside its process
CALLER: ContextVar[Caller] = ContextVar("caller", default=NODE)
