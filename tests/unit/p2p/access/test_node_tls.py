"""Which handshakes succeed between nodes and clients that have the same, another or a rotated token."""

from __future__ import annotations

import ssl
from itertools import pairwise

import pytest

from coordination.http import authority, token_authority
from coordination.http.endpoint import trusting
from p2p.access.cluster_token import MOST_KNOWN, ClusterToken, digest
from p2p.access.node_tls import NodeTls
from p2p.system.tls import Tls
from tests.support.certificates import Authority

FIRST, SECOND = "the token number 1 of these tests", "the token number 2 of these tests"


def node(*known, current=None, own=None, name="n1"):
    token = ClusterToken(known[-1])
    token.known, token.current = list(known), current or known[-1]
    return NodeTls(token, name, {"box-1", "10.0.0.1"}, own)


def after_rotations(*tokens):
    """A node that has joined with the last of these tokens, and has never seen the others."""
    authorities = [token_authority.of(token) for token in tokens]
    former = [[old.pem, old.endorse(new)] for old, new in pairwise(authorities)]
    token = ClusterToken(tokens[-1])
    token.follow({"serial": 1, "current": digest(tokens[-1]), "pending": [], "former": [], "former_cas": former[::-1]})
    return NodeTls(token, "n1", {"box-1"}, None)


def connect(client, server, host="box-1"):
    """Both ends of a finished handshake."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(to_client, to_server, server_hostname=host), server.wrap_bio(to_server, to_client, True)
    for end in ends * 2:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return ends


def holder_of(token):
    return token_authority.of(token).client_context()


def test_ca_of_a_token_never_changes():
    (fingerprint,) = authority.certificates(token_authority.of(FIRST).pem.encode())
    assert fingerprint == "sha256:537f2c4291093ca8a13446083fddd55f5b74ddf81a508a3d8644d35644496847"


def test_nodes_with_one_token_verify_each_other_over_tls_1_3():
    client, server = connect(node(FIRST, name="n2").client, node(FIRST).server)
    assert (client.version(), server.getpeercert()["subject"]) == ("TLSv1.3", ((("commonName", "n2"),),))


def test_client_with_only_tls_1_2_is_rejected():
    client = trusting(token_authority.of(FIRST).pem)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        connect(client, node(FIRST).server)


@pytest.mark.parametrize("name", ["n2", "a-node.with_the.longest-name-" + "x" * 34])
def test_node_with_another_token_trusts_nothing_and_is_named(name):
    server, named = node(FIRST), []
    server.on_stranger = named.append
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(node(SECOND, name=name).client, server.server)
    assert named == [name]


@pytest.mark.parametrize("host", ["zz.zz.p2p.invalid", "p2p.invalid", "00.ff.p2p.invalid", "10.0.0.1"])
def test_any_server_name_gets_the_usual_certificate(host):
    client, _ = connect(trusting(token_authority.of(FIRST).pem), node(FIRST).server, host)
    assert client.getpeercert()["subject"] == ((("commonName", "n1"),),)


def test_nodes_switch_tokens_one_by_one():
    switched, waiting = node(FIRST, SECOND), node(FIRST, SECOND, current=FIRST)
    for client, server in ((switched, waiting), (waiting, switched)):
        assert connect(client.client, server.server)[1].getpeercert()


def test_holder_of_an_old_token_cannot_pose_as_a_node_to_a_holder_of_the_new():
    for client in (node(FIRST, SECOND).client, holder_of(SECOND)):
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(client, node(FIRST).server)


@pytest.mark.parametrize("rotations", [1, MOST_KNOWN])
def test_first_ca_verifies_a_later_node_by_name_and_strictly_as_curl_does(rotations):
    client = ssl.create_default_context(cadata=token_authority.of(FIRST).pem)
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    server = after_rotations(FIRST, *(f"{SECOND} {number}" for number in range(rotations))).server
    assert connect(client, server)[0].getpeercert()
    assert connect(holder_of(FIRST), server)[0].getpeercert(), "a client within the grace time"
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        connect(client, server, "box-2")


def test_with_an_own_ca_the_token_verifies_a_node_but_does_not_make_one(tmp_path):
    ca = Authority(tmp_path)
    server = node(FIRST, own=Tls(*ca.issue("n1"), ca.ca)).server
    assert connect(holder_of(FIRST), server)[0].getpeercert()
    assert connect(Tls(*ca.issue("n2"), ca.ca).client, server)[1].getpeercert()
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(node(FIRST).client, server)
