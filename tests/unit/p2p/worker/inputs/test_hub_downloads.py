"""Nodes download ``hf://`` inputs with the real ``huggingface_hub``, from a hub on loopback."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from p2p.filestore.remote_fetch import ANSWER, CONTENT, ORDER, UNREACHABLE
from p2p.filestore.tree_cache import TreeCache
from p2p.system.disk_space import DiskUsage
from p2p.transfer.download import Unavailable
from p2p.worker import side_process
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.hooks import CannotStart
from p2p.worker.inputs import hub_download, hub_fetch, remote, url_helpers
from p2p.worker.inputs.remote import RemoteInputs
from tests.support.patience import HUNG
from tests.support.platforms import builds
from tests.support.servers.hub import Hub
from tests.unit.p2p.filestore.on_threads import CacheLeader, FilesOnThreads
from tests.unit.p2p.monitoring.alerting.receiver import until
from tests.unit.p2p.worker.inputs.test_shared_urls import one_array

pytestmark = pytest.mark.system
campaign = pytest.mark.campaign("libraries")
URL = "hf://org/model"
SHARDS = {f"model-{number}.safetensors": b"%d" % number * 100_000 for number in range(1, 5)}
FIRST, *_, LAST = SHARDS
MODEL = {"README.md": b"first", "config.json": b"{}", "empty": b"", **SHARDS}
RUN_IN_A_PROCESS = side_process.run


class Job:
    """Records what its node reports."""

    def __init__(self, url, **fields):
        self.spec = ClaimedSpec({"inputs": {"data": {"url": url}}, **fields})
        self.ended = False
        self.secrets = None
        self.reports = []

    doing = property(fset=lambda self, text: self.reports.append(text))

    def has_reported_a_download(self):
        return any("downloading" in text for text in self.reports)


class Nodes:
    """Each node starts at its first use."""

    def __init__(self, folder):
        self.folder = folder
        self.leader = CacheLeader()
        self.inputs = {}

    def start(self, node):
        files = FilesOnThreads(self.folder / node, self.leader, node)
        self.inputs[node] = RemoteInputs(files, TreeCache(files))
        files.errands = self.inputs[node].errands
        return files

    def store(self, node):
        return self.leader.nodes[node].store

    async def read(self, node, url=URL, job=None, pins=None):
        if node not in self.inputs:
            self.start(node)
        found = await self.inputs[node].brought(job or Job(url), pins)
        store = self.store(node)
        files = store.tree(found["data"]["root"]).entries
        return {file.path.decode(): store.read_object(file.object, file.size) if file.size else b"" for file in files}


@pytest.fixture
def hub(monkeypatch):
    """The library reads HF_ENDPOINT only when it is imported."""
    from huggingface_hub import constants, hf_hub_url

    with Hub() as hub:
        template = constants.HUGGINGFACE_CO_URL_TEMPLATE.replace(constants.ENDPOINT, hub.url)
        monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", template)
        monkeypatch.setattr(constants, "ENDPOINT", hub.url)
        assert hf_hub_url("org/model", "file").startswith(hub.url)
        for name, value in hub.variables.items():
            monkeypatch.setenv(name, value)
        hub.push("org/model", MODEL)
        yield hub


@pytest.fixture
async def nodes(hub, tmp_path, monkeypatch):
    """`hub_fetch` runs on a thread, which saves a second each time."""

    async def run_on_a_thread(command, **_):
        monkeypatch.setattr(sys, "argv", command[-2:])
        await asyncio.to_thread(hub_fetch.main)

    monkeypatch.setattr(side_process, "run", run_on_a_thread)
    monkeypatch.setattr(remote, "FRESH_SECONDS", 0.0)
    monkeypatch.setattr(hub_download, "POLL_SECONDS", 0.01)
    nodes = Nodes(tmp_path)
    yield nodes
    for files in nodes.leader.nodes.values():
        await files.errands.stop()
        files.stop()


@pytest.fixture
def processes(nodes, monkeypatch):
    monkeypatch.setattr(side_process, "run", RUN_IN_A_PROCESS)


def contents(top):
    if top.is_file():
        return {"": top.read_bytes()}
    return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_commit_to_the_readme_downloads_only_the_readme(hub, nodes, node):
    await nodes.read("n1")
    changed = MODEL | {"README.md": b"other"}
    hub.push("org/model", changed)
    hub.downloads.clear()
    assert await nodes.read(node) == changed
    assert hub.downloads == {"README.md": 1}
    assert sum(map(len, contents(nodes.folder / node).values())) < 1.1 * sum(map(len, MODEL.values()))


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_failure_in_the_last_shard_keeps_the_others_beyond_a_restart(hub, nodes, node):
    hub.broken.add(LAST)
    with pytest.raises(Unavailable, match="500"):
        await nodes.read("n1")
    nodes.leader.nodes["n1"].stop()
    nodes.start("n1")
    hub.broken.clear()
    assert await nodes.read(node) == MODEL
    assert set(hub.downloads.values()) == {1}
    assert len(nodes.store(node).held()) == 1, "no partial tree remains"


@campaign
@pytest.mark.usefixtures("processes")
async def test_cancelled_download_keeps_its_finished_shards(hub, nodes):
    hub.held[LAST] = threading.Event()
    reading = asyncio.create_task(nodes.read("n1"))
    await until(lambda: len(list(nodes.folder.glob("n1/downloads/*/finished/*"))) == len(MODEL) - 1)
    reading.cancel()
    await asyncio.wait([reading])
    hub.held[LAST].set()
    assert await nodes.read("n1") == MODEL
    assert hub.downloads[FIRST] == 1


async def test_shards_are_stored_during_a_download_and_a_commit_does_not_mix_in(hub, nodes, monkeypatch):
    monkeypatch.setattr(hub_download, "STORE_SECONDS", 0.0)
    monkeypatch.setattr("p2p.worker.inputs.hub_client.FILES_AT_ONCE", 1)
    hub.held[FIRST] = threading.Event()
    job = Job(URL)
    store = nodes.start("n1").store
    reading = asyncio.create_task(nodes.read("n1", job=job))
    await until(lambda: store.cached.roots() and job.has_reported_a_download())
    hub.push("org/model", MODEL | {LAST: b"newer"})
    hub.held[FIRST].set()
    assert await reading == MODEL


async def test_copy_with_other_weights_is_not_fetched_from_another_node(hub, nodes):
    await nodes.read("n1")
    trained = MODEL | {name: b"x" + content[1:] for name, content in SHARDS.items()}
    hub.push("org/model", trained)
    assert await nodes.read("n2") == trained
    assert len(nodes.store("n2").held()) == 1


async def test_wider_pattern_downloads_only_the_added_files(hub, nodes):
    small = {"config.json": b"{}", "chat_template.jinja": b"chat"}
    hub.push("org/model", MODEL | small | {"original/model.safetensors": b"the same weights again"})
    assert await nodes.read("n1", f"{URL}/*.safetensors") == SHARDS
    assert await nodes.read("n1", URL + "/*.{safetensors,json,txt,model,jinja}") == SHARDS | small
    assert hub.downloads == dict.fromkeys(SHARDS | small, 1)


async def test_shard_with_the_wrong_checksum_reaches_no_job(hub, nodes):
    hub.corrupt.add(LAST)
    with pytest.raises(Unavailable, match=f"{LAST} arrived with the wrong size or checksum"):
        await nodes.read("n1")
    hub.corrupt.clear()
    assert await nodes.read("n1") == MODEL


async def test_shard_that_is_damaged_on_the_disk_is_not_reused(hub, nodes):
    await nodes.read("n1")
    store = nodes.store("n1")
    damaged = store.object_path(store.tree(store.held()[0].root).entries[-1].object)
    damaged.chmod(0o600)
    damaged.write_bytes(bytes(len(MODEL[LAST])))
    hub.push("org/model", SHARDS)
    assert await nodes.read("n1") == SHARDS
    assert (hub.downloads[FIRST], hub.downloads[LAST]) == (1, 2)


@pytest.mark.parametrize(("rest", "files"), [("", MODEL), ("/config.json", {"": b"{}"}), ("@main/model-*", SHARDS)])
async def test_short_name_keeps_its_spelling_in_the_cache(hub, nodes, rest, files):
    hub.aliases["gpt2"] = "org/model"
    job = Job(f"hf://gpt2{rest}")
    assert await nodes.read("n1", job=job) == files
    assert nodes.inputs["n1"].revisions(job)["data"][0] == "models--gpt2"
    assert job.reports[0] == f"checking its input hf://gpt2{rest}"


async def test_room_is_checked_first_and_only_for_missing_files(hub, nodes, monkeypatch):
    await nodes.read("n1", f"{URL}/*.safetensors")
    hub.downloads.clear()
    monkeypatch.setattr(hub_download.disk_space, "usage", lambda path: DiskUsage(1 << 30, 0, 200_000))
    with pytest.raises(Unavailable, match=r"needs 0\.4 MB of disk space, and node n2 has 0\.2 MB free"):
        await nodes.read("n2")
    assert not hub.downloads
    assert await nodes.read("n1") == MODEL


@pytest.mark.parametrize(
    ("url", "hint"),
    [
        ("hf://org/modle", "no model 'org/modle'. Check the spelling"),
        ("hf://org/model@mian", "no branch, tag or commit 'mian'"),
        ("hf://org/model/confg.json", "(its files include config.json)"),
        ("hf://org/model/absent/*.bin", "no files found"),
        ("hf://", "Write hf://ORG/MODEL"),
    ],
)
async def test_mistyped_name_is_final_and_no_download_is_reported(nodes, url, hint):
    nodes.start("n2")
    job = Job(url)
    with pytest.raises(CannotStart) as failure:
        await nodes.read("n1", job=job)
    assert str(failure.value).count(hint) == 1
    assert not job.has_reported_a_download()


@pytest.mark.parametrize(("cause", "error"), [(UNREACHABLE, CannotStart), ("", Unavailable)])
async def test_unknown_name_is_retried_if_another_login_may_see_it(nodes, monkeypatch, cause, error):
    async def fail(*_):
        return {"problem": "it failed", "cause": cause}

    monkeypatch.setattr(nodes.start("n2").errands, "poll", fail)
    with pytest.raises(error):
        await nodes.read("n1", "hf://org/private")


@pytest.mark.parametrize("private", ["n1", "n2"])
async def test_unknown_name_is_retried_if_a_node_does_not_share_its_downloads(nodes, private):
    files = {name: nodes.start(name) for name in ("n1", "n2")}[private]
    files.settings = files.settings.model_copy(update={"share_urls": False})
    with pytest.raises(Unavailable):
        await nodes.read("n1", "hf://org/private")


async def test_every_node_is_asked_before_a_name_counts_as_unknown(nodes, monkeypatch):
    monkeypatch.setattr(url_helpers, "MOST_ASKED", 1)
    nodes.start("n2")
    nodes.start("n3")
    job = Job("hf://org/private")
    with pytest.raises(CannotStart):
        await nodes.read("n1", job=job)
    assert all(f"waiting for node {name}" in " ".join(job.reports) for name in ("n2", "n3"))


async def test_node_without_room_for_new_weights_does_not_use_the_old_ones(hub, nodes, monkeypatch):
    await nodes.read("n1")
    hub.push("org/model", MODEL | {FIRST: b"n" * 100_000})
    monkeypatch.setattr(hub_download.disk_space, "usage", lambda path: DiskUsage(1 << 30, 0, 5))
    with pytest.raises(Unavailable, match="of disk space"):
        await nodes.read("n1")


async def test_only_a_commit_comes_from_the_cache_while_the_hub_is_down(hub, nodes, monkeypatch):
    async def fail(*_):
        raise remote.DownloadFailed("the hub is down")

    await nodes.read("n1", job=(job := Job(URL)))
    pinned = f"{URL}@{nodes.inputs['n1'].revisions(job)['data'][2]}"
    await nodes.read("n1", pinned)
    monkeypatch.setattr(remote.HubDownload, "run", fail)
    assert await nodes.read("n1", pinned) == MODEL
    with pytest.raises(Unavailable, match="cached copy is not used"):
        await nodes.read("n1")


async def test_no_download_is_reported_for_a_current_copy(nodes):
    await nodes.read("n1")
    job = Job(URL)
    for node in ("n1", "n2"):
        await nodes.read(node, job=job)
    assert not job.has_reported_a_download()


@pytest.mark.parametrize("broken", [set(), {LAST}], ids=["complete", "partial"])
async def test_files_of_a_gated_model_are_not_reused_for_another_user(hub, nodes, broken):
    hub.broken |= broken
    owner = Job(URL, user="ann", confined=True, env={"HF_TOKEN": "hf_ann"})
    await asyncio.gather(nodes.read("n1", job=owner), return_exceptions=True)
    assert hub.downloads[FIRST] == 1
    hub.push("org/model", {FIRST: MODEL[FIRST]}, token="hf_ann")
    for url in (URL, f"{URL}/{FIRST}"):
        job = Job(url, user="bob", confined=True)
        with pytest.raises(Unavailable, match="GatedRepoError"):
            await nodes.read("n1", job=job)
        assert not job.has_reported_a_download()


async def test_gated_model_that_is_pinned_for_a_confined_retry_reaches_no_other_user(hub, nodes, monkeypatch):
    async def refuse(*_):
        raise remote.DownloadFailed("GatedRepoError")

    await nodes.read("n1", job=(job := Job(URL)))
    url, pins = f"{URL}@{nodes.inputs['n1'].revisions(job)['data'][2]}", one_array()
    await nodes.read("n1", job=Job(url, user="ann"), pins=pins)  # with the rights of that node
    monkeypatch.setattr(remote.HubDownload, "run", refuse)
    assert await nodes.read("n2", job=Job(url, user="ann", confined=True), pins=pins) == MODEL
    with pytest.raises(Unavailable, match="GatedRepoError"):
        await nodes.read("n2", job=Job(url, user="bob", confined=True))


async def test_files_and_traffic_equal_those_of_snapshot_download(hub, nodes, tmp_path):
    from huggingface_hub import snapshot_download

    renamed = {f"in/{name}": content for name, content in MODEL.items()}
    unusual = {"a b#é%20?.txt": b"odd", "n" * 250: b"long", "twin": b"odd", ".cache/huggingface/x": b"hidden"}
    for files in (MODEL, MODEL | {LAST: b"x" * 100_000}, renamed | {f"in/{LAST}": b"y"} | unusual):
        hub.push("org/model", files)
        snapshot = await asyncio.to_thread(snapshot_download, "org/model", cache_dir=tmp_path / "reference")
        sent = hub.sent.pop("org/model")
        assert await nodes.read("n1") == contents(Path(snapshot))
        assert hub.sent.pop("org/model") == sent


@campaign
async def test_urls_of_0_4_0_give_the_same_files_and_marks(hub, nodes, tmp_path):
    files = {"a1": b"1", "a[1]": b"2", "in/b@c": b"3", "in/{x,y}/d": b"4", "inner": b"5", "in/*": b"6"}
    commit = hub.push("org/model", files)
    for revision in ("refs/pr/1", "feature/x"):
        hub.push("org/model", files, revision)
    hub.push("datasets/org/rows", files, "refs/convert/parquet")
    ends = [
        "",
        "/",
        "/a[1]",
        "/in/",
        "/in/b@c",
        "/in/{x,y}",
        "/in/*",
        "@main",
        f"@{commit}/in",
        "@refs/pr/1/in",
        "@feature%2Fx",
    ]
    urls = [*(URL + end for end in ends), "hf://models/org/model", "hf://datasets/org/rows@refs/convert/parquet/in"]
    release = await asyncio.to_thread(builds.unpack, "93d43de6", tmp_path / "release")
    for number, url in enumerate(urls):
        folder = tmp_path / str(number)
        folder.mkdir()
        (folder / ORDER).write_text(json.dumps([url, "", False]))
        command = [sys.executable, "-c", "from p2p.filestore.remote_fetch import main; main()", folder]
        env = os.environ | {"PYTHONPATH": str(release)}
        await asyncio.to_thread(subprocess.run, command, cwd=release, env=env, check=True, timeout=HUNG)
        assert await nodes.read("n1", url) == contents(folder / CONTENT), url
        newest = max(nodes.store("n1").cached.by_id().values(), key=lambda entry: entry.used_at)
        assert json.loads(newest.note)[0] == json.loads((folder / ANSWER).read_text())["mark"], url


async def test_nodes_are_asked_together_once_a_helper_has_confirmed_an_unknown_name(nodes, monkeypatch):
    asked, together = [], []

    async def poll(*_):
        asked.append(None)
        await asyncio.sleep(0)
        together.append(len(asked))
        return {"problem": "no such model", "cause": url_helpers.MISNAMED}

    for name in ("n2", "n3", "n4", "n5"):
        monkeypatch.setattr(nodes.start(name).errands, "poll", poll)
    with pytest.raises(CannotStart):
        await nodes.read("n1", "hf://org/modle")
    assert together == [1, 4, 4, 4]
