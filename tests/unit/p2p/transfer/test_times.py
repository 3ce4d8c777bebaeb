"""The encoding of a tree's modification times."""

from __future__ import annotations

import base64

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.jobs.values import file_times
from p2p.transfer import times
from p2p.transfer.tree import tree_of
from tests.unit.p2p.transfer.trees import folder, link

TREE = tree_of([folder(b"a"), link(b"b", b"a")])


@given(st.lists(st.integers(0, times.LAST_NS), min_size=1, max_size=200))
def test_times_are_decoded_exactly_and_their_text_is_valid(values):
    wanted = {b"%d" % number: value for number, value in enumerate(values)}
    tree = tree_of(map(folder, wanted))
    raw = times.pack(tree, wanted)
    assert times.unpack(tree, raw) == wanted
    if (text := times.as_text(raw)) is not None:
        assert times.from_text(tree, file_times.valid(text)) == wanted


def test_time_that_is_out_of_range_is_clamped():
    raw = times.pack(TREE, {b"a": -5, b"b": 1 << 70})
    assert times.unpack(TREE, raw) == {b"a": 0, b"b": times.LAST_NS}


@pytest.mark.parametrize(
    "value",
    [[], [1, 5], [1, 5, 5, 5], [2, 5, 5], [1, 5, -6], [1, 1 << 62, 1 << 62], [1, 5, 0.5], [1, 5, [5]], 7, None, "abc"],
    ids=str,
)
def test_invalid_times_are_no_times(value):
    assert times.from_text(TREE, base64.b64encode(msgpack.packb(value)).decode()) == {}


@given(st.binary() | st.text())
def test_any_input_is_decoded_without_an_error(value):
    found = times.unpack(TREE, value) if isinstance(value, bytes) else times.from_text(TREE, value)
    assert len(found) in (0, 2)


def test_folder_has_the_time_of_its_newest_entry():
    found = times.of_folders({b"a/b/new": 9, b"a/old": 0, b"c/d/e": 0, b"top": 5})
    assert found == {b"": 9, b"a": 9, b"a/b": 9, b"c": 0, b"c/d": 0}
    assert times.of_folders({b"": 5}) == {}
