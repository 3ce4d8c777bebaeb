"""A client finds its cluster, token and CA in one order, and keeps the token off the wire."""

from __future__ import annotations

import os
import threading
import warnings

import pytest

from config import contexts
from config.access import SettingsError
from coordination import live
from coordination.errors import CoordinationError, InvalidInput, NodeUnreachable
from coordination.http import target
from coordination.http.target import LOCAL_URL, Target, UnencryptedTokenWarning, resolve
from p2p import Client
from p2p.api.server.tls_listener import ANSWER as TLS_NODE
from p2p.cli.client import CliClient, add_other_nodes
from p2p.cli.main import main
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.servers.recorder import recording

A, B, C = (f"https://127.0.0.1:{port}" for port in (1, 2, 3))
TOKEN, CLUSTER_TOKEN = "a-secret-token", "RINGRIFT_CLUSTER_AUTH_TOKEN"


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca")).ca


@pytest.fixture(autouse=True)
def fresh_process(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("P2P_", "RINGRIFT_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(target, "_warned", threading.Lock())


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
    contexts.save("lab", [A if with_ca else "http://127.0.0.1:1"], TOKEN, ca.read_text() if with_ca else None)
    assert resolve().at("127.0.0.1:1").token == TOKEN
    assert resolve().at("127.0.0.1:2").token == (TOKEN if with_ca else None)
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


@pytest.mark.parametrize("knows_ca", [True, False], ids=["with a CA", "without a CA"])
@pytest.mark.parametrize("client", CLIENTS.values(), ids=CLIENTS)
def test_address_of_a_tls_node_is_never_sent_the_token_in_clear(ca, monkeypatch, client, knows_ca):
    with recording(TLS_NODE) as node:
        monkeypatch.setenv("P2P_URL", node.address)
        monkeypatch.setenv(CLUSTER_TOKEN, TOKEN)
        monkeypatch.setenv("P2P_TLS_CA", str(ca) if knows_ca else "")
        client()
    assert node.received and not node.saw(TOKEN)
    assert {data[:1] for data in node.received} == {b"\x16" if knows_ca else b"G"}  # a TLS handshake, or a GET


def test_http_url_of_a_remote_tls_node_is_not_sent_the_token(remote):
    with recording(TLS_NODE) as node, pytest.raises(CoordinationError, match=r"speaks TLS.*p2pctl login"):
        Client(f"http://{node.address}", token=TOKEN).connection.get("/status")
    assert not node.saw(TOKEN)


@pytest.mark.parametrize("source", ["P2P_TLS_CA", "the context 'lab'"])
def test_http_url_of_another_machine_is_an_error_if_a_ca_is_known(ca, monkeypatch, remote, capsys, source):
    with recording() as node:
        if source == "P2P_TLS_CA":
            monkeypatch.setenv(source, str(ca))
        else:
            contexts.save("lab", [f"https://{node.address}"], TOKEN, ca.read_text())
        assert main(["--url", f"http://{node.address}", "status"]) == 2
    assert f"although {source} has a CA; use https://{node.address}" in capsys.readouterr().err
    assert not node.received


def test_unencrypted_token_to_another_machine_warns_once(remote):
    with recording() as node, pytest.warns(UnencryptedTokenWarning, match="unencrypted") as caught:
        for _ in range(2):
            Client(f"http://{node.address}", token=TOKEN).connection.get("/status")
    assert len(caught) == 1 and node.saw(TOKEN)


def test_warning_that_is_an_error_stops_every_request(remote):
    with recording() as node, warnings.catch_warnings(action="error"):
        for _ in range(2):
            with pytest.raises(UnencryptedTokenWarning):
                Client(f"http://{node.address}", token=TOKEN).connection.get("/status")
    assert not node.saw(TOKEN)


@pytest.mark.parametrize("words", [["jobs"], ["cluster", "doctor"], ["cluster", "top", "--once"]], ids=" ".join)
def test_p2pctl_warns_once_on_stderr(monkeypatch, remote, capsys, words):
    monkeypatch.setenv(CLUSTER_TOKEN, TOKEN)
    with recording() as node:
        main(["--url", f"http://{node.address}", *words])
    assert capsys.readouterr().err.count("p2pctl: warning: the token is sent unencrypted") == 1


def test_no_warning_or_extra_request_on_this_machine_or_between_nodes(monkeypatch):
    with recording() as node, warnings.catch_warnings(action="error"):
        Client(f"http://{node.address}", token=TOKEN).connection.get("/status")
        monkeypatch.setattr(target, "is_this_machine", lambda host: False)
        live.HttpBackend(f"http://{node.address}", TOKEN)._connection.get("/status")
        Client(f"http://{node.address}").connection.get("/status")
    assert len(node.received) == 3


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
