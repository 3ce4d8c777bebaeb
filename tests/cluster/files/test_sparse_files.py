"""Sparse files pass through real nodes with their holes."""

from __future__ import annotations

from pathlib import Path

from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses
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
