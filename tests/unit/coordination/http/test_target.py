"""A client finds its cluster, token and CA in one order, and keeps the token off the wire."""

from __future__ import annotations

import os

import pytest

from config import contexts
from config.access import SettingsError
from coordination import live
from coordination.errors import CoordinationError, InvalidInput, NodeUnreachable
from coordination.http import target
from coordination.http.target import LOCAL_URL, Target, resolve
from p2p import Client
from p2p.cli.client import CliClient, add_other_nodes
from p2p.cli.main import main
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.servers.recorder import recording

A, B, C = (f"https://127.0.0.1:{port}" for port in (1, 2, 3))
TOKEN, CLUSTER_TOKEN = "a-secret-token", "RINGRIFT_CLUSTER_AUTH_TOKEN"
PERSONAL = "p2p_a-personal-token"


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca")).ca


@pytest.fixture(autouse=True)
def fresh_process(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("P2P_", "RINGRIFT_"))]:
        monkeypatch.delenv(name)


@pytest.fixture
def remote(monkeypatch):
    """Makes the servers on loopback count as other machines."""
    monkeypatch.setattr(target, "is_this_machine", lambda host: False)


IN_JOB = {"P2P_JOB_ID": "j", "P2P_URL": A}
ORDER = {  # arguments, variables -> URLs, token, context
    "current context": ({}, {}, (A, B), "lab", "lab"),
    "one of its URLs": ({"urls": B}, {}, (B,), "lab", "lab"),
    "one of its addresses": ({}, {"P2P_URL": "127.0.0.1:2"}, (B,), "lab", "lab"),
    "another URL": ({"urls": C}, {}, (C,), None, None),
    "another URL in the variable": ({}, {"P2P_URL": C}, (C,), None, None),
    "partly other URLs": ({"urls": f"{A},{C}"}, {}, (A, C), None, None),
    "plain server on its port": ({"urls": "http://127.0.0.1:1"}, {}, ("http://127.0.0.1:1",), None, None),
    "P2P_TOKEN": ({}, {"P2P_TOKEN": "job"}, (A, B), "job", "lab"),
    "cluster token": ({}, {"P2P_TOKEN": "job", CLUSTER_TOKEN: "admin"}, (A, B), "admin", "lab"),
    "token argument": ({"token": "given"}, {CLUSTER_TOKEN: "admin"}, (A, B), "given", "lab"),
    "named context": ({"context": "other"}, {"P2P_URL": A, CLUSTER_TOKEN: "admin"}, (C,), "other", "other"),
    "P2P_CONTEXT": ({}, {"P2P_CONTEXT": "other", "P2P_URL": A}, (C,), "other", "other"),
    "URL outside P2P_CONTEXT": ({"urls": A}, {"P2P_CONTEXT": "other"}, (A,), None, None),
    "job": ({}, IN_JOB | {"P2P_TOKEN": "job", "P2P_CONTEXT": "other"}, (A,), "job", None),
    "job without a credential": ({}, IN_JOB, (A,), None, None),
    "job that names a context": ({"context": "other"}, IN_JOB | {"P2P_TOKEN": "job"}, (C,), "other", "other"),
}


@pytest.mark.parametrize(("arguments", "env", "urls", "token", "context"), ORDER.values(), ids=ORDER)
def test_order_of_arguments_variables_and_contexts(ca, arguments, env, urls, token, context):
    contexts.save("other", [C], "other", ca.read_text())
    contexts.save("lab", [A, B], "lab", ca.read_text())
    found = resolve(**arguments, env={**os.environ, **env})
    assert (found.urls, found.token, found.context, found.ca is None) == (urls, token, context, context is None)


def test_without_a_context_the_default_is_the_local_node():
    assert resolve() == Target((LOCAL_URL,))
    with pytest.raises(SettingsError, match="no context 'lab'"):
        Client(context="lab")


def test_named_context_rejects_a_url_outside_it():
    contexts.save("lab", [A], TOKEN, None)
    with pytest.raises(InvalidInput, match="not among the URLs of the context 'lab'"):
        resolve(C, context="lab")


@pytest.mark.parametrize("with_ca", [True, False])
def test_stored_token_goes_to_an_advertised_address_only_if_the_ca_verifies_it(ca, monkeypatch, with_ca):
    contexts.save("lab", [A if with_ca else "http://127.0.0.1:1"], PERSONAL, ca.read_text() if with_ca else None)
    assert resolve().at("127.0.0.1:1").token == PERSONAL
    assert resolve().at("127.0.0.1:2").token == (PERSONAL if with_ca else None)
    client = CliClient(resolve())
    nodes = {port: {"state": "alive", "address": f"127.0.0.1:{port}"} for port in (1, 2)}
    monkeypatch.setattr(client, "get", lambda path: {"nodes": nodes})
    add_other_nodes(client)
    assert client.connection.another().urls == ([A, B] if with_ca else ["http://127.0.0.1:1"])


def _sdk():
    with pytest.raises(CoordinationError):
        Client(working_dir=None).submit(["true"])


def _operators_api():
    with pytest.raises(CoordinationError):
        live.backend().call(next(name for name, (method, path) in live.ROUTES.items() if path == "/status"))


def _cli(*words):
    def run():
        assert main(words) not in (0, 2, 4)

    return run


CLIENTS = {
    "sdk": _sdk,
    "operators' API": _operators_api,
    "status": _cli("status"),
    "doctor": _cli("cluster", "doctor"),
    "top": _cli("cluster", "top", "--once"),
    "squeue": _cli("squeue"),
    "upload": _cli("files", "put", __file__, "name"),
}


@pytest.mark.parametrize("scheme", ["", "http://"], ids=["address", "http URL"])
@pytest.mark.parametrize("client", CLIENTS.values(), ids=CLIENTS)
def test_cluster_token_means_tls_with_another_machine(monkeypatch, remote, client, scheme):
    with recording() as server:
        monkeypatch.setenv("P2P_URL", scheme + server.address)
        monkeypatch.setenv(CLUSTER_TOKEN, TOKEN)
        client()
    assert {data[:1] for data in server.received} == {b"\x16"}  # the start of a TLS handshake
    assert not server.saw(TOKEN)


@pytest.mark.parametrize("source", ["P2P_TLS_CA", "context"])
def test_ca_means_tls_with_another_machine(ca, monkeypatch, remote, source):
    with recording() as server:
        if source == "P2P_TLS_CA":
            monkeypatch.setenv(source, str(ca))
        else:
            contexts.save("lab", [f"https://{server.address}"], PERSONAL, ca.read_text())
        assert main(["--url", f"http://{server.address}", "status"]) == 3
    assert {data[:1] for data in server.received} == {b"\x16"}


def test_personal_token_without_a_ca_is_not_sent_to_another_machine(remote):
    with recording() as server, pytest.raises(CoordinationError, match=r"was not sent.*login line"):
        Client(f"http://{server.address}", token=PERSONAL).connection.get("/status")
    assert not server.saw(PERSONAL)


@pytest.mark.parametrize("token", [TOKEN, PERSONAL])
def test_http_url_of_this_machine_gets_the_token_in_one_request(token):
    with recording() as server:
        Client(f"http://{server.address}", token=token).connection.get("/status")
    assert len(server.received) == 1 and server.saw(token)


def test_error_for_an_unreachable_cluster_names_its_context(capsys):
    contexts.save("lab", [f"http://127.0.0.1:{free_port()}"], TOKEN, None)
    with pytest.raises(NodeUnreachable, match=r"context 'lab'.*context use --none"):
        Client().connection.get("/status")
    for words, code in (
        ("status", 3),
        ("cluster top --once", 3),
        ("cluster doctor", 1),
        (f"files put {__file__} x", 3),
    ):
        assert main(words.split()) == code
        said = "".join(capsys.readouterr())
        assert "context 'lab'" in said and "context use --none" in said, words


@pytest.mark.parametrize(
    ("given", "urls"),
    [
        ("http://ann@a:1", ("http://a:1",)),
        ("ann:s3cret@a:1", ("a:1",)),
        ("http://ann:s3,c@r?et@a:1/?key=s3cret", ("http://a:1/",)),
        ("http://a:1,ann@b:2, http://bo:s3cret@[::1]:3,c:4", ("http://a:1", "b:2", "http://[::1]:3", "c:4")),
        (["http://ann:s3cret@a:1", "http://b:2"], ("http://a:1", "http://b:2")),
    ],
)
def test_user_name_and_query_of_a_url_are_ignored_with_a_warning(given, urls, caplog):
    found = resolve(given)
    assert (found.urls, len(found.nodes)) == (urls, len(urls))
    (warning,) = caplog.messages
    assert "is ignored" in warning and "s3" not in warning


@pytest.mark.parametrize("url", ["ftp://ann:s3cret@a", "http://ann:s3cret@a:1/path", "http://ann:s3/cret@a:1"])
def test_error_for_an_invalid_url_has_no_password(url):
    with pytest.raises(InvalidInput, match="is not a node URL") as raised:
        Client(url)
    assert "s3" not in str(raised.value) and "cret" not in str(raised.value)
