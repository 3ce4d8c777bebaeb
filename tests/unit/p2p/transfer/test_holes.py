"""Finding, hashing and writing the holes of sparse files."""

import errno
import os
import random
import sys

import pytest

from p2p.system import syscalls
from p2p.transfer import content
from p2p.transfer.content import CHUNK_BYTES, digest_of, hash_file
from p2p.transfer.holes import (
    BLOCK_BYTES,
    copy_data,
    data_bytes,
    data_ranges,
    is_hole,
    may_have_holes,
    write_sparse,
    zero_digest,
)


@pytest.fixture
def handle(tmp_path):
    with (tmp_path / "file").open("w+b") as file:
        yield file.fileno()


def test_data_ranges_lie_within_the_bounds_and_keep_the_position(handle):
    os.pwrite(handle, b"x" * 2 * BLOCK_BYTES, 1 << 20)
    os.ftruncate(handle, 1 << 30)
    assert list(data_ranges(handle, 0, 1 << 30)) == [(1 << 20, (1 << 20) + 2 * BLOCK_BYTES)]
    assert list(data_ranges(handle, (1 << 20) + 1, (1 << 20) + 9)) == [((1 << 20) + 1, (1 << 20) + 9)]
    assert list(data_ranges(handle, 0, 1 << 20)) == []
    assert data_bytes(handle, 1 << 30) == 2 * BLOCK_BYTES
    assert os.lseek(handle, 0, os.SEEK_CUR) == 0


def test_everything_is_data_where_holes_cannot_be_found(handle, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.EINVAL, "Invalid argument")

    os.ftruncate(handle, 1 << 20)
    monkeypatch.setattr(os, "lseek", unsupported)
    assert list(data_ranges(handle, 5, 1 << 20)) == [(5, 1 << 20)]


@pytest.mark.parametrize("case", ["dense", "darwin", "FUSE", "ZFS"])
def test_holes_are_sought_only_where_the_answer_is_reliable_and_cheap(handle, tmp_path, monkeypatch, case):
    size = 2 << 20
    os.pwrite(handle, b"x" * (size if case == "dense" else 100), 0)
    os.ftruncate(handle, size)
    kind = {"FUSE": 0x65735546, "ZFS": 0x2FC12FC1}.get(case, 0xEF53)
    with (tmp_path / "copy").open("wb") as copy, monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin" if case == "darwin" else "linux")
        patch.setattr(syscalls, "file_system_type", lambda handle: kind)
        patch.delattr(os, "lseek")
        assert list(data_ranges(handle, 5, size)) == [(5, size)]
        assert not is_hole(handle, 1 << 20, BLOCK_BYTES)
        copy_data(handle, copy.fileno(), 0, size)
    assert (tmp_path / "copy").read_bytes() == os.pread(handle, size, 0)
    assert may_have_holes((tmp_path / "copy").stat()) == (case != "dense")


@pytest.mark.parametrize("seed", range(8))
def test_holes_do_not_change_digests(handle, seed):
    draw = random.Random(seed)
    size = draw.randrange(1, 6) * CHUNK_BYTES + draw.choice([0, 1, 70_000])
    for _ in range(draw.randrange(4)):
        near_boundary = draw.randrange(1, 6) * CHUNK_BYTES - draw.choice([0, 10, 1 << 20])
        os.pwrite(handle, draw.randbytes(draw.choice([1, 9000, CHUNK_BYTES + 1])), near_boundary)
    os.ftruncate(handle, size)
    digests = [digest_of(os.pread(handle, CHUNK_BYTES, offset)) for offset in range(0, size, CHUNK_BYTES)]
    assert hash_file(handle) == (size, b"".join(digests))


def test_hashing_does_not_read_holes(handle, monkeypatch):
    lengths = []
    monkeypatch.setattr(content, "pread", lambda *given: lengths.append(len(data := os.pread(*given))) or data)
    os.pwrite(handle, b"x", 1 << 29)
    os.ftruncate(handle, 1 << 30)
    size, digests = hash_file(handle)
    assert size == 1 << 30 and digests.count(zero_digest(CHUNK_BYTES)) == 255
    assert sum(lengths) <= CHUNK_BYTES + BLOCK_BYTES


@pytest.mark.parametrize("offset", [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES])
@pytest.mark.parametrize(
    "data", [b"", b"\0", b"a", b"\0a", b"a" + bytes(99_999) + b"b", bytes(99_999) + b"b" + bytes(99_999)], ids=len
)
def test_sparse_write_keeps_the_content_and_skips_zeros(handle, data, offset):
    os.ftruncate(handle, offset + len(data))
    write_sparse(handle, data, offset)
    assert os.pread(handle, 1 << 20, 0) == bytes(offset) + data
    assert os.fstat(handle).st_blocks * 512 == BLOCK_BYTES * (len(data) - data.count(0))
