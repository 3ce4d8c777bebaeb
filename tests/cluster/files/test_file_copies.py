"""Files survive the loss of their node. Uses four nodes with TLS and a token, one of which accepts no connections. The
last test destroys that node."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
import yaml

from coordination.http.endpoint import Endpoint
from coordination.http.link import Address, Link, LinkRefused, address
from coordination.queue.tables.logs import StoredLog
from p2p.cli.sync_models import command as sync_models
from p2p.filestore.copying import bundles, pushes
from p2p.filestore.storing.store import Store
from p2p.transfer.fetching.landing import WantedTrees, land
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.sending.upload import await_copies, upload
from tests.support.certificates import Authority
from tests.support.cli import environment, p2pctl
from tests.support.nodes import QUICK, ROOT, ClusterProcesses, NodeProcess, destroy, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.builds import PREVIOUS_RELEASE, node_prefix

TOKEN = "a-token-that-only-the-tests-may-have"
VOTERS = ("n1", "n2", "n3")
HIDDEN = "w"


class Sharing(ClusterProcesses):
    """Three voters that run no jobs, and `w`, which runs jobs and makes only outgoing connections."""

    def __init__(self, folder: Path) -> None:
        ours, token = Authority(folder / "ours"), folder / "token"
        token.write_text(TOKEN)
        token.chmod(0o600)
        shared = ("--no-populate", "--host", "127.0.0.1", "--auth-token-file", str(token))
        node_flags = {name: ("--no-worker", *ours.flags(name)) for name in VOTERS}
        super().__init__(
            folder, flags=shared, settings={**QUICK, "files": {"replace_after_seconds": 1}}, each=node_flags
        )
        (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 8, "memory_mb": 8_000, "gpus": []}))
        self.make(
            *(HIDDEN, "--no-voter", "--advertise", "none", "--resources", str(folder / "resources.yaml")),
            *("--peers", self.peers(), *ours.flags(HIDDEN)),
        )
        self.tls_of_a_node = ssl.create_default_context(cafile=str(ours.ca))
        self.tls_of_a_node.load_cert_chain(*ours.issue("sender"))
        for node in self.all:
            node.token, node.tls = TOKEN, ssl.create_default_context(cafile=str(ours.ca))

    def put(self, folder: Path, name: str, via: NodeProcess, **more: Any) -> Scanned:
        """Upload a folder and give it a name."""
        scanned, link = scan(folder), Link(way(via))
        upload(link, scanned)
        link.close()
        tree = scanned.tree
        body = {"name": name, "root": tree.root, "size": tree.size, "files": tree.files, **more}
        status, told = via._led("POST", "/files", body)
        assert status == 200, told
        return scanned

    def having(self, name: str) -> set[str]:
        status, told = self.leader()._led("GET", f"/files/{name}")
        assert status == 200, told
        return set(told["versions"][0]["nodes"])


def way(node: NodeProcess) -> Address:
    """The address that a user would have, at which the node proxies the files that it lacks."""
    return Address(node.node_id, lambda: Endpoint.parse(node.url, node.tls).connect(HUNG), node.credentials)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sharing]:
    with Sharing(tmp_path_factory.mktemp("sharing")) as made:
        made.start(voters=3)
        yield made


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A few files, one of which has several chunks."""
    made = tmp_path / "model"
    made.mkdir()
    (made / "weights").write_bytes(bytes(range(256)) * 40_000)
    (made / "config.json").write_text("{}")
    return made


@pytest.mark.campaign("versions")
@pytest.mark.parametrize("released", [("n3", HIDDEN), VOTERS])
def test_copies_go_to_and_from_nodes_of_the_previous_release(tmp_path: Path, folder: Path, released) -> None:
    prefix = node_prefix(PREVIOUS_RELEASE, tmp_path / "release")
    with Sharing(tmp_path) as mixed:
        for name in released:
            mixed[name].prefix = prefix
        mixed.start().leader()
        for node in mixed.all:
            for size_bytes in (100, 5_000_000):
                (folder / "weights").write_bytes(os.urandom(size_bytes))
                scanned = scan(folder)
                with closing(Link(way(node))) as link:
                    upload(link, scanned)
                    keep = partial(await_copies, link, scanned.tree.root, copies=4)
                    wait_until(lambda keep=keep: set(keep()["nodes"]) == set(mixed.nodes))


@pytest.mark.campaign("versions")
def test_outputs_and_logs_go_to_and_from_a_node_of_the_previous_release(tmp_path: Path) -> None:
    script = 'head -c $0 /dev/urandom | tee "$P2P_OUTPUT_DIR/data" | base64'
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"]) as mixed:
        mixed["n2"].prefix = node_prefix(PREVIOUS_RELEASE, tmp_path / "release")
        leader = mixed.start().leader()
        for node in mixed.all:
            wait_until(lambda node=node: len(node.request("GET", "/nodes")[1].get("nodes", ())) == 2)
        for worker, other in permutations(mixed.all):
            for size_bytes in (100, 2_000_000):
                requires = {"cpus": 0, "node": worker.node_id}
                job = leader.submit(command=["sh", "-c", script, str(size_bytes)], requires=requires)
                (outputs,) = leader.wait_for(job, "completed")["outputs"]
                (logs,) = leader.request("GET", f"/peer/logs/{job}/1")[1]["logs"]
                for root in (outputs["root"], StoredLog(*logs).root):
                    assert other.request("POST", f"/trees/{root}/verify", {}) == (200, {"sound": True})


def test_largest_pushed_bundle_passes_through_a_tunnel(cluster: Sharing, tmp_path: Path, folder: Path) -> None:
    store = Store(tmp_path / "store")
    for _ in range(pushes.MOST_BYTES // bundles.SMALL_BYTES):
        (folder / "weights").write_bytes(os.urandom(bundles.SMALL_BYTES - len("{}")))
        scanned = scan(folder)
        store.add(scanned.tree, scanned.files, link=False)
    roots = [held.root for held in store.held()]

    def push_through_any_anchor() -> Any:
        for name in VOTERS:
            anchor = address(name, cluster[name].address, token=TOKEN, tls=cluster.tls_of_a_node)
            with closing(Link(anchor)) as link, suppress(LinkRefused):
                return link.post(f"/peer/tunnel/{HIDDEN}/trees/bundle", bundles.pack(store, roots))
        return None

    assert wait_until(push_through_any_anchor)["has"] == roots


@pytest.mark.parametrize("via", [HIDDEN, "n1"])
def test_file_is_replicated_to_and_from_a_node_without_an_address(cluster: Sharing, folder: Path, via: str) -> None:
    (folder / "config.json").write_text(via)
    cluster.put(folder, f"models/{via}", cluster[via], kind="model", copies=-1)
    wait_until(lambda: cluster.having(f"models/{via}") == {*VOTERS, HIDDEN})


def test_sync_models_distributes_promoted_models_to_every_node(
    cluster: Sharing, folder: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """Only the promoted version of each name is distributed. The script works through any node and with any Python."""
    n2, token = cluster["n2"], ["--token-file", str(cluster.folder / "token")]
    ca = str(cluster.folder / "ours/ca.pem")
    monkeypatch.setenv("P2P_TLS_CA", ca)

    def sync(*words: str, code: int = 0) -> str:
        assert sync_models.main([*words, "--url", n2.url, *token]) == code
        return capfd.readouterr().out

    for version in (1, 2, 3):
        (folder / "config.json").write_text(f'{{"version": {version}}}')
        tags = ["promoted"] if version == 2 else []
        cluster.put(folder, "models/best", n2, kind="model", tags=tags, copies=1)
    assert re.search(r"models/best@2 +\S+ MB +promoted +n2\n", sync("--list", "models/best"))
    assert "n1 lacks models/best@2: would download 10.2 MB" in sync("--distribute", "--dry-run", code=1)

    system = Path("/usr/bin/python3")
    bare = str(system) if system.exists() and (ROOT / ".venv/bin/python").exists() else sys.executable
    command = [bare, str(ROOT / "scripts/sync_models.py"), "--distribute", *token]
    env = environment(cluster["n1"], P2P_TLS_CA=ca)
    told = subprocess.check_output(command, env=env, cwd=cluster.folder, text=True, timeout=10 * HUNG)
    assert set(re.findall(r"^(\w+) +alive +1 of 1 ", told, re.MULTILINE)) == set(cluster.nodes), told

    sync("--distribute", "--nodes", "nobody", code=2)
    sync("--verify", "models/best")
    assert "models/best@1" in sync("--prune", "models/best")
    assert sync("--prune", "models/best") == "there are no old versions\n"


def test_sync_models_prunes_ancestors_but_no_version_that_a_tag_a_pin_or_a_running_job_needs(
    running_node: NodeProcess, capfd: pytest.CaptureFixture[str]
) -> None:
    script = 'echo $P2P_JOB_ID > "$P2P_OUTPUT_DIR/weights"'
    for number in range(1, 7):
        inputs = {"from": "pruned@latest"} if number > 1 else {}
        job = running_node.submit(command=["sh", "-c", script], inputs=inputs, publish="pruned")
        running_node.wait_for(job, "completed")
        if number == 5:
            reader = running_node.submit(command=["sleep", "600"], inputs=inputs, requires={"cpus": 0.1})
            running_node.wait_for(reader, "running")
    for words in (["tag", "pruned@1", "baseline"], ["tag", "pruned@2", "baseline"], ["keep", "pruned@3"]):
        assert p2pctl("files", *words, via=running_node).code == 0
    assert sync_models.main(["--prune", "pruned", "--url", running_node.url]) == 0
    assert re.findall(r"^pruned@(\d) +\d", capfd.readouterr().out, re.MULTILINE) == ["4", "1"]
    assert p2pctl("cancel", reader, via=running_node).code == 0


@pytest.mark.parametrize(("source", "taker"), [("n1", "n2"), (HIDDEN, "n1"), ("n2", HIDDEN)])
def test_small_trees_are_copied_in_one_bundle(cluster: Sharing, tmp_path: Path, source: str, taker: str) -> None:
    roots = []
    for size in (0, 10, 1_000_000):
        (folder := tmp_path / str(size)).mkdir()
        (folder / f"from-{source}").write_bytes(b"x" * size)
        roots.append(cluster.put(folder, f"bundle/{source}-{size}", cluster[source], copies=1).tree.root)
        wait_until(lambda size=size: cluster.having(f"bundle/{source}-{size}") == {source})
    with closing(Link(way(cluster[taker]))) as link:
        wait_until(lambda: link.post(f"/trees/hold?roots={','.join(roots)}") == {"has": roots[:2], "done": True})


def test_corrupt_object_is_detected_and_downloaded_again(cluster: Sharing, folder: Path, tmp_path: Path) -> None:
    """Another model shares the object and has no other copy, so it can return only with the repaired object."""
    (folder / "config.json").write_text("only on n2")
    sibling = cluster.put(folder, "models/sibling", cluster["n2"], copies=1).tree.root
    (folder / "config.json").write_text("on every node")
    scanned = cluster.put(folder, "models/flipped", cluster["n1"], copies=-1)
    wait_until(lambda: cluster.having("models/flipped") == {*VOTERS, HIDDEN})
    content = next(entry.object for entry in scanned.tree.entries if entry.path == b"weights")
    file = cluster["n2"].data / "files/objects" / content[:2] / content[2:]
    file.chmod(0o600)
    with file.open("r+b") as opened:
        opened.seek(5_000_000)
        opened.write(b"\xff\xff")

    def verified() -> Any:
        """Verify n2's copy through another node."""
        return cluster["n3"]._led("POST", f"/trees/{scanned.tree.root}/verify?node=n2")[1].get("sound")

    assert wait_until(lambda: (sound := verified()) is not None and [sound]) == [False]
    wait_until(lambda: verified() is True)
    assert file.read_bytes() == (folder / "weights").read_bytes()
    wait_until(lambda: cluster["n2"]._led("POST", f"/trees/{sibling}/verify")[1].get("sound"))
    wait_until(lambda: cluster.having("models/sibling") == {"n2"})


def curl(node: NodeProcess, path: str, *options: object) -> subprocess.CompletedProcess[bytes]:
    authority = node.folder.parent / "ours" / "ca.pem"
    command = ["curl", "-sS", "--fail-with-body", "--cacert", authority, "-H", f"Authorization: Bearer {TOKEN}"]
    return subprocess.run([*map(str, [*command, *options]), node.url + path], capture_output=True, timeout=HUNG)


def test_curl_downloads_a_name_from_any_node(cluster: Sharing, folder: Path, tmp_path: Path) -> None:
    (folder / "config.json").write_text("first")
    first = cluster.put(folder, "nets/best", cluster[HIDDEN], copies=1, tags=["good"])
    (folder / "config.json").write_text("second")
    cluster.put(folder, "nets/best", cluster[HIDDEN], copies=1)
    cluster.put(folder / "config.json", "nets/config", cluster[HIDDEN], copies=1)
    for node in (cluster.leader(), cluster[HIDDEN]):
        for form, content in {"": b"second", "@latest": b"second", "@1": b"first", "@good": b"first"}.items():
            assert curl(node, f"/download/nets/best{form}?path=config.json").stdout == content
        assert curl(node, "/download/nets/config").stdout == b"second"
    assert cluster.having("nets/best@1") == {HIDDEN}

    node, archive, unpacked = cluster.followers()[0], tmp_path / "best.tar", tmp_path / "unpacked"
    assert curl(cluster[HIDDEN], "/download/nets/best@good", "-r", "0-5000000", "-o", archive).returncode == 0
    assert b"the version's number" in curl(node, "/download/nets/best", "-r", "5000001-").stdout
    assert curl(node, "/download/nets/best@1", "-C", "-", "-o", archive).returncode == 0
    unpacked.mkdir()
    subprocess.run(["tar", "xpf", archive, "-C", unpacked], check=True)
    assert scan(unpacked).tree == first.tree
    head = curl(node, "/download/nets/best@good", "--head").stdout.decode()
    assert 'filename="best@1.tar"' in head
    assert "X-P2P-Version: 1" in head

    errors = {"@bad": "has the tag", "@9": "no files", "@last5": "not one version", "?path=x": "no file 'x'"}
    for form, cause in errors.items():
        for asked in (node, cluster.leader()):
            assert cause.encode() in curl(asked, f"/download/nets/best{form}").stdout


def test_curl_fails_rather_than_get_corrupt_content(cluster: Sharing, folder: Path) -> None:
    (folder / "weights").write_bytes(os.urandom(9_000_000))
    holder = cluster["n1"]
    content = cluster.put(folder, "nets/corrupt", holder, copies=1).tree.entries[-1].object
    stored = holder.data / "files/objects" / content[:2] / content[2:]
    stored.chmod(0o600)
    with stored.open("r+b") as file:
        file.seek(8_900_000)
        file.write(b"corrupt")
    for node in (holder, cluster["n2"]):
        assert curl(node, "/download/nets/corrupt").returncode == 18  # a partial file
    assert b"on n1 is damaged" in curl(cluster["n3"], "/download/nets/corrupt@1", "-r", "8900000-").stdout


def test_the_outputs_of_a_completed_job_survive_the_death_of_their_node(cluster: Sharing, tmp_path: Path) -> None:
    job = cluster["n1"].submit(command=["sh", "-c", 'echo 42 > "$P2P_OUTPUT_DIR/answer"'], requires={"cpus": 0})
    (left,) = cluster["n1"].wait_for(job, "completed")["outputs"]
    destroy([cluster[HIDDEN]])
    shutil.rmtree(cluster[HIDDEN].data)
    for name in VOTERS:
        land(way(cluster[name]), WantedTrees({0: left["root"]}, tmp_path / name))
        assert (tmp_path / name / "answer").read_text() == "42\n"

    wait_until(lambda: sum(any((cluster[n].data / "files/trees").glob(f"{left['root']}*")) for n in VOTERS) == 2)
