"""What real nodes do when the download of an ``hf://`` input fails, or its repository changes."""

from __future__ import annotations

import os

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, wait_until
from tests.support.servers.hub import Hub

pytestmark = pytest.mark.campaign("libraries")


@pytest.fixture(scope="module")
def hub():
    with Hub() as hub:
        yield hub


@pytest.fixture(scope="module")
def node(hub, tmp_path_factory):
    """One of three."""
    with ClusterProcesses(tmp_path_factory.mktemp("hub"), 3, flags=["--no-populate"]) as cluster:
        for member in cluster.all:
            member.environment = hub.variables | {"XDG_CACHE_HOME": f"{member.folder}/host-cache"}
        cluster.start()
        first = cluster.all[0]
        wait_until(lambda: len(first.request("GET", "/nodes")[1].get("nodes", ())) == 3)
        yield first


def finish(node, url, *options):
    job = p2pctl("submit", "--input", url, *options, "--", "true", via=node).id
    return node.wait_for(job, "completed", "failed")


def test_mistyped_name_fails_in_one_attempt(node):
    record = finish(node, "hf://org/mistyped")
    assert (record["reason"], record["attempt"]) == ("input_not_found", 1)
    assert record["error"].count("Check the spelling") == 1


def test_no_node_downloads_a_finished_shard_again(node, hub):
    shards = {f"{number}.safetensors": os.urandom(5_000_000) for number in range(4)}
    hub.push("org/model", shards | {"README.md": b"first"})
    hub.broken.add("3.safetensors")
    assert finish(node, "hf://org/model", "--node", "n1", "--max-attempts", 1)["reason"] == "files_missing"
    hub.broken.clear()
    hub.push("org/model", shards | {"README.md": b"other"})
    assert finish(node, "hf://org/model", "--node", "n2")["state"] == "completed"
    assert hub.downloads == dict.fromkeys(shards, 1) | {"README.md": 2}
