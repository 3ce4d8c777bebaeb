"""A stored log reads like its original, and a later copy of a growing log shares its segments."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

import pytest

from p2p.filestore.fetching.tree_reader import TreeReader
from p2p.filestore.storing.store import Store
from p2p.runner.logs import StreamCap
from p2p.runner.masking import Mask
from p2p.runner.stream import CapturedStream
from p2p.transfer.download import Unavailable
from p2p.worker.logs import log_trees
from p2p.worker.logs.log_trees import StoredAttempt, TreeWriter, written_in

SEGMENT = 8_192


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Store:
    monkeypatch.setattr(log_trees, "SEGMENT_BYTES", SEGMENT)
    return Store(tmp_path / "files")


def append(path: Path, size: int, rng: Random) -> None:
    with path.open("ab") as file:
        file.write(bytes(rng.choices(b"abcdefg\n", k=size)))


def stored(store: Store, folder: Path, asked: list[int] | None = None, mask: Mask | None = None) -> StoredAttempt:
    with TreeWriter(store) as writer:
        writer.add("j", 1, str(folder), written_in(str(folder)), mask)
        addition = writer.finish(0, ([] if asked is None else asked).append)
    store.add_whole([addition])
    reader = TreeReader(addition.tree.root, store, [])
    return StoredAttempt(reader.tree, "j", 1, reader.content)


def text(stream: CapturedStream, offset: int, end: int) -> bytes:
    return b"".join(chunk for _, chunk in stream.chunks(offset, end))


@pytest.mark.parametrize("holes", [True, False], ids=["hole", "copied"])
def test_a_stored_log_reads_like_the_capped_original(store, tmp_path, holes):
    rng, path = Random(1), tmp_path / "stdout"
    cap, original = StreamCap(str(path), 3 * SEGMENT, holes=holes), CapturedStream(str(path))
    for _ in range(12):
        append(path, rng.choice([1, 100, SEGMENT, 3 * SEGMENT + 7]), rng)
        cap.enforce()
        copy, kept = stored(store, tmp_path).stream("stdout"), original.look()
        offset, lines = rng.randrange(kept.size), rng.randrange(3_000)
        assert copy.look() == kept
        assert text(copy, offset, kept.size) == text(original, offset, kept.size)
        assert copy.last_lines(lines, kept) == original.last_lines(lines, kept)
    assert kept.start > 0


def test_the_next_copy_of_a_growing_log_adds_only_its_end(store, tmp_path):
    rng, asked = Random(1), []
    for size in (20 * SEGMENT + 10, SEGMENT):
        append(tmp_path / "stdout", size, rng)
        stored(store, tmp_path, asked)
    assert asked[0] > 20 * SEGMENT
    assert store.used_bytes - asked[0] == asked[1] < 2 * SEGMENT


def test_secrets_are_masked_in_the_copy_of_a_running_jobs_reports(store, tmp_path):
    (tmp_path / "reports.jsonl").write_text('{"loss": 1, "url": "x?key=hf_value"}\n' * 1_000)
    copy = stored(store, tmp_path, mask=Mask(["hf_value"])).stream("reports.jsonl")
    assert text(copy, *copy.look()) == b'{"loss": 1, "url": "x?key=***"}\n' * 1_000


def test_empty_files_links_and_pipes_are_not_stored(tmp_path):
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "stdout").symlink_to("secret")
    (tmp_path / "stderr").touch()
    os.mkfifo(tmp_path / "reports.jsonl")
    assert written_in(str(tmp_path)) == []


def test_a_corrupt_copy_is_not_read(store, tmp_path):
    (tmp_path / "stdout").write_bytes(b"x" * SEGMENT)
    copy = stored(store, tmp_path).stream("stdout")
    segment = store.object_path(next(id for id, size in store.objects() if size == SEGMENT))
    segment.chmod(0o600)
    segment.write_bytes(b"y" * SEGMENT)
    with pytest.raises(Unavailable, match="damaged"):
        copy.read(0, 1)


def test_only_the_end_of_a_long_log_is_stored(store, tmp_path):
    append(tmp_path / "stdout", 10 * SEGMENT + 5, Random(1))
    with TreeWriter(store, 2 * SEGMENT) as writer:
        assert writer.add("j", 1, str(tmp_path), written_in(str(tmp_path))) == 2 * SEGMENT + 5
