"""``p2pctl keep`` and the record of a fetch, against a real node."""

from __future__ import annotations

from pathlib import Path

from p2p.client.client import Client
from tests.inside import p2pctl
from tests.nodes import NodeProcess

WRITE = ("--cpus", "0.1", "--", "sh", "-c", 'echo 1 > "$P2P_OUTPUT_DIR/a"; echo 2 > "$P2P_OUTPUT_DIR/b"')


def test_pins_and_complete_fetches_are_recorded(running_node: NodeProcess, tmp_path: Path) -> None:
    node = running_node
    job, other = (p2pctl("submit", *WRITE, via=node).id for _ in range(2))
    assert p2pctl("keep", job, via=node).out == f"{job} is pinned\n"
    p2pctl("wait", job, other, via=node)
    assert "never deleted automatically" in p2pctl("job", job, via=node).out
    assert p2pctl("keep", "--undo", job, via=node).out == f"{job} is unpinned\n"
    p2pctl("fetch", job, tmp_path / "cli", "--include", "a", via=node)
    assert not {"pinned", "fetched_at"} & p2pctl("job", job, "--json", via=node).json.keys()
    p2pctl("fetch", job, tmp_path / "cli", via=node)
    Client(node.url).fetch(other, tmp_path / "client")
    for id in (job, other):
        assert "fetched_at" in p2pctl("job", id, "--json", via=node).json
