"""A rotation locks out the old token, and logins and untrusted nodes follow the new token's CA."""

from __future__ import annotations

import contextlib
import http.client
import shlex
import signal
import ssl

import pytest

from config import contexts
from coordination.http import token_authority
from p2p.access.cluster_token import ClusterToken
from p2p.access.node_tls import NodeTls
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.secured import TOKEN
from tests.support.untrusted_nodes import untrusted_node


def private(path, text):
    path.touch(mode=0o600)
    path.write_text(text)
    return str(path)


def test_rotation_locks_out_the_old_token_and_keeps_logins_and_untrusted_nodes(tmp_path, request):
    old_file, admin_file = private(tmp_path / "old", TOKEN), private(tmp_path / "admin", TOKEN)
    (tmp_path / "config").mkdir()
    private(tmp_path / "config/token", TOKEN)
    flags = ["--no-populate", "--no-worker", "--host", "127.0.0.1", "--auth-token-file", old_file]
    with ClusterProcesses(tmp_path, 2, flags=flags, each={"n2": ["--no-voter"]}) as cluster:
        first, missed = cluster.all
        first.token = missed.token = TOKEN
        first.flags, missed.flags = flags, [*flags, "--no-voter", "--peers", first.address]
        cluster.start()
        rented = untrusted_node(first, tmp_path / "rented")
        request.addfinalizer(rented.destroy)
        rented.start()

        def admin(*words):
            said = p2pctl(*words, "--url", first.address, "--token-file", admin_file, cwd=tmp_path)
            assert said.code == DONE, said.err
            return said

        ann, bob = (
            shlex.split(admin("cluster", "users", "add", name, "--json").json["login"]) for name in ("ann", "bob")
        )
        assert p2pctl(*ann[1:], "--name", "ann").code == DONE
        missed.kill(signal.SIGTERM)
        thief = NodeProcess(tmp_path)  # it has the old token, and issues itself a certificate
        thief.port, thief.token, thief.tls = first.port, TOKEN, NodeTls(ClusterToken(TOKEN), "n9", ["n9"], None).client
        stream = thief.connection()
        stream.request("GET", "/events", headers=thief.credentials)
        events = stream.getresponse()

        admin("cluster", "token", "rotate")
        assert thief.request("POST", "/peer/token/fetch")[0] in (401, 403)
        wait_until(lambda: thief.request("GET", "/peer/access")[0] == 401)
        assert thief.request("GET", "/jobs")[0] == 200, "the grace time is for clients"
        missed.start(wait=False)
        wait_until(lambda: "Put the new token in its token file" in (missed.status().get("not_ready") or ""))

        admin("cluster", "token", "rotate", "--grace", "0")
        wait_until(lambda: thief.request("GET", "/jobs")[0] == 401)
        with contextlib.closing(stream), pytest.raises((http.client.IncompleteRead, ConnectionError)):
            events.read()
        first.token = (tmp_path / "admin").read_text().strip()
        assert (tmp_path / "config/token").read_text().strip() == first.token
        new_ca = token_authority.of(first.token).pem

        assert p2pctl(*bob[1:], "--name", "bob").code == DONE, "a login line from before the rotation"
        for name in ("ann", "bob"):
            assert p2pctl("jobs", "--context", name).code == DONE
            assert contexts.load(name).ca == new_ca
        for file in (first.data / "ca.pem", rented.folder / "config/ca.pem"):
            wait_until(lambda file=file: file.read_text() == new_ca)
        rented.kill(signal.SIGTERM)
        rented.start()
        first.wait_for(first.submit(command=["true"]), "completed")

        assert not any(first.token.encode() in file.read_bytes() for file in missed.data.glob("*.*"))
        impostor = NodeProcess(tmp_path)  # at a server that has only the old token
        impostor.port, impostor.tls = missed.port, ssl.create_default_context(cadata=contexts.load("ann").ca)
        with pytest.raises(ssl.SSLCertVerificationError):
            impostor.request("GET", "/health")
