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
import threading
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

from config import contexts, fleet_host, own_token
from config.access import DEFAULT_PORT, SettingsError, read_token
from config.contexts import ClusterContext
from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.http import local_accounts
from coordination.http.endpoint import Endpoint, exchange, time_limit, tls_context, trusting

LOCAL_URL = f"http://127.0.0.1:{DEFAULT_PORT}"
Urls = str | Sequence[str] | None
# A password may contain commas and @. Digits and a comma after the colon are the port of an earlier URL in a list.
_USER = re.compile(r"(^|//|,)[^/,:@\[]*(:(?!\d+,)[^/@]*)?(@[^/@,]*)*@")
_QUERY = re.compile(r"\?[^@]*$")

_warned = threading.Lock()  # the first warning of this process acquires it, and keeps it


class UnencryptedTokenWarning(UserWarning):
    """A token is sent to another machine without TLS."""


class NeedsTls(Refused):
    """The node uses TLS, but the client has no CA to verify it with. The token was not sent."""


class ContextUnreachable(NodeUnreachable):
    """No node of a context responded."""


def _python_warning(message: str) -> None:
    warnings.warn(message, UnencryptedTokenWarning, stacklevel=2)


@dataclass(frozen=True)
class Target:
    """The nodes of one cluster, with the token and the CA to use there.

    `ca` is PEM text, a file or a node's own SSL context. `context` names the context that the URLs belong to, and
    `stored_token` is whether the token came from it. `guessed` is whether the scheme of the URLs is only a guess.
    `warn` reports an unencrypted token. It is None for a node, which knows the scheme of its peers and warns at its
    start. `any_order` is whether the URLs are those of a login, among which the client chooses. `by_default` is whether
    the user named no URL, so that the port may be another account's."""

    urls: tuple[str, ...]
    token: str | None = field(default=None, repr=False)
    ca: str | Path | ssl.SSLContext | None = field(default=None, repr=False)
    context: str | None = None
    stored_token: bool = False
    guessed: bool = False
    warn: Callable[[str], None] | None = _python_warning
    any_order: bool = field(default=False, compare=False)
    by_default: bool = field(default=False, compare=False)
    _plain: set[Endpoint] = field(default_factory=set, compare=False, repr=False)  # nodes known not to use TLS

    @classmethod
    def of(cls, urls: Urls | Target, token: str | None = None, env: Mapping[str, str] = os.environ) -> Target:
        """Exactly these nodes and this token, with the CA in ``P2P_TLS_CA``. No context is consulted."""
        if isinstance(urls, Target):
            return urls
        named, ca = split_urls(urls), env.get("P2P_TLS_CA")
        return cls(named or (LOCAL_URL,), token, Path(ca) if ca else None, by_default=not named)

    @cached_property
    def nodes(self) -> tuple[Endpoint, ...]:
        """With a CA, a URL without a scheme means https. Raises InvalidInput."""
        return tuple(self._parse(url) for url in self.urls)

    def at(self, url: str) -> Target:
        """The same cluster through one of its URLs, or through an address that it advertises. A stored token goes to
        such an address only if the context's CA proves that the server belongs to the cluster. Raises InvalidInput."""
        first = self.nodes[0]
        url = url if "//" in url else f"{first.scheme}://{url}"
        other = replace(self, urls=(url,), ca=first.tls if self.ca and first.tls else self.ca, guessed=self._guesses)
        (node,) = other.nodes
        if self.stored_token and node not in self.nodes and not (self.ca and node.tls):
            return replace(other, token=None)
        return other

    def connect(
        self, node: Endpoint, seconds: float, handshake_seconds: float = 0.0, sock: socket.socket | None = None
    ) -> http.client.HTTPConnection:
        """Open a connection on which the token may be sent. Raises NETWORK_ERRORS, NeedsTls or ForeignPort."""
        connection = node.connect(seconds, handshake_seconds, sock)
        if self.by_default and node.tls is None:
            local_accounts.check_server(connection, node.url)
        if node.tls is not None or not self.token or self.warn is None or node in self._plain:
            return connection
        try:
            local = is_this_machine(connection.sock.getpeername()[0])
            if not local or self._guesses:
                self._check_plain(node, connection, seconds)
            if not local:
                _warn_once(self.warn, node)
        except BaseException:
            connection.close()
            raise
        self._plain.add(node)
        return connection if connection.sock else node.connect(seconds)

    @property
    def _guesses(self) -> bool:
        return self.guessed or any("//" not in url for url in self.urls)

    def _check_plain(self, node: Endpoint, connection: http.client.HTTPConnection, seconds: float) -> None:
        """Send a request without the token. A TLS port rejects it with 400, or closes the connection."""
        with closing(connection), time_limit(connection.sock, seconds):
            status, _ = exchange(connection, "GET", "/health", {})
        if status == 400:
            raise NeedsTls(
                status,
                f"the node at {node.address} speaks TLS, so the token was not sent; run `p2pctl login` with the "
                f"cluster's --ca-fingerprint, or use https://{node.address} with the CA's file in P2P_TLS_CA",
            )

    def _parse(self, url: str) -> Endpoint:
        if self.ca is None:
            return Endpoint.parse(url)
        if "//" not in url or url.lower().startswith("https:"):
            return Endpoint.parse(url, self._tls, default_scheme="https")
        node = Endpoint.parse(url)
        if not is_this_machine(node.host):
            known, other = f"the context {self.context!r}", "log in again"
            if isinstance(self.ca, Path):
                known, other = "P2P_TLS_CA", "unset P2P_TLS_CA"
            raise InvalidInput(
                "url",
                f"{node.url} is unencrypted, although {known} has a CA; use https://{node.address}, "
                f"or {other} if the cluster does not use TLS",
            )
        return node

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        if isinstance(self.ca, ssl.SSLContext):
            return self.ca
        return trusting(self.ca) if isinstance(self.ca, str) else tls_context(self.ca)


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
        with suppress(SettingsError):  # a user who cannot read the file can still read from a local node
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
    such as a local node in place of a tunnel. On another machine it is a mistake, which `Target.nodes` reports."""

    def is_among(url: str, own: Endpoint) -> bool:
        node = Endpoint.parse(url, unused, default_scheme=own.scheme)
        downgraded = own.tls is not None and node.tls is None
        return node == own and (not downgraded or (context.ca is not None and not is_this_machine(node.host)))

    unused = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if urls else None  # saves loading the system's CAs
    return all(any(is_among(url, Endpoint.parse(own, unused)) for own in context.urls) for url in urls)


def _warn_once(warn: Callable[[str], None], node: Endpoint) -> None:
    if not _warned.acquire(blocking=False):
        return
    try:
        warn(
            f"the token is sent unencrypted to {node.url}, so anyone on the network path can read it; "
            "enable TLS on the cluster (docs/operating/tls.md)"
        )
    except Warning:  # the program treats warnings as errors, which must also stop its next request
        _warned.release()
        raise
