"""A client's copy of the CA of its cluster token (`token_authority`).

To compute that CA takes `cryptography`, which is slow to import. A client therefore keeps the certificate in its user's
cache. The file has a MAC under the token, so a process without the token cannot make the client trust another CA. A
file that is missing or fails this check is written again.
"""

from __future__ import annotations

import hmac
import ssl
from contextlib import suppress
from pathlib import Path

from config import user_cache
from config.atomic_files import write_atomically
from coordination.http.token_trust import context_for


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


def _file_of(token: str) -> Path:
    return user_cache.folder() / "authorities" / _mac(token, b"file name")[:16].decode()


def _mac(token: str, content: bytes) -> bytes:
    key = token.encode(errors="surrogateescape")
    return hmac.new(key, b"p2p cached token CA\n" + content, "sha256").hexdigest().encode()
