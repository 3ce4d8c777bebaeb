"""Which cluster a client talks to, with which token and CA, and the rules that keep the token off the wire.

`resolve` is the only place that reads the variables and contexts, for ``p2pctl``, the Python client and the operators'
API. `Target.connect` opens every connection that a client's token is sent on.
"""

from __future__ import annotations

import http.client
import ipaddress
import logging
import os
import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

from config import contexts, fleet_host, own_token
from config.access import DEFAULT_PORT, SettingsError, is_cluster_token, read_token
from config.contexts import ClusterContext
from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.http import authority, local_accounts, token_cache
from coordination.http.endpoint import TOKEN_CA, Endpoint, tls_context, trusting

LOCAL_URL = f"http://127.0.0.1:{DEFAULT_PORT}"
Urls = str | Sequence[str] | None
# A password may contain commas and @. Digits and a comma after the colon are the port of an earlier URL in a list.
_USER = re.compile(r"(^|//|,)[^/,:@\[]*(:(?!\d+,)[^/@]*)?(@[^/@,]*)*@")
_QUERY = re.compile(r"\?[^@]*$")


class NeedsTls(Refused):
    """The node is on another machine, and the client has no CA to verify it with. The token was not sent."""


class ContextUnreachable(NodeUnreachable):
    """No node of a context responded."""


@dataclass(frozen=True)
class Target:
    """The nodes of one cluster, with the token and the CA to use there.

    `ca` is PEM text, a file or a node's own SSL context. Without one, a cluster token implies its own
    (`token_authority`). `context` names the context that the URLs belong to, and `stored_token` is whether the token
    came from it. `any_order` is whether the URLs are those of a login, among which the client chooses. `by_default` is
    whether the user named no URL, so that the port may be another account's."""

    urls: tuple[str, ...]
    token: str | None = field(default=None, repr=False)
    ca: str | Path | ssl.SSLContext | None = field(default=None, repr=False)
    context: str | None = None
    stored_token: bool = False
    any_order: bool = field(default=False, compare=False)
    by_default: bool = field(default=False, compare=False)

    @classmethod
    def of(cls, urls: Urls | Target, token: str | None = None, env: Mapping[str, str] = os.environ) -> Target:
        """Exactly these nodes and this token, with the CA in ``P2P_TLS_CA``. No context is consulted."""
        if isinstance(urls, Target):
            return urls
        named, ca = split_urls(urls), env.get("P2P_TLS_CA")
        return cls(named or (LOCAL_URL,), token, Path(ca) if ca else None, by_default=not named)

    @cached_property
    def nodes(self) -> tuple[Endpoint, ...]:
        """With a CA, every URL means TLS, except an ``http://`` URL of this machine. Raises InvalidInput."""
        return tuple(self._parse(url) for url in self.urls)

    @property
    def verifies_by_token(self) -> bool:
        """Whether a server that fails the verification has another cluster token, or none."""
        return self.ca is None and self._has_cluster_token

    def at(self, url: str) -> Target:
        """The same cluster through one of its URLs, or through an address that it advertises. Such an address gets the
        token only if a CA can prove that its server belongs to the cluster. Raises InvalidInput."""
        if "//" not in url:
            url = f"{'https' if self._has_ca else self.nodes[0].scheme}://{url}"
        other = replace(self, urls=(url,), ca=self._tls if self._has_ca and url.startswith("https:") else self.ca)
        (node,) = other.nodes
        return other if node in self.nodes or (self._has_ca and node.tls) else replace(other, token=None)

    def connect(
        self, node: Endpoint, seconds: float, handshake_seconds: float = 0.0, sock: socket.socket | None = None
    ) -> http.client.HTTPConnection:
        """Open a connection on which the token may be sent. Raises NETWORK_ERRORS, NeedsTls or ForeignPort."""
        try:
            connection = node.connect(seconds, handshake_seconds, sock)
        except ssl.SSLCertVerificationError as error:
            if self.verifies_by_token:
                error.verify_message = "the server does not have this cluster token, so the token was not sent"
            raise
        try:
            if node.tls is not None:
                self._follow_rotation(connection)
            elif self.by_default:
                local_accounts.check_server(connection, node.url)
            elif self.token and not is_this_machine(connection.sock.getpeername()[0]):
                raise NeedsTls(
                    400,
                    f"the token was not sent to {node.address}, because the client has no CA to verify that node "
                    "with; ask an admin for a login line (`p2pctl cluster users token NAME`), or put the path of the "
                    "cluster's ca.pem in P2P_TLS_CA",
                )
        except BaseException:
            connection.close()
            raise
        return connection

    def _follow_rotation(self, connection: http.client.HTTPConnection) -> None:
        """Store the CA of the cluster's new token in the context, so that it stops trusting the holders of the old."""
        if not self.context or not isinstance(self.ca, str) or not (current := authority.successor(connection)):
            return
        self._tls.load_verify_locations(cadata=current)  # so that the next connection does not ask again
        with suppress(SettingsError):  # a read-only context keeps working through the endorsement
            if (stored := contexts.load(self.context)).ca == self.ca:
                contexts.save(stored.name, stored.urls, stored.token, current, make_current=False)

    def _parse(self, url: str) -> Endpoint:
        if not self._has_ca:
            return Endpoint.parse(url)
        if url.lower().startswith("http:") and is_this_machine((plain := Endpoint.parse(url)).host):
            return plain
        return replace(Endpoint.parse(url, self._tls, default_scheme="https"), tls=self._tls)

    @property
    def _has_ca(self) -> bool:
        return self.ca is not None or self._has_cluster_token

    @property
    def _has_cluster_token(self) -> bool:
        return bool(self.token and is_cluster_token(self.token))

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        if isinstance(self.ca, ssl.SSLContext):
            return self.ca
        if self.ca is not None:
            given = trusting(self.ca) if isinstance(self.ca, str) else tls_context(self.ca)
            # The stored CA of a token may be that of an earlier one, whose holders must not get this token.
            if not self._has_cluster_token or TOKEN_CA not in str(given.get_ca_certs()):
                return given
        return token_cache.client_context(self.token or "")


def resolve(
    urls: Urls = None,
    *,
    token: str | None = None,
    token_file: Path | None = None,
    context: str | None = None,
    env: Mapping[str, str] = os.environ,
) -> Target:
    """Combine the arguments, the environment and the stored contexts. Raises SettingsError or InvalidInput.

    Arguments come first. A context that is named, by `context` or ``P2P_CONTEXT``, replaces the variables for the URL
    and the token. The current context only supplies what they leave out. A context applies to its own URLs only, and
    inside a job only the argument selects one. A fleet host's own node is its default context."""
    given = split_urls(urls)
    token = token or read_token({}, token_file)
    in_job = bool(env.get("P2P_JOB_ID") and env.get("P2P_URL"))
    named = context or (None if in_job else env.get(contexts.VARIABLE))
    stored = contexts.load(named, env) if named else None
    if stored is not None and not _covers(stored, given):
        if context:
            raise InvalidInput("url", f"is not among the URLs of the context {context!r}: {', '.join(stored.urls)}")
        stored = None
    if stored is None:
        given = given or split_urls(env.get("P2P_URL"))
        token = token or read_token(env, None) or env.get("P2P_TOKEN") or None
        stored = None if named or in_job else _current(env) or fleet_host.own_node()
    plain = Target.of(given, token, env)
    if stored is None or not _covers(stored, given):
        return plain
    ca, uses_tls = stored.ca or plain.ca, stored.urls[0].startswith("https:")
    given = tuple(f"https://{url}" if uses_tls and "//" not in url else url for url in given)
    target = Target(given or stored.urls, token or stored.token, ca, stored.name or None, stored_token=not token)
    return replace(target, any_order=bool(stored.name) and not given)


def with_own_token(target: Target) -> Target:
    """Gives a target without a token the one that ``config/cluster.yaml`` names, if the target is that file's node on
    this machine. Another port may belong to another cluster, or to a tunnel. Raises InvalidInput."""
    if target.token or target.context or (own := own_token.find()) is None:
        return target
    if all(str(node.port) == own.port and is_this_machine(node.host) for node in target.nodes):
        with suppress(SettingsError):  # a user who cannot read the file can still read a local node's status pages
            return replace(target, token=read_token({}, own.file))
    return target


def split_urls(urls: Urls) -> tuple[str, ...]:
    """The URLs of a sequence, or of a string with commas between them. Nodes use no user names, passwords or queries,
    so these are removed here, before any message or file can contain them."""
    given = [urls] if isinstance(urls, str) else list(urls or ())
    texts = [_USER.sub(r"\1", text) for text in given]
    parts = texts[0].split(",") if urls and isinstance(urls, str) else texts
    if texts != given or any(map(_QUERY.search, parts)):
        logging.getLogger("p2p.client").warning(
            "the user name, password or query in the node's URL is ignored; nodes authenticate with a token"
        )
    return tuple(_QUERY.sub("", url).strip() for url in parts) if urls else ()


def is_this_machine(host: str) -> bool:
    """Whether traffic to a host name or an address stays on this machine."""
    with suppress(OSError, ValueError):
        family, kind, _, _, address = socket.getaddrinfo(host, DEFAULT_PORT, type=socket.SOCK_DGRAM)[0]
        if ipaddress.ip_address(address[0]).is_loopback:
            return True
        with socket.socket(family, kind) as route:
            route.connect(address)  # this only selects a route, and sends nothing
            return bool(route.getsockname()[0] == address[0])
    return False


def _current(env: Mapping[str, str]) -> ClusterContext | None:
    name = contexts.current_name(env)
    try:
        return contexts.load(name, env) if name else None
    except SettingsError as error:
        raise SettingsError(f"{error} (to work without a context, run: p2pctl cluster context use --none)") from None


def _covers(context: ClusterContext, urls: Sequence[str]) -> bool:
    """Whether all `urls` are the context's. Plain HTTP on the port of a TLS node is a different server on this machine,
    such as a local node in place of a tunnel. On another machine, `Target.nodes` uses TLS anyway."""

    def is_among(url: str, own: Endpoint) -> bool:
        node = Endpoint.parse(url, unused, default_scheme=own.scheme)
        downgraded = own.tls is not None and node.tls is None
        return node == own and (not downgraded or (context.ca is not None and not is_this_machine(node.host)))

    unused = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if urls else None  # saves loading the system's CAs
    return all(any(is_among(url, Endpoint.parse(own, unused)) for own in context.urls) for url in urls)
