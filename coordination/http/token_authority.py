"""The certificate authority (CA) that a cluster token implies (docs/decisions/0033).

Its key is derived from the token, so every holder of the token computes the same CA, and only they can issue its
certificates. A server that presents one has therefore proved that it already has the token. A client names its token's
CA in the handshake, as the server's name, because a node may know several tokens or have a CA of its own.

The derivation and the CA's certificate are stored formats: logins and untrusted nodes keep that certificate, and login
lines have its fingerprint. They must never change.
"""

from __future__ import annotations

import datetime
import ssl
from collections.abc import Iterable
from functools import cached_property, lru_cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from coordination.http import issuing, token_trust
from coordination.http.endpoint import TOKEN_CA

# These certificates end with their token. They have no dates, so a node can connect and report a peer's wrong clock.
ALWAYS = issuing.Validity(
    datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC), datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)
)
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


class TokenAuthority:
    """`id` is public, and identifies the token. Get one from `of`."""

    def __init__(self, token: str) -> None:
        self.id = _derive(token, "p2p token CA id", 8).hex()
        # 64 extra bits make the remainder uniform (FIPS 186-5, A.2.1). Browsers do not support Ed25519.
        secret = int.from_bytes(_derive(token, "p2p token CA key", 40)) % (_P256_ORDER - 1) + 1
        self._key, self._name = ec.derive_private_key(secret, ec.SECP256R1()), issuing.named(TOKEN_CA + self.id)

    @cached_property
    def pem(self) -> str:
        """The CA's certificate. Its signature is deterministic (RFC 6979), so all nodes have the same bytes."""
        return issuing.pem_of(self._certificate).decode()

    def issue(self, node_id: str, names: Iterable[str]) -> tuple[bytes, bytes]:
        """A new key and its certificate, in PEM format."""
        return issuing.for_node(self._certificate, self._key, node_id, names, ALWAYS)

    def endorse(self, successor: TokenAuthority) -> str:
        """A certificate by which those who trust this CA accept the CA of the next token."""
        builder = self._describe(successor, serial=x509.random_serial_number())
        builder = builder.add_extension(issuing.issuer_key_id(self._certificate), critical=False)
        return issuing.pem_of(builder.sign(self._key, hashes.SHA256())).decode()

    def client_context(self, node_id: str = "") -> ssl.SSLContext:
        """A context that accepts only holders of the token. A node gives its id, so that its peers can name it when
        they have another token."""
        return token_trust.context_for(self.id, self.pem, node_id)

    @cached_property
    def _certificate(self) -> x509.Certificate:
        return self._describe(self, serial=1).sign(self._key, hashes.SHA256(), ecdsa_deterministic=True)

    def _describe(self, subject: TokenAuthority, serial: int) -> x509.CertificateBuilder:
        key = subject._key.public_key()
        return issuing.for_authority(subject._name, key, self._name, ALWAYS, serial=serial, path_length=None)


@lru_cache(maxsize=64)
def of(token: str) -> TokenAuthority:
    return TokenAuthority(token)


def named_in(server_name: str | None) -> tuple[str, str]:
    """The id of the CA that a client asks for, and the client's node id. Either may be empty."""
    if server_name is None or not server_name.endswith(token_trust.DOMAIN):
        return "", ""
    authority, *node = server_name.removesuffix(token_trust.DOMAIN).split(".")
    try:
        return authority, bytes.fromhex("".join(node)).decode("ascii")
    except ValueError:
        return authority, ""


def _derive(token: str, purpose: str, size: int) -> bytes:
    return HKDF(hashes.SHA256(), size, salt=None, info=purpose.encode()).derive(token.encode(errors="surrogateescape"))
