"""A tag that moves under jobs on two nodes, each with a real engine of its own, and a registry on the loopback."""

from __future__ import annotations

import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support import inside
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms import containers
from tests.support.secured import log_of
from tests.support.servers import registry

pytestmark = pytest.mark.campaign("libraries")
WORKERS = ("n2", "n4")


class Site(NamedTuple):
    cluster: ClusterProcesses
    engines: dict[str, containers.Engine]
    storage: Path
    address: str

    @property
    def node(self) -> NodeProcess:
        return self.cluster["n1"]

    def push(self, repository: str, version: str) -> str:
        """Moves the tag ``dev`` to an index of two platforms."""
        layers = [registry.busybox_layer({"etc/marker": f"{repository} {version}\n"})]
        both = {
            architecture: registry.publish(self.storage, f"{repository}:{architecture}", layers, architecture)
            for architecture in ("amd64", "arm64")
        }
        return registry.publish_index(self.storage, f"{repository}:dev", both)

    def submit(self, repository: str, script: str, **more: Any) -> str:
        image = repository if ":" in repository else f"{self.address}/{repository}:dev"
        return self.node.submit(command=["sh", "-c", script], image=image, retry_backoff_seconds=0, **more)

    def ended(self, job: str) -> dict[str, Any]:
        return self.node.wait_for(job, "completed", "failed") | {"out": log_of(self.node, job)}

    def p2pctl(self, *words: object, **more: Any) -> Any:
        return inside.p2pctl(*words, via=self.node, **more)

    def only(self, node: str) -> None:
        for worker in WORKERS:
            assert self.p2pctl("nodes", "uncordon" if node in (worker, "both") else "cordon", worker).code == 0


@pytest.fixture(scope="module", params=["podman", "docker"])
def site(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """n2 has Podman. The parameter is the engine of n4, which takes no connections. n1 and n3 only vote."""
    folder = tmp_path_factory.mktemp("tags")
    idle = {"n1": ["--no-worker"], "n3": ["--no-worker"]}
    with ExitStack() as stack:
        engines = {"n2": stack.enter_context(containers.engine("podman"))}
        engines["n4"] = stack.enter_context(containers.engine(request.param))
        address = stack.enter_context(containers.registry_of(folder / "registry"))
        cluster = stack.enter_context(ClusterProcesses(folder, flags=["--no-populate"], each=idle))
        cluster["n2"].environment |= engines["n2"].variables
        cluster.start(voters=3)
        behind_nat = cluster.make("n4", "--peers", cluster.peers(), settings=cluster.settings | {"advertise": "none"})
        behind_nat.environment |= engines["n4"].variables
        behind_nat.start()
        yield Site(cluster, engines, folder / "registry", address)


def test_digest_outlasts_its_leader_and_a_retry_by_hand_or_a_rerun_gets_the_new_one(site: Site) -> None:
    first = site.push("grid", "one")
    site.only("n4")
    grid = site.submit("grid", "cat /etc/marker; test {code} = 0", grid={"code": [1, 0]}, max_attempts=1)
    assert [site.ended(f"{grid}.{n}")["out"] for n in (1, 2)] == ["grid one\n"] * 2
    second = site.push("grid", "two")
    (leader := site.cluster.leader()).kill()
    site.cluster.leader(other_than=leader)
    leader.start()
    site.only("n2")
    assert site.p2pctl("retry", f"{grid}.1").code == 0
    record = site.ended(f"{grid}.1")
    assert [record[key] for key in ("attempt", "worker", "out", "image_digest")] == [2, "n2", "grid two\n", second]
    assert f"grid@{first}" in record["warnings"][0]
    assert first in site.p2pctl("job", grid).out
    said = site.p2pctl("rerun", f"{grid}.2")
    record = site.ended(said.id)
    assert (record["out"], record["image_digest"]) == ("grid two\n", second)
    assert f"grid@{first}" in said.err and f"grid@{first}" in record["warnings"][0]
    assert f"image_digest: {first} -> {second}" in site.p2pctl("jobs", "diff", f"{grid}.2", said.id).out


@pytest.mark.parametrize("is_deleted", [False, True])
def test_gang_has_one_image_although_its_tag_moves_after_the_first_pull(
    site: Site, tmp_path: Path, is_deleted: bool
) -> None:
    """The first job of the batch resolves the tag on n2, and holds back the gang."""
    name = f"gang{int(is_deleted)}"
    first, common = site.push(name, "one"), {"image": f"{site.address}/{name}:dev", "cwd": str(tmp_path)}
    site.only("both")
    gate = {"command": ["sh", "-c", "touch up; until [ -e go ]; do sleep 0.1; done"], "requires": {"node": "n2"}}
    gang = {"command": ["sh", "-c", "cp /etc/marker $P2P_ATTEMPT.$P2P_NODE_ID"], "nodes": 2, "depends_on": ["#0"]}
    jobs = [common | gate, common | gang | {"max_attempts": 1}]
    _, job = site.node.request("POST", "/jobs", {"jobs": jobs})[1]["ids"]
    wait_until((tmp_path / "up").exists)
    second = site.push(name, "two")
    if is_deleted:
        registry.delete(site.storage, name, first)
    (tmp_path / "go").touch()
    record = site.node.wait_for(job, "completed", "failed")
    assert (record["state"], record["image_digest"]) == ("completed", second if is_deleted else first), record["error"]
    seen = [file.read_text() for file in tmp_path.glob(f"{record['attempt']}.*")]
    assert seen == [f"{name} {'two' if is_deleted else 'one'}\n"] * 2
    assert ("no longer has" in str(record["warnings"])) == is_deleted


def test_cache_and_setup_follow_the_tag_through_a_leader_without_an_engine(site: Site, tmp_path: Path) -> None:
    (tmp_path / "note").touch()
    site.only("n4")
    if site.cluster.leader() is not site.node:
        assert site.p2pctl("cluster", "transfer", "--to", "n1").code == 0
    options = ("--image", f"{site.address}/cached:dev", "--cache", "--setup", "cp /etc/marker made")

    def submit() -> Any:
        said = site.p2pctl("submit", "--working-dir", ".", *options, "--", "cat", "made", cwd=tmp_path)
        return None if "took more than" in said.err else [said]

    for version in ("one", "two"):
        site.push("cached", version)
        (said,) = wait_until(submit)
        assert site.ended(said.id)["out"] == f"cached {version}\n", said.err
    (again,) = wait_until(submit)
    assert "now names another image" in said.err and again.id == said.id and "has moved" not in again.err


def test_podman_records_the_registrys_digest_of_an_image_that_it_has_built_and_pushed(
    site: Site, tmp_path: Path
) -> None:
    image, podman = f"{site.address}/built:dev", site.engines["n2"]
    (tmp_path / "layer.tar").write_bytes(registry.busybox_layer({"etc/marker": "built\n"}))
    podman.run("import", str(tmp_path / "layer.tar"), image)
    podman.run("push", f"--digestfile={tmp_path}/digest", image)
    site.only("n2")
    assert site.ended(site.submit(image, "true"))["image_digest"] == (tmp_path / "digest").read_text()


def test_failed_pull_gives_its_cause_first(site: Site) -> None:
    foreign = registry.publish(site.storage, "foreign:single", [registry.busybox_layer()], registry.FOREIGN)
    registry.publish_index(site.storage, "foreign:dev", {registry.FOREIGN: foreign})
    site.only("n4")
    for name, cause in (("absent", "the image was not found: "), ("foreign", "the image is not built for the node's")):
        assert site.node.wait_for(site.submit(name, "true", max_attempts=1), "failed")["error"].startswith(cause)
    record = site.ended(site.submit(f"{site.address}/foreign:single", "true"))
    assert f"another architecture: {registry.FOREIGN}" in record["warnings"][0]


@contextmanager
def stalling(address: str, flows: threading.Event) -> Iterator[str]:
    """Yields the address of a mirror that sends only the first megabyte of a response unless `flows` is set."""

    class Mirror(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            request = urllib.request.Request(f"http://{address}{self.path}", method=self.command)
            request.add_header("Accept", ", ".join(self.headers.get_all("Accept", [])))
            with suppress(OSError), urllib.request.urlopen(request) as response:
                self.send_response(200)
                for name, value in response.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read(1_000_000))
                if rest := response.read():
                    flows.wait()
                    self.wfile.write(rest)

        do_HEAD = do_GET

        def log_message(self, *_: Any) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            flows.set()
            server.shutdown()


def test_slow_pull_shows_its_progress_and_does_not_hide_a_moved_tag(site: Site) -> None:
    site.only("n4")
    with stalling(site.address, flows := threading.Event()) as mirror:
        site.push("slow", "one")
        job = site.submit(f"{mirror}/slow:dev", "true", cache=True)
        wait_until(lambda: " of 2.1" in site.p2pctl("why", job).out)
        flows.set()
        assert site.ended(job)["state"] == "completed"
        flows.clear()
        site.push("slow", "two")
        (again,) = wait_until(lambda: {site.submit(f"{mirror}/slow:dev", "true", cache=True)} - {job})
        flows.set()
        assert site.ended(again)["state"] == "completed"
