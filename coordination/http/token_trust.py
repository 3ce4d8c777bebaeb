"""The TLS context by which a client trusts the CA of its cluster token (`token_authority`)."""

from __future__ import annotations

import ssl
import textwrap
from typing import Any

DOMAIN = ".p2p.invalid"  # RFC 2606 reserves it, so no real host has such a name
_LABEL_CHARS = 62


def context_for(authority_id: str, pem: str, node_id: str = "") -> ssl.SSLContext:
    """A context that asks every server for this CA, and trusts no other."""
    context = _Naming(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version, context.check_hostname = ssl.TLSVersion.TLSv1_3, False
    context.load_verify_locations(cadata=pem)
    context.server_name = ".".join([authority_id, *textwrap.wrap(node_id.encode().hex(), _LABEL_CHARS)]) + DOMAIN
    return context


class _Naming(ssl.SSLContext):
    """Asks every server for `server_name`, whichever host a library connects to."""

    server_name: str

    def wrap_bio(self, *args: Any, **named: Any) -> ssl.SSLObject:
        named["server_hostname"] = self.server_name
        return super().wrap_bio(*args, **named)

    def wrap_socket(self, *args: Any, **named: Any) -> ssl.SSLSocket:
        named["server_hostname"] = self.server_name
        return super().wrap_socket(*args, **named)
