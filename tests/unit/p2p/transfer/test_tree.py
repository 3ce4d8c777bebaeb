"""Validation of untrusted file lists: entries that could write outside the folder are rejected by name."""

from __future__ import annotations

import errno
import os
import stat
import weakref
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.transfer.content import DIGEST_BYTES
from p2p.transfer.parts import BadParts, Parts, batches, ranges
from p2p.transfer.tree import VERSION, BadTree, Entry, decode, tree_of
from tests.unit.p2p.transfer.trees import LARGE, file, folder, link


def sent(*entries: tuple[object, ...]) -> bytes:
    return msgpack.packb([VERSION, [tuple(entry) for entry in entries]])


@pytest.mark.parametrize(
    ("entries", "named"),
    [
        ([file(b"../up")], "'../up'"),
        ([file(b"/etc/passwd")], "'/etc/passwd'"),
        ([file(b"a/../../up")], "'a/../../up'"),
        ([file(b"a//b")], "'a//b'"),
        ([file(b"./a")], "'./a'"),
        ([file(b"a\0b")], "is not a path"),
        ([file(b""), file(b"b")], "''"),
        ([link(b"l", b"/etc")], "'l' is a link to '/etc'"),
        ([link(b"l", b"..")], "'l' is a link to '..'"),
        ([link(b"a/l", b"../../up")], "'a/l' is a link"),
        ([link(b"l", b"a/../..")], "'l' is a link"),
        ([link(b"l", b"")], "'l' is a link"),
        ([link(b"l", b"a"), file(b"l/passwd")], "below 'l'"),
        ([file(b"f"), file(b"f-"), file(b"f/g")], "below 'f'"),
        ([folder(b"d"), file(b"d/f")], "below 'd'"),
        ([folder(b"d")._replace(mode=stat.S_IFIFO | 0o644)], "'d' is neither"),
        ([file(b"f", mode=0o4755)], "'f' is neither"),
        ([file(b"f")._replace(size=0)], "'f' has the wrong number"),
        ([file(b"f")._replace(content=b"short")], "'f' has the wrong number"),
        ([folder(b"d")._replace(size=7)], "'d' has a size"),
        ([file(b"n" * 256)], "too long"),
        ([file(b"/".join([b"d"] * 300))], "below more than"),
        ([link(b"", b"a")], "empty path"),
        ([file(b"b"), file(b"a")], "not in order"),
        ([file(b"a"), file(b"a")], "twice"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_escaping_or_inconsistent_list_is_rejected_by_name(entries: list[Entry], named: str) -> None:
    with pytest.raises(BadTree) as refused:
        decode(sent(*entries))
    assert named in str(refused.value)


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"\xc1",
        b"\x93" * 2_000,
        msgpack.packb({}),
        msgpack.packb([VERSION + 1, []]),
        msgpack.packb([VERSION, [[b"f"]]]),
        msgpack.packb([VERSION, {b"f": 1}]),
        msgpack.packb([VERSION, [["text", 0o100644, 0, b""]]]),
        msgpack.packb([VERSION, [[b"f", -1, 0, b""]]]),
        msgpack.packb([VERSION, [[b"f", 2**63, 0, b""]]]),
        msgpack.packb([VERSION, [[b"f", 0o100644, 2**64 - 1, b""]]]),
        msgpack.packb([VERSION, []]) + b"more",
    ],
)
def test_malformed_list_raises_bad_tree(raw: bytes) -> None:
    with pytest.raises(BadTree):
        decode(raw)


@given(st.recursive(st.integers() | st.binary() | st.none(), lambda inner: st.lists(inner, max_size=5), max_leaves=20))
def test_arbitrary_message_round_trips_or_raises_bad_tree(value: object) -> None:
    try:
        raw = msgpack.packb([VERSION, value])
    except OverflowError:
        return
    try:
        assert decode(raw).raw == raw
    except BadTree:
        pass


NAMES = st.sampled_from([b"a", b"b", b"..", b".", b"", b"a b", b"\n", b"\xff", b"a-"])
PATHS = st.lists(NAMES, min_size=1, max_size=4).map(b"/".join)
ENTRIES = st.one_of(st.builds(file, PATHS), st.builds(folder, PATHS), st.builds(link, PATHS, PATHS))


def _leads_in_circles(link: Path) -> bool:
    """Return whether the link is a loop. The kernel cannot follow it, and `realpath` gives an arbitrary result."""
    try:
        link.stat()
    except OSError as error:
        return error.errno == errno.ELOOP
    return False


@given(st.lists(ENTRIES, max_size=6))
def test_links_of_an_accepted_tree_resolve_inside_the_folder(
    tmp_path_factory: pytest.TempPathFactory, entries: list[Entry]
) -> None:
    try:
        tree = tree_of(entries)
    except BadTree:
        return
    assert decode(tree.raw) == tree
    assert all(first.path < second.path for first, second in pairwise(tree.entries))
    top = tmp_path_factory.mktemp("tree") / "inside"
    top.mkdir()
    for entry in tree.entries:
        path = top / os.fsdecode(entry.path or b"single")
        path.parent.mkdir(parents=True, exist_ok=True)
        if entry.is_link:
            path.symlink_to(os.fsdecode(entry.content))
        elif entry.is_file:
            path.write_bytes(b"x")
        else:
            path.mkdir()
    for entry in tree.entries:
        if entry.is_link and not _leads_in_circles(top / os.fsdecode(entry.path)):
            assert Path(os.path.realpath(top / os.fsdecode(entry.path))).is_relative_to(top)


def test_roots_are_equal_exactly_for_equal_folders() -> None:
    tree = tree_of([file(b"b"), file(b"a")])
    assert tree.root == tree_of([file(b"a"), file(b"b")]).root
    others = [[file(b"a")], [file(b"a"), file(b"b", b"y")], [file(b"a"), file(b"b", mode=0o755)]]
    assert len({tree.root, *(tree_of(entries).root for entries in others)}) == 4


def test_a_large_file_cannot_be_given_the_id_of_a_small_one() -> None:
    large = file(b"large", LARGE)
    forged = file(b"small", large.content)  # a small file whose bytes are the digests of the large one
    assert len(large.content) == 3 * DIGEST_BYTES
    assert large.object != forged.object


@given(st.sets(st.integers(0, 4)), st.integers(1, 10 << 20), st.integers(1, 3))
def test_part_ranges_round_trip_and_batches_cover_all_parts(wanted: set[int], size: int, spans: int) -> None:
    parts = Parts(tree_of([file(b"a", LARGE), file(b"b", LARGE), file(b"c", b"small"), file(b"d"), file(b"e", b"")]))
    assert len(parts) == 5  # equal files count once, and empty ones have no parts
    numbers = sorted(wanted)
    if numbers:
        assert parts.parse(ranges(numbers)) == numbers
    batched = list(batches(parts, numbers, size=size, spans=spans))
    assert [number for batch in batched for number in batch] == numbers
    assert all(ranges(batch).count(",") < spans for batch in batched)


@pytest.mark.parametrize(
    "text", ["", "5", "0-5", "1-0", "1,0", "0,0", "0-1,1", "-1", "a", "0,", "9" * 400, " 1", "1\n", "²"]
)
def test_invalid_part_ranges_are_rejected(text: str) -> None:
    with pytest.raises(BadParts):
        Parts(tree_of([file(b"a", LARGE), file(b"b", b"y"), file(b"c", b"z")])).parse(text)


def test_threads_share_a_large_tree_while_it_is_in_use() -> None:
    raw = tree_of(Entry(b"%040d" % number, stat.S_IFREG | 0o644, 0, b"") for number in range(2_000)).raw
    with ThreadPoolExecutor(8) as threads:
        trees = list(threads.map(decode, [raw] * 8))
    assert len(set(map(id, trees))) == 1 and len(trees[0].entries) == 2_000
    unused = weakref.ref(trees[0])
    del trees
    assert unused() is None
