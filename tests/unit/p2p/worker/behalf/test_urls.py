"""A confined job's URL inputs are downloaded without the node's rights."""

from __future__ import annotations

import pytest

from p2p.filestore.tree_cache import TreeCache
from p2p.transfer.download import Unavailable
from p2p.worker.hooks import Denied
from p2p.worker.inputs import url_access, url_scope
from p2p.worker.inputs.remote import RemoteInputs
from tests.unit.p2p.worker.inputs.test_remote_inputs import files, server  # noqa: F401 - fixtures

# ruff: noqa: F811


async def bring(files, job):
    found = await RemoteInputs(files, TreeCache(files)).brought(job)
    return [
        files.store.read_object(entry.object, entry.size) for entry in files.store.tree(found["data"]["root"]).entries
    ]


@pytest.fixture
def proxy(server, monkeypatch):
    """The server is also the node's proxy, so that it can stand for another machine."""
    monkeypatch.setenv("http_proxy", server.url)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    handle = server.RequestHandlerClass.do_GET

    def do_get(self):
        self.path = self.path.removeprefix("http://data.test")
        handle(self)

    monkeypatch.setattr(server.RequestHandlerClass, "do_GET", do_get)
    return server


@pytest.mark.system
async def test_redirect_to_the_node_itself_is_not_followed(host, files, proxy):
    assert await bring(files, host.job(1, inputs={"data": {"url": "http://data.test/x"}})) == [b"first"]
    job = host.job(2, inputs={"data": {"url": f"http://data.test/redirect?{proxy.url}/own"}})
    if host.confines:
        with pytest.raises(Denied, match=r"leads to 127\.0\.0\.1"):
            await bring(files, job)
    else:
        await bring(files, job)
    assert (("/own", None) in proxy.requests) != host.confines


@pytest.mark.system
async def test_other_node_downloads_for_a_member_with_the_same_limits(files, proxy):
    remote, url = RemoteInputs(files, TreeCache(files)), f"http://data.test/redirect?{proxy.url}/own"
    await remote._for_other_node(url_scope.key_of(url, {}), url)
    with pytest.raises(Unavailable, match="an address of the node itself"):
        await remote._for_other_node(url_scope.key_of(url, {}, url_access.PUBLIC.scope), url)


@pytest.mark.system
async def test_shared_folder_is_an_input_but_not_its_link_to_a_private_file(confining, files):
    (confining.shared / "data").mkdir()
    (confining.shared / "data/file").write_bytes(b"open")
    inputs = {"data": {"url": f"file://{confining.shared}/data"}}
    assert await bring(files, confining.job(1, inputs=inputs)) == [b"open"]
    (confining.shared / "data/link").symlink_to(confining.private / "token")
    with pytest.raises(Unavailable, match="Permission denied"):
        await bring(files, confining.job(2, "bob", inputs=inputs))


def test_cloud_storage_gets_only_the_jobs_own_credentials(confining):
    node = {
        "AWS_SECRET_ACCESS_KEY": "node's",
        "HF_TOKEN": "node's",
        "HOME": "/node's",
        "AWS_ENDPOINT_URL": "http://s3.test",
    }
    jobs = [confining.job(n, env={"AWS_SECRET_ACCESS_KEY": key} if key else {}) for n, key in enumerate(("", "a", "b"))]
    accesses = [url_access.of(job, "s3://bucket/data") for job in jobs]
    variables = [access.environment(node) for access in accesses]
    assert "node's" not in str(variables) and {env["AWS_ENDPOINT_URL"] for env in variables} == {"http://s3.test"}
    assert [env.get("AWS_SECRET_ACCESS_KEY") for env in variables] == [None, "a", "b"]
    assert (
        len({url_scope.key_of("s3://bucket/data", node, access.scope) for access in (*accesses, url_access.OF_NODE)})
        == 4
    )


@pytest.mark.parametrize(
    "url", ["sftp://host.test/data", "simplecache::file:///data", "s3://a::file:///b", "file://~/x"]
)
def test_protocol_that_could_use_the_nodes_rights_is_refused(confining, url):
    with pytest.raises(Denied, match="could use the node's credentials"):
        url_access.of(confining.job(), url)
