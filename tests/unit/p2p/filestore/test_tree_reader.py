"""A stored tree as a tar archive, compared with what GNU tar unpacks."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from random import Random

from p2p.filestore.fetching.tree_reader import MOST_PIECES, TreeReader
from p2p.filestore.storing.store import Store
from p2p.transfer import tar_layout
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.sending.scan import scan

ODD_NAMES = ("two\nlines", "データ/重み.bin", "-rf", os.fsdecode(b"\xff\xfe"), "/".join(["long" * 50] * 3))
SIZES = (0, 1, 511, 512, 513, CHUNK_BYTES, CHUNK_BYTES + 1)


def test_archive_has_its_announced_size_unpacks_to_the_tree_and_can_be_read_in_any_range(tmp_path: Path) -> None:
    rng, folder, unpacked = Random(1), tmp_path / "model", tmp_path / "unpacked"
    contents = {name: name.encode(errors="replace") for name in ODD_NAMES}
    contents |= {f"size-{size}": rng.randbytes(size) for size in SIZES}
    contents |= {f"small/{number}": bytes([number % 7]) for number in range(MOST_PIECES // 2)}
    for name, data in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)
    (folder / "empty").mkdir()
    (folder / "link").symlink_to(ODD_NAMES[-1])
    (folder / "-rf").chmod(0o755)
    scanned, store = scan(folder), Store(tmp_path / "files")
    store.add(scanned.tree, scanned.files, link=False)
    reader = TreeReader(scanned.tree.root, store, [])
    segments = list(tar_layout.segments(reader.tree, 1_700_000_000))
    size = sum(map(tar_layout.length_of, segments))

    whole = b"".join(reader.stream(segments, 0, size + 1))

    assert len(whole) == size
    unpacked.mkdir()
    assert subprocess.run(["tar", "xpC", unpacked], input=whole, capture_output=True, check=True).stderr == b""
    assert scan(unpacked).tree == scanned.tree
    for _ in range(10):
        begin, end = sorted(rng.randrange(size) for _ in range(2))
        assert b"".join(reader.stream(segments, begin, end)) == whole[begin:end]
