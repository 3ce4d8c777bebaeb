"""Uploads of a large file that has changed in part, against a real node."""

from __future__ import annotations

import random
from pathlib import Path

from p2p.transfer.content import CHUNK_BYTES
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess


def test_upload_sends_only_the_changed_part(running_node: NodeProcess, tmp_path: Path) -> None:
    frozen = random.Random(1).randbytes(2 * CHUNK_BYTES)
    sent = []
    for step in (b"1", b"2"):
        (tmp_path / "model").write_bytes(frozen + step * 100)
        sent.append(p2pctl("files", "put", tmp_path / "model", "model", "--json", via=running_node).json["sent"])
    assert sent == [len(frozen) + 100, 100]
    p2pctl("files", "get", "model", tmp_path / "back", via=running_node)
    assert (tmp_path / "back").read_bytes() == frozen + b"2" * 100
