"""A client trusts the CA of its cluster token and no other, whatever its cache contains."""

import ssl
import subprocess
import sys

import pytest

from coordination.http import token_authority, token_cache
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

TOKEN, OTHER = "the token number 1 of these tests", "the token number 2 of these tests"


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "p2pctl" / "authorities"


def check_trusts_only_its_own_ca():
    context, authority = token_cache.client_context(TOKEN), token_authority.of(TOKEN)
    assert context.get_ca_certs(binary_form=True) == [ssl.PEM_cert_to_DER_cert(authority.pem)]
    assert token_authority.named_in(context.server_name) == (authority.id, "")
    assert (context.verify_mode, context.minimum_version) == (ssl.CERT_REQUIRED, ssl.TLSVersion.TLSv1_3)


def test_second_process_needs_no_cryptography(cache):
    check_trusts_only_its_own_ca()
    check_trusts_only_its_own_ca()
    code = "import sys; from coordination.http.target import Target\n"
    code += f"assert Target.of('https://a:1', {TOKEN!r}).nodes[0].tls and 'cryptography' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, timeout=HUNG)
    (file,) = cache.iterdir()
    assert TOKEN not in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    "change", ["another token's file", "another CA", "an added CA", "truncated", "empty", "binary"]
)
def test_changed_file_is_not_trusted_and_is_replaced(cache, change):
    token_cache.client_context(OTHER)
    (others,) = cache.iterdir()
    token_cache.client_context(TOKEN)
    (file,) = set(cache.iterdir()) - {others}
    good, own_pem, other_pem = file.read_bytes(), *(token_authority.of(each).pem.encode() for each in (TOKEN, OTHER))
    changed = {
        "another token's file": others.read_bytes(),
        "another CA": good.replace(own_pem, other_pem),
        "an added CA": good + other_pem,
        "truncated": good[:-40],
        "empty": b"",
        "binary": b"\xff\n\xff\n\xff",
    }
    file.write_bytes(changed[change])
    check_trusts_only_its_own_ca()
    assert file.read_bytes() == good


def test_client_works_without_a_writable_cache(cache):
    cache.parent.write_text("not a folder")
    check_trusts_only_its_own_ca()
