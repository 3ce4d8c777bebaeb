"""A fleet's CA and node certificates: creation, validity as client and server, and renewal."""

from __future__ import annotations

import ssl
import stat
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from p2p.deploy import inventory
from p2p.deploy.certificates import DAY, Authority, authority_of, names_of
from p2p.deploy.layout import FleetSecrets
from p2p.deploy.onhost.inspection import certificates, node_certificate
from p2p.system.errors import Usage
from p2p.system.tls import Tls, TlsError

NAMES = frozenset({"box-1", "10.0.0.1", "localhost", "127.0.0.1"})


def hosts(folder: Path, more: str = "") -> inventory.Inventory:
    file = folder / "hosts.yaml"
    file.write_text(f"tls: true\n{more}hosts: {{box-1: 10.0.0.1}}\n")
    return inventory.load(file)


def made(folder: Path, tls_dir: str = "tls") -> Authority:
    authority = authority_of(hosts(folder, f"tls_dir: {tls_dir}\n"))
    assert authority is not None
    return authority


def put(folder: Path, pem: bytes, ca: bytes) -> tuple[Path, Path]:
    """Writes the certificate files as they are stored on a host."""
    node, trusted = folder / "node.pem", folder / "hosts-ca.pem"
    node.touch(0o600)
    node.write_bytes(pem)
    trusted.write_bytes(ca)
    return node, trusted


def there(folder: Path, pem: bytes) -> str | None:
    return node_certificate(put(folder, pem, b"")[0])


def test_ca_is_created_once_with_a_private_key_file(tmp_path: Path) -> None:
    first = made(tmp_path)
    assert {path.name: stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "tls").iterdir()} == {
        "ca.key": 0o600,
        "ca.pem": 0o644,
    }
    assert stat.S_IMODE((tmp_path / "tls").stat().st_mode) == 0o700
    assert made(tmp_path).ca == first.ca
    assert authority_of(hosts(tmp_path).model_copy(update={"tls": False})) is None


def test_lost_ca_certificate_is_recreated_from_the_key(tmp_path: Path) -> None:
    """Two concurrent commands can also produce two certificates for one key."""
    before = made(tmp_path)
    pem = before.issue("box-1", NAMES)
    (tmp_path / "tls/ca.pem").unlink()
    after = made(tmp_path)
    assert after.ca != before.ca and after.is_trusted_by(before.ca.decode())
    assert after.why_due(there(tmp_path, pem), NAMES) is None
    node, ca = put(tmp_path, pem, after.ca)
    Tls(node, node, ca)


def test_node_certificate_is_valid_for_both_roles_and_all_names(tmp_path: Path) -> None:
    """Uses strict RFC 5280 verification, the default from Python 3.13."""
    authority = made(tmp_path)
    node, ca = put(tmp_path, authority.issue("box-1", NAMES), authority.ca)
    ends_at = Tls(node, node, ca).expires_at  # the constructor checks both roles
    assert ends_at == pytest.approx((DAY * 730).total_seconds() + node.stat().st_mtime, abs=60)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(node)
    trust = ssl.create_default_context(cafile=str(ca))
    trust.verify_flags |= ssl.VERIFY_X509_STRICT
    for name in NAMES:
        shake_hands(server, trust, name)
    with pytest.raises(ssl.SSLCertVerificationError, match="not valid for 'box-2'"):
        shake_hands(server, trust, "box-2")
    with pytest.raises(TlsError, match="would be refused"):
        other = tmp_path / "other.pem"
        other.write_bytes(made(tmp_path, "other").ca)
        Tls(node, node, other)


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext, name: str) -> None:
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [client.wrap_bio(back, there, server_hostname=name), server.wrap_bio(there, back, server_side=True)]
    for _ in range(4):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert sides[0].getpeercert()


def test_certificate_names_cover_all_addresses_of_a_node(tmp_path: Path) -> None:
    file = tmp_path / "hosts.yaml"
    file.write_text(
        "tls: true\nhosts:\n  a: {address: box.example, advertise: '10.0.0.7:40770', node_id: n-a}\n"
        "  b: {address: '2001:DB8::1'}\n  c: {advertise: none}\n"
    )
    told = [names_of(host) for host in inventory.load(file).hosts]
    local = {"localhost", "127.0.0.1"}
    assert told == [{"n-a", "box.example", "10.0.0.7", *local}, {"b", "2001:db8::1", *local}, {"c", *local}]


@pytest.mark.parametrize(
    ("valid", "due"),
    [
        (timedelta(days=31), None),
        (timedelta(days=29), "the current one expires on "),
        (-timedelta(hours=1), "the current one expires on "),
    ],
    ids=["31 days", "29 days", "ended"],
)
def test_certificate_is_renewed_30_days_before_expiry(tmp_path: Path, valid: timedelta, due: str | None) -> None:
    authority = made(tmp_path)
    why = authority.why_due(there(tmp_path, authority.issue("box-1", NAMES, valid=valid)), NAMES)
    assert why is None if due is None else why is not None and why.startswith(due)


def test_reasons_for_renewing_a_certificate(tmp_path: Path) -> None:
    authority, other = made(tmp_path), made(tmp_path, "other")
    pem = authority.issue("box-1", NAMES)
    assert authority.why_due(there(tmp_path, pem), NAMES) is None
    assert authority.why_due(None, NAMES) == "it has none"
    assert authority.why_due("rubbish", NAMES) == "the current one is unreadable"
    assert other.why_due(there(tmp_path, pem), NAMES) == "the current one is from another CA"
    assert authority.why_due(there(tmp_path, pem), frozenset({"box-2"})) == "its names are box-2 now"


def test_certificate_that_expires_with_its_ca_is_not_renewed_repeatedly(tmp_path: Path) -> None:
    authority = made(tmp_path)
    last = authority.issue("box-1", NAMES, valid=DAY * 10_000)
    nine_years_on = authority.certificate.not_valid_after_utc - DAY
    from p2p.deploy import certificates as module

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "_now", lambda: nine_years_on)
        assert authority.why_due(there(tmp_path, last), NAMES) is None
        patch.setattr(module, "_now", lambda: nine_years_on + DAY * 2)
        assert authority.why_due(there(tmp_path, last), NAMES) is not None
        with pytest.raises(Usage, match="this CA has expired"):
            authority.check()


def test_readable_or_missing_key_makes_a_certificate_due(tmp_path: Path) -> None:
    pem = made(tmp_path).issue("box-1", NAMES)
    node, _ = put(tmp_path, pem, b"")
    node.chmod(0o640)
    assert node_certificate(node) is None
    node.chmod(0o600)
    node.write_bytes(pem.partition(b"-----END PRIVATE KEY-----\n")[2])
    assert node_certificate(node) is None


def test_private_keys_and_token_do_not_appear_in_reports_or_reprs(tmp_path: Path) -> None:
    ca = made(tmp_path)
    node, _ = put(tmp_path, ca.issue("box-1", NAMES), b"")
    told = f"{node_certificate(node)}{certificates(node)}{ca!r}{FleetSecrets(token='a secret', authority=ca)!r}"
    assert "BEGIN CERTIFICATE" in told and "PRIVATE KEY" not in told and "Key object" not in told
    assert "a secret" not in told


def test_missing_ca_key_prevents_issuing_but_certificates_stay_valid(tmp_path: Path) -> None:
    """The operator may keep the CA key offline."""
    pem = made(tmp_path).issue("box-1", NAMES)
    (tmp_path / "tls/ca.key").unlink()
    authority = made(tmp_path)
    assert authority.why_due(there(tmp_path, pem), NAMES) is None
    with pytest.raises(Usage, match=r"ca\.key is missing"):
        authority.check()


def test_ca_rotation_never_breaks_trust(tmp_path: Path) -> None:
    """Follows docs/operating/tls.md: trust both CAs, replace the certificates, then remove the old CA."""
    old, new = made(tmp_path), made(tmp_path, "new")
    folder, pem = tmp_path / "tls", old.issue("box-1", NAMES)
    assert not new.is_trusted_by(old.ca.decode())
    folder.joinpath("ca.pem").write_bytes(old.ca + new.ca)
    both = made(tmp_path)
    assert both.why_due(there(tmp_path, pem), NAMES) is None and both.is_trusted_by(old.ca.decode())
    folder.joinpath("ca.pem").write_bytes(new.ca + old.ca)
    with pytest.raises(Usage, match="is not the key of the first certificate"):
        made(tmp_path)
    folder.joinpath("ca.key").write_bytes((tmp_path / "new/ca.key").read_bytes())
    turned = made(tmp_path)
    assert turned.is_trusted_by(both.ca.decode())
    assert turned.why_due(there(tmp_path, pem), NAMES) == "the current one is from another CA"
    node, ca = put(tmp_path, turned.issue("box-1", NAMES), both.ca)
    Tls(node, node, ca)
    folder.joinpath("ca.pem").write_bytes(new.ca)
    assert made(tmp_path).why_due(node_certificate(node), NAMES) is None


def _pem(key: ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey, password: bytes | None = None) -> bytes:
    how: serialization.KeySerializationEncryption = serialization.NoEncryption()
    if password is not None:
        how = serialization.BestAvailableEncryption(password)
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, how)


@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        pytest.param(lambda f: (f / "ca.key").chmod(0o640), "ca.key can be read by others", id="readable"),
        pytest.param(lambda f: (f / "ca.key").write_text("x"), "there is no private key in it", id="no-key"),
        pytest.param(
            lambda f: (f / "ca.key").write_bytes(_pem(ec.generate_private_key(ec.SECP256R1()))),
            "is not the key of the first certificate",
            id="another-key",
        ),
        pytest.param(
            lambda f: (f / "ca.key").write_bytes(_pem(ec.generate_private_key(ec.SECP256R1()), b"secret")),
            "has a passphrase",
            id="passphrase",
        ),
        pytest.param(
            lambda f: (f / "ca.key").write_bytes(_pem(ed25519.Ed25519PrivateKey.generate())),
            "an EC or RSA key is needed",
            id="kind",
        ),
        pytest.param(lambda f: (f / "ca.pem").write_text("x"), "there is no certificate in it", id="no-certificate"),
    ],
)
def test_invalid_ca_is_reported_with_the_file_and_the_problem(tmp_path: Path, spoil: object, says: str) -> None:
    made(tmp_path)
    spoil(tmp_path / "tls")  # type: ignore[operator]
    with pytest.raises(Usage) as caught:
        made(tmp_path)
    assert says in caught.value.sentence and str(tmp_path / "tls/ca.") in caught.value.sentence


def test_unusable_tls_dir_is_reported(tmp_path: Path) -> None:
    (tmp_path / "tls").write_text("a file")
    with pytest.raises(Usage, match=r"tls_dir: .*tls"):
        made(tmp_path)
