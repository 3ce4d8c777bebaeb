"""A fleet's own CA on this machine, and the issue and renewal of node certificates.

    tls_dir/ca.key        0600; created once and never uploaded
    tls_dir/ca.pem        trusted CAs; the issuing CA comes first (see docs/operating/tls.md for rotation)
    DIR/config/ca.pem     a copy on every host
    DIR/config/node.pem   the node's key and certificate, only on its host, 0600

Each node key is generated in memory here and uploaded like the token. Generating it on the host would be no safer,
since anyone who can read it here can also read ``ca.key``. The key and certificate share a file, so renewal is one
atomic rename. Nodes reload the file every ten seconds (`p2p.loops.tls_watch`) and need no restart.
"""

from __future__ import annotations

import datetime
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from coordination.http import authority, issuing
from coordination.http.issuing import Key
from p2p.deploy.inventory import HostPlan, Inventory, make_once
from p2p.system.errors import CommandFailed, Usage

DAY = datetime.timedelta(days=1)
CA_VALID = 3650 * DAY
VALID = 730 * DAY  # only fleet commands renew certificates, and a cluster may see none for a year
RENEW = 30 * DAY  # nodes raise `tls_expires` 14 days before expiry


@dataclass(frozen=True, slots=True, kw_only=True)
class Authority:
    """The cluster's CA. `ca` is the content of ``ca.pem``. `key` is None if ``ca.key`` is stored elsewhere."""

    folder: Path
    ca: bytes
    certificate: x509.Certificate
    key: Key | None = field(repr=False)

    def why_due(self, pem: str | None, names: frozenset[str]) -> str | None:
        """Returns the reason to renew this certificate, or None."""
        if pem is None:
            return "it has none"
        try:
            current = x509.load_pem_x509_certificate(pem.encode())
            current_names = _names_in(current)
        except (ValueError, x509.ExtensionNotFound):
            return "the current one is unreadable"
        if not _is_issued_by(current, self.certificate):
            return "the current one is from another CA"
        if current_names != names:
            return f"its names are {', '.join(sorted(names))} now"
        ends, last = current.not_valid_after_utc, self.certificate.not_valid_after_utc
        if ends - _now() < RENEW and (ends < last or last <= _now()):  # cannot outlive the CA
            return f"the current one expires on {ends:%Y-%m-%d}"
        return None

    def check(self) -> None:
        """Raises Usage if nothing can be issued now."""
        if self.key is None:
            raise Usage(
                f"{self.folder}/ca.key is missing, and is needed to issue certificates",
                "copy it from the machine that created the cluster; it is the key of the first CA in ca.pem",
            )
        if self.certificate.not_valid_after_utc <= _now():
            raise Usage(f"{self.folder}/ca.pem: this CA has expired", "rotate the CA: docs/operating/tls.md")

    def issue(self, node_id: str, names: frozenset[str], *, valid: datetime.timedelta = VALID) -> bytes:
        """The content of ``node.pem``: a new key and its certificate, for both TLS server and client. Raises Usage."""
        self.check()
        assert self.key is not None
        validity = _from_now(min(_now() + valid, self.certificate.not_valid_after_utc))
        return b"".join(issuing.for_node(self.certificate, self.key, node_id, names, validity))

    def is_trusted_by(self, ca: str) -> bool:
        """Whether nodes with this ``ca.pem`` accept certificates that are issued here."""
        try:
            trusted = x509.load_pem_x509_certificates(ca.encode())
        except ValueError:
            return False
        own = self.certificate
        return any(
            _public_key(trusted_ca) == _public_key(own) and trusted_ca.subject == own.subject for trusted_ca in trusted
        )


def names_of(plan: HostPlan) -> frozenset[str]:
    """The names in a node's certificate. curl and browsers check them; nodes do not (decision 0022)."""
    names = {plan.node_id, plan.address, "localhost", "127.0.0.1"}
    if plan.dialable:
        names.add(plan.advertise.rpartition(":")[0].strip("[]"))
    return frozenset(str(issuing.general_name(name).value) for name in names)


def authority_of(inventory: Inventory) -> Authority | None:
    """Loads or creates the CA of an inventory, unless it has ``tls: false``. Blocks. Raises Usage."""
    if inventory.tls is False:
        return None
    folder = inventory.tls_dir
    key_file, ca_file = folder / "ca.key", folder / "ca.pem"
    try:
        if not ca_file.exists():
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not key_file.exists():
                make_once(key_file, issuing.pem_of_key(issuing.new_key()))
            # The key determines the CA and its name, so the certificate can safely be recreated, even concurrently.
            make_once(ca_file, _self_signed(_read_key(key_file)), mode=0o644)
        key = _read_key(key_file) if key_file.exists() else None
        ca = ca_file.read_bytes()
    except OSError as error:
        raise Usage(f"tls_dir: {error.filename or folder}: {error.strerror}") from None
    try:
        first = x509.load_pem_x509_certificates(ca)[0]
    except ValueError:
        raise Usage(f"tls_dir: {ca_file}: there is no certificate in it") from None
    if key is not None and key.public_key() != first.public_key():
        raise Usage(
            f"tls_dir: {key_file} is not the key of the first certificate in {ca_file}",
            "the issuing CA must come first; see docs/operating/tls.md for rotation",
        )
    return Authority(folder=folder, ca=ca, certificate=first, key=key)


def trusted_authority(inventory: Inventory, trusted: Collection[str]) -> Authority | None:
    """The inventory's CA, or None if it has none yet. Raises CliError unless its fingerprint is one of `trusted`."""
    found = authority_of(inventory) if (inventory.tls_dir / "ca.pem").exists() else None
    if found is not None and next(iter(authority.certificates(found.ca))) not in trusted:
        raise CommandFailed(
            f"the cluster that you are logged in to does not trust {inventory.tls_dir}/ca.pem",
            "choose the inventory's cluster with --context, or the cluster's inventory with --inventory",
        )
    return found


def _read_key(path: Path) -> Key:
    if path.stat().st_mode & 0o077:
        raise Usage(f"tls_dir: {path} can be read by others", f"chmod 600 {path}")
    try:
        key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    except TypeError:
        raise Usage(f"tls_dir: {path} has a passphrase", "remove it: openssl pkey -in … -out …") from None
    except ValueError:
        raise Usage(f"tls_dir: {path}: there is no private key in it") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise Usage(f"tls_dir: {path}: an EC or RSA key is needed")
    return key


def _self_signed(key: Key) -> bytes:
    own = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    name, validity = issuing.named(f"p2p cluster {own.digest.hex()[:8]}"), _from_now(_now() + CA_VALID)
    serial = x509.random_serial_number()
    builder = issuing.for_authority(name, key.public_key(), name, validity, serial=serial, path_length=0)
    return issuing.pem_of(builder.sign(key, hashes.SHA256()))


def _from_now(ends: datetime.datetime) -> issuing.Validity:
    return issuing.Validity(_now() - DAY, ends)  # the clock of a node may be behind


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _names_in(certificate: x509.Certificate) -> frozenset[str]:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return frozenset(str(name.value) for name in names)


def _public_key(certificate: x509.Certificate) -> bytes:
    return certificate.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)
