"""Derives an attempt's credentials from the random key that the leader gives to the members of its gang.

Every member derives the same certificate, so no private key is sent between them. The certificate is self-signed and
serves as its own authority: a TLS connection succeeds only between two processes that have its private key.

The key is not stored in the queue, and is encrypted on its way to the members only if the cluster uses TLS. A job on
one node generates its own.
"""

from __future__ import annotations

import os
import ssl
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

# The key belongs to one attempt, so the certificate need not expire, and the hosts' clocks do not matter.
_VALID_FROM, _VALID_UNTIL = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)


def pem(key: str, purpose: str) -> bytes:
    """A private key and its certificate. Ed25519 signatures are deterministic, so all members get the same bytes, which
    must also hold between releases."""
    seed = HKDF(hashes.SHA256(), length=32, salt=None, info=f"p2p-engine {purpose}".encode()).derive(key.encode())
    private = Ed25519PrivateKey.from_private_bytes(seed)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"p2p-engine {purpose}")])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=private.public_key(),
        serial_number=1,
        not_valid_before=_VALID_FROM,
        not_valid_after=_VALID_UNTIL,
    ).sign(private, None)
    encoding = serialization.Encoding.PEM
    secret = private.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return secret + certificate.public_bytes(encoding)


def write_pem(path: Path, key: str, purpose: str) -> None:
    """Writes `pem` to a file that only this user can read."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(pem(key, purpose))


def meeting_context(key: str, *, server: bool) -> ssl.SSLContext:
    """A context for mutual TLS between the members of a gang."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    with tempfile.NamedTemporaryFile() as file:  # `ssl` reads private keys only from files
        write_pem(Path(file.name), key, "meeting")
        context.load_cert_chain(file.name)
        context.load_verify_locations(file.name)
    return context
