"""The cluster's certificate authority (CA) as a client sees it: certificates, fingerprints, and the first download."""

from __future__ import annotations

import base64
import binascii
import hashlib
import http.client
import re
import ssl
from contextlib import closing, suppress
from dataclasses import replace

from coordination.errors import InvalidInput, Refused
from coordination.http.endpoint import NETWORK_ERRORS, OWN_LEVEL, TOKEN_CA, Endpoint, json_body, time_limit, unreachable

PATH = "/ca.pem"
MAX_BYTES = 1 << 20
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----", re.ASCII)
_OPENSSL_LABEL = re.compile(r"^sha-?256(\s*fingerprint)?\s*[:=]\s*")


def certificates(pem: bytes) -> dict[str, str]:
    """The certificates of a PEM file by fingerprint, in the file's order. Each is encoded again from the bytes that
    were hashed, so nothing else in the file, such as a private key, is passed on."""
    found = {}
    for text in _CERTIFICATE.findall(pem.decode("latin-1")):
        with suppress(binascii.Error):
            der = base64.b64decode(text)
            found[f"sha256:{hashlib.sha256(der).hexdigest()}"] = ssl.DER_cert_to_PEM_cert(der)
    return found


def parse_fingerprint(text: str) -> str:
    """Accepts ``sha256:HEX``, the digits alone, and the form that ``openssl x509 -fingerprint`` prints. Raises
    InvalidInput."""
    digits = _OPENSSL_LABEL.sub("", text.strip().lower()).replace(":", "")
    if not re.fullmatch("[0-9a-f]*", digits):
        raise InvalidInput("ca-fingerprint", "must be sha256: followed by 64 hexadecimal digits")
    if len(digits) != 64:
        raise InvalidInput("ca-fingerprint", f"has {len(digits)} digits instead of 64; copy the whole line again")
    return f"sha256:{digits}"


def download(node: Endpoint, seconds: float, *, former: bool = False) -> dict[str, str]:
    """The `certificates` that a server presents as its CA. The server is not verified and is sent no token, so trust
    only a certificate whose fingerprint is known. `former` adds the CAs of rotated tokens. Raises NodeUnreachable or
    Refused."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    try:
        with closing(replace(node, tls=unverified).connect(seconds)) as link, time_limit(link.sock, seconds):
            link.request("GET", PATH + "?former=1" * former, headers=OWN_LEVEL)
            with link.getresponse() as response:
                if response.status == 200:
                    return certificates(response.read(MAX_BYTES))
                detail = (json_body(response) or {}).get("detail") or f"HTTP {response.status}"
    except NETWORK_ERRORS as error:
        raise unreachable(f"no node responds at {node.url}", error) from None
    raise Refused(response.status, f"the server at {node.url} does not provide its CA: {detail}")


def successor(connection: http.client.HTTPConnection) -> str | None:
    """The CA of the server's token, if the client has verified the server through the CA of an earlier token, which
    has endorsed it. Raises NETWORK_ERRORS."""
    sock = connection.sock
    if not isinstance(sock, ssl.SSLSocket):
        return None
    issuer = (sock.getpeercert() or {}).get("issuer")
    if TOKEN_CA not in str(issuer) or any(ca["subject"] == issuer for ca in sock.context.get_ca_certs()):
        return None
    connection.request("GET", PATH, headers=OWN_LEVEL)
    with connection.getresponse() as response:
        return "".join(certificates(response.read(MAX_BYTES)).values()) or None
