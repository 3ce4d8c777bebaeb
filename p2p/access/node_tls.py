"""The certificates with which a node accepts and opens connections (docs/decisions/0033).

**A node sends the cluster token only to a peer that has proved, in the handshake, that it belongs to the cluster.** In
a cluster with its own CA, the proof is a certificate of that CA (`p2p.system.tls`). In any other, it is a certificate
of the token's CA (`coordination.http.token_authority`), which each node issues to itself at every start.

The certificate that a node presents depends on the name that its client asks for:

    a token that the node knows    one of that token's CA. Nodes can therefore switch tokens one by one, and a client
                                   needs only the token, even if the cluster has its own CA.
    anything else                  one of the cluster's own CA, or else of the current token's. In that case each former
                                   token's CA endorses the next, so that logins and untrusted nodes survive rotations.

A certificate admits no request. It only makes the connection fit for a token, which `p2p.api.server.security` checks.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache

from coordination.http import token_authority
from p2p.access.cluster_token import MOST_KNOWN, ClusterToken
from p2p.system.tls import Delegating, Tls


class NodeTls:
    """The contexts of a node that has the cluster token. `own` has the files of a cluster with its own CA. `names` are
    those that curl and browsers may use for this node."""

    def __init__(self, token: ClusterToken, node_id: str, names: Iterable[str], own: Tls | None) -> None:
        self._token, self._node_id, self._own = token, node_id, own
        self._names = frozenset(name for name in names if name.isascii())
        self.on_stranger: Callable[[str], None] = lambda node: None  # that node has an unknown token
        self._client_for = lru_cache(2)(self._new_client)
        self._server_for = lru_cache(MOST_KNOWN)(self._new_server)
        self.client = own.client if own else Delegating.to(lambda: self._client_for(self._current))
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server.minimum_version = ssl.TLSVersion.TLSv1_3
        self.server.verify_mode = ssl.CERT_OPTIONAL  # users have no certificate
        self.server.num_tickets = 0  # a resumed session would skip the choice of a certificate
        self.server.sni_callback = self._choose

    def _choose(self, connection: ssl.SSLSocket | ssl.SSLObject, server_name: str | None, _: object) -> None:
        wanted, node = token_authority.named_in(server_name)
        token = next((known for known in self._token.known if token_authority.of(known).id == wanted), None)
        if node and (token is None or self._own):
            self.on_stranger(node)
        if token is not None:
            connection.context = self._server_for(token, "")
        elif self._own:
            connection.context = self._own.server.newest()
        else:
            endorsements = "".join(endorsement for _, endorsement in self._token.former_authorities)
            connection.context = self._server_for(self._current, endorsements)

    @property
    def _current(self) -> str:
        assert self._token.current is not None
        return self._token.current

    def _new_client(self, token: str) -> ssl.SSLContext:
        return self._with_certificate(token_authority.of(token).client_context(self._node_id), token, "")

    def _new_server(self, token: str, endorsements: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL  # or Python withholds the client's certificate as unverified
        if not self._own:  # otherwise the token does not make a node, and this context trusts no client's certificate
            context.load_verify_locations(cadata=token_authority.of(token).pem)
        return self._with_certificate(context, token, endorsements)

    def _with_certificate(self, context: ssl.SSLContext, token: str, endorsements: str) -> ssl.SSLContext:
        key, certificate = token_authority.of(token).issue(self._node_id, self._names)
        with _as_file(certificate + endorsements.encode()) as chain_file, _as_file(key) as key_file:
            context.load_cert_chain(chain_file, key_file)
        return context


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Python's ssl module reads keys only from files. With a pipe, the key is on no disk, and a full disk or a slow one
    cannot stop a handshake."""
    reading, writing = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        with open(writing, "wb") as pipe:  # noqa: PTH123 - a descriptor
            pipe.write(content)
        yield f"/proc/self/fd/{reading}"
    finally:
        os.close(reading)
