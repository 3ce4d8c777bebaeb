"""A pool whose join commands the tests run themselves."""

import ssl

import pytest

from p2p.deploy import certificates, inventory
from tests.support.nodes import NodeProcess
from tests.support.pools.pool_machines import ManualPool
from tests.support.secured import TOKEN


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("releases")


@pytest.fixture
def secured(tmp_path, cache):
    """A pool of a cluster with TLS and a token. It is reached through a follower, and has the fleet's inventory."""
    config = tmp_path / "pool/config"
    config.mkdir(parents=True)
    (config / "hosts.yaml").write_text("hosts: {n1: {address: 127.0.0.1}}")
    ca = certificates.authority_of(inventory.load(config / "hosts.yaml"))
    inventory.make_once(config / "token", TOKEN.encode())

    def node(name, *flags):
        inventory.make_once(pem := config / f"{name}.pem", ca.issue(name, frozenset({"127.0.0.1"})))
        files = {"auth_token_file": config / "token", "tls_ca": config / "tls/ca.pem", "tls_cert": pem, "tls_key": pem}
        flags = ["--no-populate", "--no-worker", "--host", "127.0.0.1", *flags]
        made = NodeProcess(tmp_path / name, flags, {key: str(path) for key, path in files.items()}, node_id=name)
        made.token, made.tls = TOKEN, ssl.create_default_context(cafile=files["tls_ca"])
        return made

    client = {"P2P_TLS_CA": str(config / "tls/ca.pem"), "P2P_TOKEN": TOKEN}
    with (
        node("n1") as leader,
        node("n2", "--no-voter", "--peers", leader.address) as follower,
        ManualPool(tmp_path / "pool", follower, cache, **client) as pool,
    ):
        yield leader, pool
