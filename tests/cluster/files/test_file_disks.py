"""Files on the disks of real nodes: a job that writes to its read-only inputs, and a full disk."""

from __future__ import annotations

import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.http.link import Link, LinkRefused, address
from p2p.transfer.sending.upload import upload
from p2p.transfer.tree import Entry, tree_of
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.unit.p2p.transfer.trees import written

ROOM = 50e6  # bytes available for files on each node


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Two nodes that store files. Only the first runs jobs."""
    folder = tmp_path_factory.mktemp("disks")
    settings = {**QUICK, "files": {"disk_share": ROOM / shutil.disk_usage(folder).total}}
    node_flags = {"n2": ["--no-worker"]}
    with ClusterProcesses(folder, 2, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
        yield cluster.start()


def link_to(node: NodeProcess) -> Link:
    return Link(address(node.node_id, node.address, token=None, tls=None))


def test_job_that_modifies_shared_inputs_does_not_affect_the_next(nodes: ClusterProcesses, tmp_path: Path) -> None:
    node = nodes["n1"]
    source = written(tmp_path / "data", {"sub/f": b"as it was", "g": b"g"})
    link = link_to(node)
    upload(link, source)
    while not link.post(f"/trees/{source.tree.root}/keep?copies=2")["done"]:
        pass  # each request is a long poll
    link.close()
    tree = {"root": source.tree.root, "size": source.tree.size, "files": source.tree.files}
    assert node.request("POST", "/files", {"name": "data", **tree})[0] == 200
    writes = "chmod u+w data/ data/sub data/sub/f; echo changed > data/sub/f; touch data/more; cat data/sub/f"
    reads = "ls data data/sub; cat data/sub/f"
    for script, seen in ((writes, "changed\n"), (reads, "data:\ng\nsub\n\ndata/sub:\nf\nas it was")):
        job = node.submit(command=["sh", "-c", script], inputs=["data"])
        record = node.wait_for(job, "completed", "failed")
        assert record["state"] == "completed", record["error"]
        assert [step["state"] for step in record["history"]] == ["pending", "claimed", "running", "completed"]
        assert node.request("GET", f"/jobs/{job}/logs")[1] == seen


def test_upload_without_free_space_is_rejected_before_any_data_is_sent(nodes: ClusterProcesses) -> None:
    chunks = bytes(32) * 25
    tree = tree_of([Entry(b"large", stat.S_IFREG | 0o644, 100 << 20, chunks)])
    link = link_to(nodes["n1"])
    with pytest.raises(LinkRefused, match=r"no room for 104\.9 MB of files on this node: .* are free") as refused:
        link.post("/trees", tree.raw)
    link.close()
    assert refused.value.status == 507


def test_earlier_snapshots_give_way_to_the_copy_of_a_new_one(nodes: ClusterProcesses) -> None:
    """Each attempt overwrites the model, and a node has room for two of them."""
    node = nodes["n1"]
    script = f"head -c {int(ROOM * 0.4)} /dev/urandom > model; touch $P2P_JOB_DIR/saved; sleep 1000"
    job = node.submit(command=["sh", "-c", script], outputs=["model"])
    for attempt in (1, 2, 3):
        wait_until((node.data / "jobs" / f"{job}.{attempt}" / "saved").exists)
        node.wait_for(job, "running")
        assert node.request("POST", f"/jobs/{job}/{'release' if attempt < 3 else 'cancel'}")[0] == 200
    wait_until(lambda: node.job(job)["outputs"])
    wait_until(lambda: node.request("GET", f"/jobs/{job}/files")[1]["left"][0]["nodes"] == ["n1", "n2"])
    status, problem = node.request("GET", f"/jobs/{job}/files?attempt=1")
    assert (status, "was dropped, because space was needed on n" in problem["detail"]) == (404, True)
    assert node.request("GET", f"/jobs/{job}/files?attempt=2")[1]["files"][0]["path"] == "model"
