"""Builds the X.509 certificates of a cluster, in a form that passes the strict RFC 5280 checks of Python 3.13.

Importing `cryptography` takes about 50 ms, so ``p2pctl`` imports this module only when it needs a certificate.
"""

from __future__ import annotations

import datetime
import ipaddress
from collections.abc import Iterable
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey


class Validity(NamedTuple):
    begins: datetime.datetime
    ends: datetime.datetime


def for_node(
    issuer: x509.Certificate, issuer_key: Key, node_id: str, names: Iterable[str], validity: Validity
) -> tuple[bytes, bytes]:
    """A new key and its certificate, for both TLS server and client, in PEM format."""
    key, usages = new_key(), [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = (
        _builder(named(node_id), key.public_key(), issuer.subject, validity, x509.random_serial_number())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_data=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName([general_name(name) for name in sorted(names)]), critical=False)
        .add_extension(issuer_key_id(issuer), critical=False)
    )
    return pem_of_key(key), pem_of(builder.sign(issuer_key, hashes.SHA256()))


def for_authority(
    subject: x509.Name, key: PublicKey, issuer: x509.Name, validity: Validity, *, serial: int, path_length: int | None
) -> x509.CertificateBuilder:
    """The certificate of a CA, which is yet to be signed."""
    return (
        _builder(subject, key, issuer, validity, serial)
        .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
        .add_extension(_usage(signs_data=False), critical=True)
    )


def issuer_key_id(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Prefers the identifier in the CA's certificate, which another tool may have computed differently."""
    try:
        own = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        own = x509.SubjectKeyIdentifier(x509.SubjectKeyIdentifier.from_public_key(issuer.public_key()).digest)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def general_name(name: str) -> x509.DNSName | x509.IPAddress:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def pem_of(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def pem_of_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _builder(
    subject: x509.Name, key: PublicKey, issuer: x509.Name, validity: Validity, serial: int
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(issuer, subject, key, serial)
    return (
        builder.not_valid_before(validity.begins)
        .not_valid_after(validity.ends)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _usage(*, signs_data: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=signs_data, key_cert_sign=not signs_data, crl_sign=not signs_data, content_commitment=False,
        key_encipherment=False, data_encipherment=False, key_agreement=False, encipher_only=False, decipher_only=False,
    )  # fmt: skip
