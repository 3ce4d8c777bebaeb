"""The credentials of engines, the addresses at which they listen, and the warnings about ports that stay open."""

from __future__ import annotations

import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.jobs import exposure
from p2p import Client
from p2p.cli.submit import command as submit
from p2p.features.engines import credentials, main, ray_cluster, start_torchrun
from p2p.features.engines.dask_cluster import DaskCluster
from p2p.features.engines.driver import DriverCommand
from p2p.features.engines.job import EngineMember, member_of
from p2p.features.engines.meeting import Door, is_over, knock
from tests.support.patience import HUNG

DRIVER = DriverCommand(["python"], ["python", "a.py"])
WELCOME = {"address": "there", "token": "secret"}
GREETING = b'["j", "1"]\n'
TORCHRUN = ["p2p-engine", "torchrun", "--", "python", "train.py"]


@pytest.fixture
def member(tmp_path: Path) -> EngineMember:
    return EngineMember(job="j", attempt="1", node="n1", folder=tmp_path, size=2, key="the key")


def unverified(context: ssl.SSLContext) -> ssl.SSLContext:
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.mark.parametrize("client", ["plain", "no certificate", "another key"])
def test_rank_0_sends_the_welcome_only_to_members_with_the_key(member: EngineMember, client: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        with Door(member) as door:
            assert door.listener is not None
            address, received = door.listener.getsockname(), b""
            admitted = pool.submit(door.admit, WELCOME)
            connection = socket.create_connection(address, timeout=HUNG)
            with suppress(OSError):
                if client == "no certificate":
                    connection = unverified(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)).wrap_socket(connection)
                elif client == "another key":
                    connection = unverified(credentials.meeting_context(client, server=False)).wrap_socket(connection)
                connection.sendall(GREETING)
                received = connection.recv(1000)
            connection.close()
            assert not admitted.result(HUNG)
            assert b"secret" not in received

            admitted = pool.submit(door.admit, WELCOME)
            connection, welcome = knock(replace(member, rank=1, port=address[1]))
            assert admitted.result(HUNG)
        with connection:
            assert (welcome, isinstance(connection, ssl.SSLSocket), is_over(connection)) == (WELCOME, True, True)


def test_certificate_depends_only_on_the_key_and_the_purpose() -> None:
    """Members of different releases must derive the same bytes."""
    assert sha256(credentials.pem("a", "dask")).hexdigest()[:16] == "a1e33f65169b4063"
    assert len({credentials.pem(key, purpose) for key in "ab" for purpose in ("dask", "meeting")}) == 4


def test_single_node_job_generates_its_own_key() -> None:
    environment = {"P2P_JOB_ID": "j", "P2P_ATTEMPT": "1", "P2P_NODE_ID": "n1", "P2P_JOB_DIR": "/j"}
    first, second = member_of(environment), member_of(environment)
    assert first.key and first.key != second.key and first.key not in repr(first)
    assert member_of({**environment, "WORLD_SIZE": "2"}).key == ""


def test_dask_uses_tls_with_a_private_file_and_serves_http_on_loopback(member: EngineMember) -> None:
    cluster = DaskCluster(member, DRIVER)
    head, worker = dict(pairwise(cluster.head("10.0.0.3"))), dict(pairwise(cluster.worker(WELCOME, "10.0.0.3")))
    assert head["--protocol"] == "tls"
    assert head["--dashboard-address"] == worker["--dashboard-address"] == "127.0.0.1:0"
    driver = cluster.driver(WELCOME)
    path = Path(driver["DASK_DISTRIBUTED__COMM__TLS__CLIENT__KEY"])
    assert cluster.environment({})["DASK_DISTRIBUTED__COMM__TLS__SCHEDULER__KEY"] == str(path)
    assert path.stat().st_mode & 0o777 == 0o600
    cluster.clean_up()
    assert list(member.folder.iterdir()) == []


def test_ray_on_one_machine_gets_the_only_address_that_it_binds_to_loopback(
    member: EngineMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ray_cluster, "LINKS", member.folder)
    cluster = ray_cluster.RayCluster(member, DRIVER)
    assert dict(pairwise(cluster.head("127.0.0.1")))["--node-ip-address"] == "127.0.0.1"
    assert cluster.driver(WELCOME)["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] == "0"


@pytest.mark.parametrize(
    ("version", "is_rejected"), [("2.9.3", True), ("2.53.0", True), ("2.54.0", False), ("3.0.0.dev0", False)]
)
def test_ray_without_token_authentication_is_rejected(
    version: str, is_rejected: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "ray.py").touch()
    (tmp_path / "ray-0.dist-info").mkdir()
    (tmp_path / "ray-0.dist-info/METADATA").write_text(f"Name: ray\nVersion: {version}\n")
    job = {"P2P_JOB_ID": "j", "P2P_ATTEMPT": "1", "P2P_NODE_ID": "n1", "P2P_JOB_DIR": str(tmp_path)}
    for name, value in {**job, "PYTHONPATH": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(sys, "argv", ["p2p-engine", "ray", "--", sys.executable, "a.py"])
    monkeypatch.setattr(main, "lead", lambda *_: 0)
    assert (main.main(), "install 'ray>=2.54'" in capsys.readouterr().err) == (is_rejected, is_rejected)


def ray_context(member: EngineMember, folder: Path, *, server: bool) -> ssl.SSLContext:
    """Verifies the peer and the server's address with the files that Ray gets, as gRPC does."""
    folder.mkdir()
    variables = ray_cluster.RayCluster(replace(member, folder=folder), DRIVER).driver(WELCOME)
    assert variables["RAY_USE_TLS"] == "1" and Path(variables["RAY_TLS_SERVER_KEY"]).stat().st_mode & 0o777 == 0o600
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(variables["RAY_TLS_SERVER_CERT"], variables["RAY_TLS_SERVER_KEY"])
    context.load_verify_locations(variables["RAY_TLS_CA_CERT"])
    return context


@pytest.mark.parametrize("key", ["the key", "another key"])
def test_ray_members_accept_only_certificates_of_their_attempt(member: EngineMember, key: str, tmp_path: Path) -> None:
    server = ray_context(member, tmp_path / "0", server=True)
    client = ray_context(replace(member, key=key), tmp_path / "1", server=False)
    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as pool, ours, theirs:
        accepted = pool.submit(server.wrap_socket, ours, server_side=True)
        with (
            suppress(OSError),
            (client if key == member.key else unverified(client)).wrap_socket(theirs, server_hostname="127.0.0.1"),
        ):
            accepted.result(HUNG).close()
        assert isinstance(accepted.exception(HUNG), ssl.SSLCertVerificationError) == (key != member.key)
        assert key != member.key or accepted.exception() is None


def test_torchrun_store_of_a_single_node_listens_on_loopback() -> None:
    options = SimpleNamespace(standalone=True)
    with start_torchrun.loopback_store(
        options, lambda *_, **given: socket.socket(fileno=given["master_listen_fd"])
    ) as store:
        assert store.getsockname() == ("127.0.0.1", options.master_port)
    assert not options.standalone
    assert start_torchrun.loopback_store(SimpleNamespace(standalone=False, master_addr="10.0.0.3"), None) is None


def test_torchrun_that_cannot_bind_its_store_runs_with_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    options = SimpleNamespace(standalone=True)
    assert start_torchrun.loopback_store(options, lambda host, port: None) is None
    assert options.standalone and "cannot restrict torchrun's store" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("job", "warns"),
    [
        ({"command": TORCHRUN, "nodes": 2}, True),
        ({"command": ["sh", "-c", "/venv/bin/torchrun --nnodes 2 a.py"], "nodes": 2}, True),
        ({"command": ["sh"], "stdin": "srun python -m torch.distributed.run a.py", "nodes": 2}, True),
        ({"command": TORCHRUN}, False),
        ({"command": ["python", "torchrun/no_torchrun.py"], "nodes": 2}, False),
        ({"kind": "train", "nodes": 2}, False),
    ],
)
def test_only_torchrun_on_several_nodes_gets_a_warning(job: dict[str, Any], warns: bool) -> None:
    assert (exposure.warning([job]) is not None) == warns


def test_cli_and_sdk_warn_at_submit(
    capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    node: Any = SimpleNamespace(post_once=lambda *_, **__: {"id": "j"}, post=lambda *_, **__: {"id": "j"})
    submit.submit_one(node, {"command": TORCHRUN, "nodes": 2}, {}, "key")
    assert capsys.readouterr().err == f"p2pctl: {exposure.TORCHRUN}\n"
    client = Client("127.0.0.1:1", working_dir=None)
    monkeypatch.setattr(client, "connection", node)
    monkeypatch.setattr(client.watcher, "add", lambda *_: None)
    client.submit(TORCHRUN, nodes=2)
    assert caplog.messages == [exposure.TORCHRUN]
