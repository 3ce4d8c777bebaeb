"""A node that is set up as in docs/operating/tls.md admits only nodes with a certificate from its CA. `test_monitoring`
runs a whole cluster over TLS."""

from __future__ import annotations

import re
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.certificates import Authority
from tests.support.cli import DONE, UNREACHABLE, environment, p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.sources.documents import Page, run

TOKEN = "a-token-that-only-the-tests-may-have"


class Made:
    """The guide's node gpu-01, with a token, and the files that the guide's commands create."""

    def __init__(self, folder: Path) -> None:
        needs("openssl")
        with Page("docs/operating/tls.md") as page:
            self.login, self.curl, make = page.take("bash")
            networks, settings = map(yaml.safe_load, page.take("yaml"))
        self.token_file = folder / "token"
        self.token_file.write_text(TOKEN)
        self.token_file.chmod(0o600)
        flags = ["--no-populate", "--auth-token-file", str(self.token_file), "--host", "127.0.0.1"]
        self.node = NodeProcess(folder / "gpu-01", flags, settings | networks, node_id="gpu-01")
        self.node.folder.mkdir()
        run(make, self.node.folder)
        self.files = self.node.folder / "tls"
        self.node.token, self.node.tls = TOKEN, self.trust()

    def trust(self) -> ssl.SSLContext:
        trust = ssl.create_default_context(cafile=str(self.files / "ca.pem"))
        trust.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        return trust

    def visitor(self, *certificate: Path, token: str | None = TOKEN, tls: bool = True) -> NodeProcess:
        """A client of this node with the given credentials."""
        visitor = NodeProcess(self.node.folder, node_id="visitor")
        visitor.port, visitor.token, visitor.tls = self.node.port, token, self.trust() if tls else None
        if certificate:
            assert visitor.tls is not None
            visitor.tls.load_cert_chain(*certificate)
        return visitor


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Made]:
    made = Made(tmp_path_factory.mktemp("tls"))
    try:
        made.node.start()
        yield made
    finally:
        made.node.destroy()


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("theirs"), "another CA")


def test_clients_connect_as_described_in_the_guide(made: Made, theirs: Authority) -> None:
    script = made.curl.replace("127.0.0.1:8770", made.node.address).replace("config/token", str(made.token_file))
    assert '"ready":true' in run(script, made.node.folder).replace(" ", "")
    wrong = p2pctl("status", via=made.node, patience=0.1, P2P_TLS_CA=str(theirs.ca))
    assert wrong.code == UNREACHABLE and "certificate verify failed" in wrong.err
    known = {"P2P_TLS_CA": str(made.files / "ca.pem"), "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": str(made.token_file)}
    assert p2pctl("cluster", "doctor", via=made.node, **known).code in (DONE, 1)
    code = "from coordination.work_queue import get_work_queue as q; print(q().get_stats()['completed_hour'])"
    told = subprocess.run(
        [sys.executable, "-c", code],
        env=environment(made.node, PYTHONPATH=str(ROOT), **known),
        capture_output=True,
        text=True,
    )
    assert told.returncode == 0 and told.stdout.strip().isdigit(), told.stderr


def test_cluster_token_alone_logs_in_although_the_cluster_has_its_own_ca(made: Made) -> None:
    script = made.login.replace("127.0.0.1:8770", made.node.address).replace("config/token", str(made.token_file))
    shown = run(script, made.node.folder)
    assert "logged in as admin" in shown and "gpu-01" in shown


def test_job_gets_the_url_and_ca_of_its_node(made: Made) -> None:
    code = (
        "import os, ssl, urllib.request as u\n"
        "trust = ssl.create_default_context(cafile=os.environ['P2P_TLS_CA'])\n"
        "print(os.environ['P2P_URL'], u.urlopen(os.environ['P2P_URL'] + '/health', context=trust).status)"
    )
    job = made.node.submit(command=["python", "-c", code])
    made.node.wait_for(job, "completed", "failed")
    assert made.node.request("GET", f"/jobs/{job}/logs") == (200, f"{made.node.url} 200\n")


def test_peer_endpoints_need_a_certificate_and_the_token(made: Made) -> None:
    another = made.files / "gpu-02.pem", made.files / "gpu-02.key"
    for path in ("/peer/alerts", "/peer/access"):
        assert made.visitor(*another).request("GET", path)[0] in (200, 503)
        assert made.visitor(*another, token=None).request("GET", path)[0] == 401
        status, told = made.visitor().request("GET", path)
        assert status == 403 and "needs a certificate of the cluster's CA" in told["detail"]
    assert made.visitor().request("GET", "/status")[0] == 200, "users need no certificate"


def test_client_certificate_of_another_ca_fails_the_handshake(made: Made, theirs: Authority) -> None:
    visitor = made.visitor(*theirs.issue("visitor"))

    def told() -> bool:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            visitor.request("GET", "/peer/hello")
        return "refused 127.0.0.1: its certificate is refused: " in made.node.log_text

    wait_until(told)  # a node logs at most one rejection every ten seconds


def test_port_also_serves_plain_http_to_its_own_machine(made: Made) -> None:
    assert made.visitor(tls=False).request("POST", "/jobs", {"command": ["true"]})[0] == 201
    with socket.create_connection(("127.0.0.1", made.node.port), timeout=HUNG) as connection:
        connection.sendall(b"\x00rubbish\r\n\r\n")
        assert b" 400 " in connection.makefile("rb").readline()


def test_nodes_of_another_ca_or_with_only_the_token_are_rejected_and_log_why(
    made: Made, theirs: Authority, tmp_path: Path
) -> None:
    shared = [
        *("--no-populate", "--no-worker", "--host", "127.0.0.1"),
        *("--auth-token-file", str(made.token_file), "--peers", made.node.address),
    ]
    foreign = NodeProcess(tmp_path / "n9", [*shared, *theirs.flags("n9")], node_id="n9")
    plain = NodeProcess(tmp_path / "n8", shared, node_id="n8")
    try:
        foreign.start(wait=False)
        plain.start(wait=False)
        why = r"its certificate is refused: it has another token or CA than this node"
        wait_until(lambda: re.search(rf"{made.node.address} [^(]*cannot be reached \({why}", foreign.log_text))
        wait_until(lambda: "n8 cannot join: it has no certificate" in str(made.node.request("GET", "/alerts")))
        # Python's TLS client disconnects, sometimes after sending an alert.
        refusal = r"127.0.0.1(: it does not accept| broke off the handshake: .* not trust) this node's certificate"
        wait_until(lambda: re.search(refusal, made.node.log_text))
        assert set(made.node.status()["peers"]) == {"gpu-01"}
        assert "Traceback" not in foreign.log_text + plain.log_text
    finally:
        foreign.destroy()
        plain.destroy()


def test_renewed_certificate_is_loaded_without_a_restart(made: Made) -> None:
    """Replaces gpu-01's key and certificate with those of gpu-03."""

    def name() -> str:
        with (
            socket.create_connection(("127.0.0.1", made.node.port), timeout=HUNG) as plain,
            made.trust().wrap_socket(plain, server_hostname="127.0.0.1") as connection,
        ):
            return str(dict(pair for (pair,) in (connection.getpeercert() or {})["subject"])["commonName"])  # type: ignore[misc]

    assert name() == "gpu-01"
    for kind in ("key", "pem"):
        shutil.copy(made.files / f"gpu-03.{kind}", made.files / f"gpu-01.{kind}")
    wait_until(lambda: "reloaded the certificate" in made.node.log_text)
    assert name() == "gpu-03"


def test_node_with_a_world_readable_key_does_not_start(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    node = NodeProcess(tmp_path / "n1", authority.flags("n1"))
    (authority.folder / "n1.key").chmod(0o644)
    try:
        node.start(wait=False)
        assert node.process is not None and node.process.wait(HUNG) == 1
        assert re.search(r"cannot start: tls_key .* can be read by others; run: chmod 600", node.log_text)
        assert "Traceback" not in node.log_text
    finally:
        node.destroy()
