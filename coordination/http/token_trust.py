"""The TLS context by which a client trusts the CA of its cluster token (`token_authority`).

To compute that CA takes `cryptography`, which is slow to import. A client therefore keeps the certificate in its user's
cache. The file has a MAC under the token, so whoever lacks the token cannot make the client trust another CA. A file
that is missing or fails this check is written again.
"""

from __future__ import annotations

import hmac
import ssl
import textwrap
from contextlib import suppress
from pathlib import Path
from typing import Any

from config import user_cache
from config.atomic_files import write_atomically

DOMAIN = ".p2p.invalid"  # RFC 2606 reserves it, so no real host has such a name
_LABEL_CHARS = 62


def client_context(token: str) -> ssl.SSLContext:
    """A context that accepts only holders of the token."""
    with suppress(OSError, RuntimeError):
        mac, _, content = _file_of(token).read_bytes().partition(b"\n")
        if hmac.compare_digest(mac, _mac(token, content)):
            id, _, pem = content.decode().partition("\n")
            return context_for(id, pem)
    from coordination.http import token_authority

    authority = token_authority.of(token)
    with suppress(OSError, RuntimeError):
        file, content = _file_of(token), f"{authority.id}\n{authority.pem}".encode()
        file.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(file, _mac(token, content) + b"\n" + content, mode=0o600)
    return authority.client_context()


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


def _file_of(token: str) -> Path:
    return user_cache.folder() / "authorities" / _mac(token, b"file name")[:16].decode()


def _mac(token: str, content: bytes) -> bytes:
    key = token.encode(errors="surrogateescape")
    return hmac.new(key, b"p2p cached token CA\n" + content, "sha256").hexdigest().encode()
