"""Derives an attempt's credentials from the random key that the leader gives to the members of its gang.

Every member derives the same certificate, so no private key is sent between them. The certificate is self-signed and
serves as its own authority: a TLS connection succeeds only between two processes that have its private key. For gRPC,
every member derives the same authority, and issues its own certificate from it.

The key is not stored in the queue. A job on one node generates its own.
"""

from __future__ import annotations

import os
import ssl
import tempfile
from collections.abc import Iterable
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

# The key belongs to one attempt, so the certificate need not expire, and the hosts' clocks do not matter.
_VALID_FROM, _VALID_UNTIL = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)
_Key = Ed25519PrivateKey | ec.EllipticCurvePrivateKey


def pem(key: str, purpose: str) -> bytes:
    """A private key and its certificate. Ed25519 signatures are deterministic, so all members get the same bytes, which
    must also hold between releases."""
    private, name = Ed25519PrivateKey.from_private_bytes(_derived(key, purpose, 32)), _name(purpose)
    return _with_key(private, _certificate(name, name, private, serial=1).sign(private, None))


def grpc_pems(key: str, purpose: str, addresses: Iterable[str]) -> tuple[bytes, bytes]:
    """The certificate of the attempt's authority, and a member's private key with its certificate for these addresses.
    gRPC cannot use `pem`, because it accepts no Ed25519 keys and compares the address with the certificate."""
    curve, issuer = ec.SECP256R1(), _name(purpose)
    signer = ec.derive_private_key(int.from_bytes(_derived(key, purpose, 31)) + 1, curve)  # below the curve's order
    authority = _certificate(issuer, issuer, signer, serial=1).add_extension(x509.BasicConstraints(True, 0), True)
    private = ec.generate_private_key(curve)
    names = [x509.DNSName("localhost"), *(x509.IPAddress(ip_address(address)) for address in addresses)]
    own = _certificate(issuer, _name(f"{purpose} member"), private, serial=x509.random_serial_number())
    own = own.add_extension(x509.SubjectAlternativeName(names), False)
    return (
        authority.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM),
        _with_key(private, own.sign(signer, hashes.SHA256())),
    )


def write_private(path: Path, content: bytes) -> None:
    """Writes a file that only this user can read."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)


def meeting_context(key: str, *, server: bool) -> ssl.SSLContext:
    """A context for mutual TLS between the members of a gang."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    with tempfile.NamedTemporaryFile() as file:  # `ssl` reads private keys only from files
        write_private(Path(file.name), pem(key, "meeting"))
        context.load_cert_chain(file.name)
        context.load_verify_locations(file.name)
    return context


def _derived(key: str, purpose: str, length: int) -> bytes:
    return HKDF(hashes.SHA256(), length, salt=None, info=f"p2p-engine {purpose}".encode()).derive(key.encode())


def _name(purpose: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"p2p-engine {purpose}")])


def _certificate(issuer: x509.Name, subject: x509.Name, private: _Key, serial: int) -> x509.CertificateBuilder:
    return x509.CertificateBuilder(issuer, subject, private.public_key(), serial, _VALID_FROM, _VALID_UNTIL)


def _with_key(private: _Key, certificate: x509.Certificate) -> bytes:
    encoding = serialization.Encoding.PEM
    secret = private.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return secret + certificate.public_bytes(encoding)
