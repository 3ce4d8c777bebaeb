"""Sparse files pass through real nodes with their holes, also while a release that fills holes is among them."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.transfer.content import CHUNK_BYTES
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses
from tests.support.platforms.builds import LATEST_RELEASE, node_prefix
from tests.support.sparse_files import contents, disk_bytes, sparse_folder

LITTLE_BYTES = 400_000


def test_terabyte_map_is_uploaded_copied_given_to_a_job_and_fetched(tmp_path: Path) -> None:
    source = sparse_folder(tmp_path / "source")
    with ClusterProcesses(tmp_path, 2, flags=["--no-populate"]) as cluster:
        node = cluster.start().leader()
        assert p2pctl("files", "put", source, "data", "--json", via=node).json["sent"] < LITTLE_BYTES
        script = 'echo more >> data/map && cp data/* "$P2P_OUTPUT_DIR"'
        job = node.submit(command=["sh", "-c", f'cd "$P2P_INPUT_DIR" && {script}'], inputs={"data": "data"})
        node.wait_for(job, "completed")
        p2pctl("fetch", job, tmp_path / "back", via=node)
        assert all(disk_bytes(node.data / "files" / "objects") < LITTLE_BYTES for node in cluster.all)
    with (source / "map").open("a") as file:
        file.write("more\n")
    assert contents(tmp_path / "back") == contents(source) and disk_bytes(tmp_path / "back") < LITTLE_BYTES


@pytest.mark.campaign("variants")
def test_sparse_files_pass_to_and_from_an_older_release(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2) as cluster:
        cluster["n1"].prefix = node_prefix(LATEST_RELEASE, tmp_path / "old")
        old, new = cluster.start().all
        cluster.leader()
        for chunks, (first, second) in enumerate([(old, new), (new, old)], 1):
            source = sparse_folder(tmp_path / f"source-{chunks}", map_bytes=6 * CHUNK_BYTES + chunks, chunks=chunks)
            p2pctl("files", "put", source, f"data-{chunks}", via=first)
            p2pctl("files", "get", f"data-{chunks}", back := tmp_path / f"back-{chunks}", via=second)
            assert contents(back) == contents(source) and disk_bytes(back) < LITTLE_BYTES
        assert 0 < disk_bytes(new.data / "files" / "objects") < LITTLE_BYTES
