"""A node's certificate is validated at startup and can be renewed in place."""

from __future__ import annotations

import re
import ssl
from datetime import timedelta
from pathlib import Path

import aiohttp
import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from p2p.system.tls import Tls, TlsError, _shake_hands, describe_error
from tests.support.certificates import DAY, Authority
from tests.support.ports import free_port


@pytest.fixture
def ours(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ours")


async def test_connection_error_uses_the_systems_message() -> None:
    async with aiohttp.ClientSession() as session:
        for host, words in (("127.0.0.1", "Connection refused"), ("no-such-host.invalid", "[A-Za-z ]*[Nn]ame[a-z ]*")):
            with pytest.raises(aiohttp.ClientConnectorError) as raised:
                await session.get(f"http://{host}:{free_port()}/")
            assert re.fullmatch(words, describe_error(raised.value)), describe_error(raised.value)


@pytest.fixture
def theirs(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "theirs", "another CA")


def test_nodes_of_one_ca_trust_each_other_regardless_of_name(ours: Authority) -> None:
    first, other = Tls(*ours.issue("n1"), ours.ca), Tls(*ours.issue("n2"), ours.ca)
    told = _shake_hands(first.server, other.client)
    assert told["subject"] == ((("commonName", "n1"),),)
    assert other.server.newest().verify_mode is ssl.CERT_OPTIONAL
    assert other.client.newest().verify_mode is ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ({"ends": -timedelta(hours=1)}, "its certificate is refused: certificate has expired"),
        ({"begins": timedelta(hours=1)}, "its certificate is refused: certificate is not yet valid"),
        ({"uses": (ExtendedKeyUsageOID.SERVER_AUTH,)}, "its certificate is refused: unsuitable certificate purpose"),
        ({"uses": (ExtendedKeyUsageOID.CLIENT_AUTH,)}, "its certificate is refused: unsuitable certificate purpose"),
    ],
    ids=["expired", "not yet valid", "not for clients", "not for servers"],
)
def test_certificate_that_peers_would_reject_is_rejected_at_startup(
    ours: Authority, how: dict[str, object], words: str
) -> None:
    with pytest.raises(TlsError) as error:
        Tls(*ours.issue("n1", **how), ours.ca)  # type: ignore[arg-type]
    # OpenSSL 3.5 appends a hint.
    assert f"tls_cert {ours.folder}/n1.pem would be refused by this cluster's nodes: {words}" in str(error.value)


def test_certificate_of_another_ca_is_rejected(ours: Authority, theirs: Authority) -> None:
    with pytest.raises(TlsError, match=r"n1\.pem would be refused .*: it has another token or CA"):
        Tls(*theirs.issue("n1"), ours.ca)


def test_missing_or_invalid_files_are_named(ours: Authority, theirs: Authority, tmp_path: Path) -> None:
    cert, key = ours.issue("n1")
    _, other_key = ours.issue("n2")
    nothing, rubbish = tmp_path / "nothing", tmp_path / "rubbish"
    rubbish.write_text("rubbish")
    rubbish.chmod(0o600)
    for files, words in (
        ((nothing, key, ours.ca), f"tls_cert {nothing}: No such file or directory"),
        ((cert, nothing, ours.ca), f"tls_key {nothing}: No such file or directory"),
        ((cert, key, nothing), f"tls_ca {nothing}: No such file or directory"),
        ((cert, key, rubbish), f"tls_ca {rubbish}: there is no certificate in it"),
        ((rubbish, key, ours.ca), "they are not a certificate and its unencrypted key in PEM format"),
        ((cert, other_key, ours.ca), "the key is not the certificate's"),
    ):
        with pytest.raises(TlsError) as error:
            Tls(*files)
        assert words in str(error.value)


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620])
def test_key_that_others_can_read_is_rejected(ours: Authority, mode: int) -> None:
    cert, key = ours.issue("n1")
    key.chmod(mode)
    with pytest.raises(TlsError, match=r"tls_key .* can be read by others; run: chmod 600"):
        Tls(cert, key, ours.ca)


def test_a_renewed_certificate_is_used_by_the_next_connection(ours: Authority) -> None:
    tls, other = Tls(*ours.issue("n1"), ours.ca), Tls(*ours.issue("n2"), ours.ca)
    assert not tls.refresh()
    before = tls.expires_at
    ours.issue("n1", ends=200 * DAY)
    assert tls.refresh()
    assert tls.expires_at > before + 100 * 86_400
    bio = [ssl.MemoryBIO() for _ in range(4)]
    assert isinstance(tls.server.wrap_bio(bio[0], bio[1], server_side=True), ssl.SSLObject)
    told = _shake_hands(tls.server, other.client)
    assert ssl.cert_time_to_seconds(told["notAfter"]) == tls.expires_at


def test_bad_renewal_is_reported_once_and_changes_nothing(ours: Authority, theirs: Authority) -> None:
    tls = Tls(*ours.issue("n1"), ours.ca)
    before = tls.server
    theirs.issue("n1", into=ours.folder)
    with pytest.raises(TlsError, match="would be refused"):
        tls.refresh()
    assert not tls.refresh()
    assert tls.server is before


def test_removed_ca_is_not_trusted_after_a_refresh(ours: Authority, theirs: Authority) -> None:
    cert, key = ours.issue("n1")
    ca = ours.folder / "both.pem"
    ca.write_bytes(ours.ca.read_bytes() + theirs.ca.read_bytes())
    tls, old = Tls(cert, key, ca), Tls(*theirs.issue("n2", into=ours.folder), ca)
    _shake_hands(tls.server, old.client)
    _shake_hands(old.server, tls.client)
    ca.write_bytes(ours.ca.read_bytes())
    assert tls.refresh()
    with pytest.raises(ssl.SSLCertVerificationError) as error:
        _shake_hands(old.server, tls.client)
    assert describe_error(error.value) == "its certificate is refused: it has another token or CA than this node"
