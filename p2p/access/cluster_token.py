"""The cluster token as one node knows it.

Until the first rotation, that is the token which the node was started with. From then on an access record (`KIND`,
`NAME`) says which tokens are valid, by their SHA-256 digests:

    serial       increases with each change, also across a recovery of the cluster
    current      the token that nodes send
    pending      new tokens, which are accepted but not sent yet
    former       pairs of a replaced token and the unix time at which it expires, oldest first
    nodes_until  the unix time from which no node may use a replaced token; the grace time is for clients
    former_cas   pairs of a replaced token's CA and its endorsement of the next, newest first (`p2p.access.node_tls`)

`p2p.access.rotation` writes the record, and `p2p.access.token_delivery` gives the nodes the tokens themselves.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import math
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from config.access import JOB_TOKEN_PREFIX, LEAST_TOKEN_CHARS, USER_PREFIX

KIND, NAME = "cluster_token", "digests"
MOST_KNOWN = 20  # a node's token file and a login's CA may be this many rotations behind

Digests = Mapping[str, Any]


def digest(token: str) -> str:
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


def why_unfit(token: str | None) -> str:
    """Why a new cluster cannot have this token, or "". Anyone who connects can test guesses against a certificate."""
    if token is not None and len(token) < LEAST_TOKEN_CHARS:
        why = f"the token has {len(token)} characters, and a new cluster needs {LEAST_TOKEN_CHARS} random ones"
    elif token is not None and token.startswith((USER_PREFIX, JOB_TOKEN_PREFIX)):
        why = "the token is that of a user or a job, and a new cluster needs its own"
    else:
        return ""
    return f"{why}. Make one, and copy it to every node: (umask 077; head -c 32 /dev/urandom | base64 > config/token)"


class ClusterToken:
    """`current` is the token that this node sends, or None on a cluster without one. `known` lists the tokens that the
    node has had, oldest first. Change it only on the event loop."""

    def __init__(self, configured: str | None, now: Callable[[], float] = time.time) -> None:
        self.current, self._configured, self.now = configured, configured, now
        self.known = [] if configured is None else [configured]
        self.digests: Digests | None = None
        self.on_change: list[Callable[[], None]] = []
        self.saving = asyncio.Lock()  # held while a new token is stored

    def accepts(self, given: str, *, from_node: bool = False) -> bool:
        if self.digests is None:
            return self.current is not None and hmac.compare_digest(
                given.encode("utf-8", "surrogateescape"), self.current.encode()
            )
        its = digest(given)  # the timing of a comparison of digests reveals nothing about a token
        if its == self.digests["current"] or its in self.digests["pending"]:
            return True
        if from_node and self.now() >= self.digests.get("nodes_until", math.inf):
            return False
        return any(its == former and self.now() < until for former, until in self.digests["former"])

    def expiry_of(self, given: str) -> float | None:
        """When a replaced token expires or expired, in unix seconds. None for any other text."""
        return dict(self.digests["former"]).get(digest(given)) if self.digests is not None else None

    @property
    def is_outdated(self) -> bool:
        """Whether the token was rotated without this node."""
        return self.current is not None and self.expiry_of(self.current) is not None

    @property
    def former_authorities(self) -> Sequence[Sequence[str]]:
        """The record's `former_cas`, if they lead to the token that this node uses."""
        return self.digests.get("former_cas", ()) if self.digests is not None and not self.is_outdated else ()

    def follow(self, digests: Digests | None) -> None:
        """Applies the record, unless it is older than the last one or names none of this node's tokens. In that case
        the operator has given this node another token, which it uses as if there had been no rotation."""
        if digests is None or (self.digests is not None and digests["serial"] <= self.digests["serial"]):
            return
        named = {digests["current"], *digests["pending"], *dict(digests["former"])}
        if not named.isdisjoint(map(digest, self.known)):
            self.digests = digests
            self._choose()

    def known_with(self, new: str) -> list[str]:
        """`known` with a new token, and without the oldest ones, except the one that the node was started with."""
        return [*(old for old in self.known[:-MOST_KNOWN] if old == self._configured), *self.known[-MOST_KNOWN:], new]

    def restore(self, known: list[str]) -> None:
        """Replaces `known` with the tokens that are stored, if there are any."""
        self.known = known or self.known
        self._choose()

    def try_newest(self) -> None:
        """Call it when a peer reports that `current` was rotated. This node may have got the new token, and then have
        missed the end of the rotation."""
        self._use(self.known[-1])

    def _choose(self) -> None:
        wanted = self.digests["current"] if self.digests is not None else None
        self._use(next((token for token in self.known if digest(token) == wanted), self.known[-1]))

    def _use(self, token: str) -> None:
        if token != self.current:
            self.current = token
            for callback in self.on_change:
                callback()
