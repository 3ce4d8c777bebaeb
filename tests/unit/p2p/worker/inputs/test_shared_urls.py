"""The nodes share the content of URLs, and download for each other."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from config.settings import FileSettings
from p2p.filestore.remote_fetch import BUSY, NOT_FOUND, UNREACHABLE
from p2p.filestore.tree_cache import TreeCache
from p2p.transfer.download import Unavailable
from p2p.transfer.sending.scan import scan
from p2p.worker.inputs import remote, url_scope
from p2p.worker.inputs.remote import DownloadFailed, RemoteInputs
from tests.unit.p2p.filestore.on_threads import CacheLeader, FilesOnThreads
from tests.unit.p2p.worker.inputs.test_remote_inputs import job_with

URL = "https://data.example/x"


class World:
    """Three nodes, and a server in place of their downloads. `served` has a node and a status for each request."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.content, self.offline, self.served = folder, "first", set[str](), list[tuple[str, int]]()
        leader = CacheLeader()
        self.files: dict[str, Any] = {name: FilesOnThreads(folder / name, leader, name) for name in ("n1", "n2", "n3")}
        self.inputs = {name: RemoteInputs(files, TreeCache(files)) for name, files in self.files.items()}
        for name, files in self.files.items():
            files.errands = self.inputs[name].errands

    async def download(self, files: Any, url: str, mark: str, *, probe: bool, **_: Any) -> tuple[str | None, str]:
        if files.node in self.offline:
            raise DownloadFailed(f"{url}: no route", UNREACHABLE if probe else "")
        self.served.append((files.node, status := 404 if not self.content else 304 if mark == self.content else 200))
        if status == 404:
            raise DownloadFailed(f"{url}: 404 Not Found", NOT_FOUND)
        if status == 304:
            return None, mark
        (self.folder / "content").write_text(self.content)
        scanned = scan(self.folder / "content")
        files.store.add(scanned.tree, scanned.files, link=False)
        return scanned.tree.root, self.content

    async def read(self, node: str, url: str = URL, pins: Any = None) -> str:
        store, found = self.files[node].store, await self.inputs[node].brought(job_with(url), pins)
        return str(store.object_path(store.tree(found["data"]["root"]).entries[0].object).read_text())


@pytest.fixture
async def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    world = World(tmp_path)
    monkeypatch.setattr(remote, "download", world.download)
    yield world
    for files in world.files.values():
        await files.errands.stop()
        files.stop()


async def test_server_is_asked_once_for_all_nodes(world):
    assert await asyncio.gather(*map(world.read, world.files)) == ["first"] * 3
    assert len(world.served) == 1


async def test_node_without_a_copy_revalidates_that_of_another(world, monkeypatch):
    monkeypatch.setattr(remote, "FRESH_SECONDS", 0.0)
    assert [await world.read("n1"), await world.read("n2")] == ["first", "first"]
    world.content = "second"
    assert [await world.read("n2"), await world.read("n1")] == ["second", "second"]
    assert world.served == [("n1", 200), ("n2", 304), ("n2", 200), ("n1", 304)]
    assert len(world.files["n1"].store.cached.by_id()) == 1, "the old version is not kept"


async def test_url_is_downloaded_again_without_a_wait_for_the_dead_node_that_had_it(world, monkeypatch):
    await world.read("n1")
    dead = world.files["n2"].leader.nodes.pop("n1")
    monkeypatch.setattr(world.files["n2"], "ensure", lambda *_, **__: pytest.fail(f"it waits for {dead.node}"))
    assert await world.read("n2") == "first"
    assert world.served == [("n1", 200), ("n2", 304), ("n2", 200)]


async def test_advice_follows_one_full_stop(world, monkeypatch):
    async def refuse(*_: Any, **__: Any) -> None:
        raise DownloadFailed("no access to config.json.")

    monkeypatch.setattr(remote.HubDownload, "run", refuse)
    with pytest.raises(
        Unavailable, match=r"^no access to config\.json; on n2, n3: no access to config\.json\. A gated"
    ):
        await world.read("n1", "hf://org/gated")


async def test_offline_node_has_another_node_download_and_revalidate(world, monkeypatch):
    monkeypatch.setattr(remote, "FRESH_SECONDS", 0.0)
    world.offline = {"n1", "n2"}
    assert await world.read("n1") == "first"
    world.content = "second"
    assert await world.read("n1") == "second"
    world.offline.add("n3")
    with pytest.raises(Unavailable, match="cached copy is not used"):
        await world.read("n2")
    assert world.served == [("n3", 200), ("n3", 200)]


def one_array(*, is_trusted: bool = True) -> Any:
    """The leader's side of its pins."""
    pinned = []

    async def pins(job: Any, url: str, found: Any) -> Any:
        pinned.extend([found._replace(is_trusted=is_trusted)] if found else [])
        return pinned[0] if pinned else None

    return pins


async def test_array_keeps_one_content_on_all_nodes_while_later_jobs_get_the_present_one(world, monkeypatch):
    monkeypatch.setattr(remote, "FRESH_SECONDS", 0.0)
    array = one_array()
    assert await world.read("n1", pins=array) == "first"
    world.content = "second"
    assert [await world.read(node, pins=one_array()) for node in ("n1", "n2")] == ["second"] * 2
    world.offline = set(world.files)
    assert [await world.read(node, pins=array) for node in world.files] == ["first"] * 3


@pytest.mark.parametrize("why", ["lost", "not shared", "untrusted"])
async def test_pinned_content_that_cannot_be_copied_is_downloaded_again_or_fails(world, monkeypatch, why):
    monkeypatch.setattr(remote, "FRESH_SECONDS", 0.0)
    url, array = "http://localhost/x" if why == "not shared" else URL, one_array(is_trusted=why != "untrusted")
    await world.read("n1", url, array)
    if why == "lost":
        del world.files["n2"].leader.nodes["n1"]
    world.content = "second"
    with pytest.raises(Unavailable, match="has other content than an earlier attempt or run"):
        await world.read("n2", url, array)
    world.content = "first"
    assert await world.read("n2", url, array) == "first"


async def test_error_names_the_reason_of_every_node(world):
    world.offline = set(world.files)
    with pytest.raises(Unavailable, match=f"^{URL}: no route; on n2, n3: no route$"):
        await world.read("n1")


async def test_no_other_node_is_asked_for_a_url_that_does_not_exist(world):
    world.content = ""
    with pytest.raises(Unavailable, match="404"):
        await world.read("n1")
    assert world.served == [("n1", 404)]


async def test_no_other_node_is_asked_after_a_long_wait_for_the_server(world, monkeypatch):
    async def give_up(*_: Any, **__: Any) -> None:
        raise DownloadFailed("429 Too Many Requests", BUSY)

    monkeypatch.setattr(remote, "download", give_up)
    with pytest.raises(Unavailable, match=r"^429 Too Many Requests$"):
        await world.read("n1")


async def test_url_of_the_node_itself_is_neither_shared_nor_downloaded_for_others(world):
    url = "http://localhost:8000/x"
    await world.read("n1", url)
    world.content = "of n2"
    assert await world.read("n2", url) == "of n2"
    assert "problem" in await world.files["n3"].errands.poll("n1", url_scope.key_of(url, {}), url)
    assert world.served == [("n1", 200), ("n2", 200)]


async def test_node_that_does_not_share_urls_neither_gives_nor_helps(world):
    world.files["n1"].settings, world.offline = FileSettings(share_urls=False), {"n2", "n3"}
    await world.read("n1")
    with pytest.raises(Unavailable, match="on n1: it does not share this URL"):
        await world.read("n2")


@pytest.mark.parametrize("url", ["https://data.example/x", "http://10.0.0.5/x", "s3://bucket/x", "hf://org/model"])
def test_url_means_the_same_everywhere(url):
    assert url_scope.is_same_everywhere(url, {})


@pytest.mark.parametrize(
    "host",
    ["LOCALHOST.", "a.localhost:80", "u:p@127.0.1.1", "127.1", "0.0.0.0", "[::1]", "[::ffff:7f00:1]", "[fe80::1]"],
)
def test_address_of_the_node_itself_is_recognized(host):
    assert not url_scope.is_same_everywhere(f"http://{host}/x", {})
    assert not url_scope.is_same_everywhere("s3://bucket/x", {"AWS_ENDPOINT_URL": f"http://{host}"})


def test_files_are_not_shared_and_other_servers_have_other_keys():
    assert not any(url_scope.is_same_everywhere(url, {}) for url in ("file:///x", "zip://a::file:///x", "ftp://h/x"))
    assert url_scope.key_of("s3://b/x", {"AWS_ENDPOINT_URL": "https://a.example"}) != url_scope.key_of("s3://b/x", {})
