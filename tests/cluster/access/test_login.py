"""``p2pctl login`` against a node with TLS, and the clients that use the stored context."""

from __future__ import annotations

import hashlib
import http.client
import io
import os
import shlex
import ssl
from contextlib import closing

import pytest

from config import contexts
from coordination.work_queue import get_work_queue
from p2p import Client
from p2p.cli.main import main
from tests.support.certificates import Authority
from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.ports import free_port
from tests.support.servers.recorder import recording

ADMIN = "a-token-that-only-the-tests-may-have"


def fingerprint(authority: Authority) -> str:
    return "sha256:" + hashlib.sha256(ssl.PEM_cert_to_DER_cert(authority.ca.read_text())).hexdigest()


class Team:
    """A node that trusts two CAs, as during a replacement. Its CA file also contains a private key."""

    def __init__(self, folder):
        self.ours, self.next = Authority(folder / "ours"), Authority(folder / "next", "next CA")
        cert, key = self.ours.issue("n1")
        self.bundle = folder / "bundle.pem"
        self.bundle.write_text(self.ours.ca.read_text() + key.read_text() + self.next.ca.read_text())
        token_file = folder / "token"
        token_file.write_text(ADMIN)
        token_file.chmod(0o600)
        flags = ["--no-populate", "--auth-token-file", str(token_file), "--host", "127.0.0.1"]
        settings = {"tls_cert": str(cert), "tls_key": str(key), "tls_ca": str(self.bundle), "local_reads": False}
        self.node = NodeProcess(folder / "n1", flags, settings)
        self.node.token, self.node.tls = ADMIN, ssl.create_default_context(cafile=self.ours.ca)
        self.pin = fingerprint(self.ours)

    def add_ann(self):
        added = p2pctl(
            "cluster", "users", "add", "ann", "--role", "member", "--json",
            via=self.node, P2P_TLS_CA=str(self.ours.ca), RINGRIFT_CLUSTER_AUTH_TOKEN=ADMIN,
        )  # fmt: skip
        self.line, self.token = added.json["login"], added.json["token"]


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    team = Team(tmp_path_factory.mktemp("login"))
    try:
        team.node.start()
        team.add_ann()
        yield team
    finally:
        team.node.destroy()


@pytest.fixture
def run(capsys, monkeypatch):
    """Runs p2pctl in this process without any variables, checks its exit code, and returns all of its output."""
    for name in [name for name in os.environ if name.startswith(("P2P_", "RINGRIFT_"))]:
        monkeypatch.delenv(name)

    def run(*words, code=0, stdin=""):
        monkeypatch.setattr("sys.stdin", io.StringIO(stdin))
        got, said = main([str(word) for word in words]), "".join(capsys.readouterr())
        assert got == code, said
        return said

    return run


def test_printed_line_is_all_that_every_client_needs(team, run, tmp_path):
    said = run(*shlex.split(team.line)[1:], "--name", "lab")
    assert "logged in as ann (member)" in said and "warning" not in said
    both = team.ours.ca.read_text() + team.next.ca.read_text()
    assert contexts.load("lab") == contexts.ClusterContext("lab", (team.node.url,), team.token, both)
    (tmp_path / "data.txt").write_text("uploaded")
    assert "uploaded" in p2pctl("submit", "--wait", "--working-dir", ".", "--", "cat", "data.txt", cwd=tmp_path).out
    assert "ann" in run("jobs") and "n1" in run("cluster", "top", "--once")
    assert "checks passed" in run("cluster", "doctor")
    assert "pending" in get_work_queue().get_stats()
    completing = {"_P2PCTL_COMPLETE": "complete_bash", "COMP_CWORD": "5"}
    run("cluster", "context", "use", "--none")
    # Nothing is offered if the node takes more than half a second.
    offered = wait_until(lambda: p2pctl(COMP_WORDS="p2pctl --context lab nodes drain ", **completing).out.split())
    assert offered == ["n1"]
    assert Client(context="lab").connection.get("/whoami")["user"] == "ann"
    assert "JOBID" in run("squeue", "--context", "lab")


def test_context_commands(team, run, monkeypatch):
    assert "no contexts" in run("cluster", "context")
    run("login", team.node.address, "--ca", team.ours.ca, stdin=f"{ADMIN}\n")
    run("login", team.node.address, "--ca-fingerprint", team.pin, "--name", "ann", "--token", "-", stdin=team.token)
    listed = run("cluster", "context", "list")
    assert [line.split()[:-1] for line in listed.splitlines()[1:]] == [["127.0.0.1"], ["*", "ann"]]
    assert team.pin in (listed := run("cluster", "context", "list", "--json")) and team.token not in listed
    monkeypatch.setenv("P2P_URL", team.node.url)
    assert "unset P2P_URL" in run("cluster", "context", "use", "127.0.0.1")
    assert "the contexts are: 127.0.0.1, ann" in run("cluster", "context", "use", "nope", code=2)
    run("cluster", "logout")
    assert "no current context" in run("cluster", "logout", code=2)
    assert contexts.names() == ["ann"]


PASTED = {
    "long dashes": "{url} \u2014ca-fingerprint {pin} \u2013token {token}",
    "no-break spaces": "{url}\u00a0--ca-fingerprint\u00a0{pin}\u00a0--token\u00a0{token}\u200b\r",
    "curly quotes": "\u201c{url}\u201d --ca-fingerprint \u2018{pin}\u2019 --token=\u201c{token}\u201d",
    "punctuation": "<{url}/|node> --ca-fingerprint {pin} --token {token}`.",
    "space after a comma, and a dead node": "{dead}, {url} --ca-fingerprint {pin} --token {token}",
    "fingerprint from openssl": "{url} --ca-fingerprint SHA256:{colons} --token {token}",
}


@pytest.mark.parametrize("line", PASTED.values(), ids=PASTED)
def test_line_that_a_chat_has_changed_works(team, run, line):
    colons = bytes.fromhex(team.pin[7:]).hex(":").upper()
    line = line.format(
        url=team.node.url, pin=team.pin, token=team.token, colons=colons, dead=f"127.0.0.1:{free_port()}"
    )
    assert "logged in as ann" in run("login", *line.split(" "))


WRONG = {
    "truncated fingerprint": ("{url} --ca-fingerprint {pin:.40} --token {token}", 2, "33 digits instead of 64"),
    "truncated token": ("{url} --ca-fingerprint {pin} --token {token:.20}", 1, "check that all of it was copied"),
    "other cluster token": ("{address} --token mistyped", 1, "the node has another cluster token"),
    "no token": ("{url} --ca-fingerprint {pin}", 1, "needs a token"),
    "token without its option": ("{url} --ca-fingerprint {pin} {token}", 2, "put --token before"),
    "other fingerprint": ("{url} --ca-fingerprint {other} --token {token}", 1, "does not have the given fingerprint"),
    "empty fingerprint": ("{url} --ca-fingerprint= --token {token}", 2, "0 digits"),
    "CA that did not sign the node": ("{url} --ca-fingerprint {next} --token {token}", 3, "token was not sent"),
    "no fingerprint": ("{url} --token {token}", 3, "add the cluster's --ca-fingerprint"),
    "http": ("http://{address} --ca-fingerprint {pin} --token {token}", 2, "use https://"),
    "file of another CA": (
        "{url} --ca {file} --ca-fingerprint {next} --token {token}",
        2,
        "no certificate in the file",
    ),
    "invalid name": ("{url} --ca {file} --name a/b --token {token}", 2, "not a context name"),
}


@pytest.mark.parametrize(("line", "code", "message"), WRONG.values(), ids=WRONG)
def test_failed_login_explains_itself_and_stores_nothing(team, run, line, code, message):
    pins = {"pin": team.pin, "next": fingerprint(team.next), "other": "0" * 64}
    line = line.format(url=team.node.url, address=team.node.address, token=team.token, file=team.ours.ca, **pins)
    said = run("login", *line.split(), code=code)
    assert message in said and team.token not in said
    assert contexts.names() == []


def test_fingerprint_with_a_plain_server_sends_no_token(team, run):
    with recording() as server:
        said = run("login", server.address, "--ca-fingerprint", team.pin, "--token", team.token, code=3)
    assert "does not use TLS" in said and not server.saw(team.token)


def test_new_ca_is_added_without_typing_the_token_again(team, run):
    assert "further CA" in run("login", team.node.url, "--ca-fingerprint", team.pin, "--token", team.token)
    assert contexts.load("127.0.0.1").ca == team.ours.ca.read_text()
    said = run("login", "--keep-token", "--ca-fingerprint", f"{team.pin},{fingerprint(team.next)}")
    assert "replaced" in said and "warning" not in said
    assert contexts.load("127.0.0.1").ca == team.ours.ca.read_text() + team.next.ca.read_text()
    assert "either the URLs or the CA" in run("login", "127.0.0.1:1", "--keep-token", "--ca", team.next.ca, code=2)


def test_context_follows_its_cluster_from_plain_http_to_tls(team, run):
    contexts.save("lab", [f"http://{team.node.address}"], team.token, None)
    run("login", "--keep-token", "--ca-fingerprint", team.pin)
    assert contexts.load("lab") == contexts.ClusterContext(
        "lab", (team.node.url,), team.token, team.ours.ca.read_text()
    )


def test_rejected_token_is_traced_to_its_context(team, run):
    contexts.save("lab", [team.node.url], "p2p_revoked", team.ours.ca.read_text())
    assert "the token is from the context 'lab'" in run("jobs", code=1)
    assert "token is missing or rejected" in run("cluster", "doctor", code=1)
    contexts.save("lab", [team.node.url], team.token, team.next.ca.read_text())
    assert "if the cluster's CA was replaced" in run("jobs", code=3)
    assert "certificate verify failed" in run("cluster", "doctor", code=1)


def test_ca_route_is_open_and_serves_only_certificates(team):
    with closing(http.client.HTTPSConnection("127.0.0.1", team.node.port, context=team.node.tls)) as connection:
        connection.request("GET", "/ca.pem")
        assert connection.getresponse().read().decode() == team.ours.ca.read_text() + team.next.ca.read_text()
