"""Fetched files have the modification times with which they were stored."""

from __future__ import annotations

import pytest

from p2p.transfer import times
from p2p.transfer.download import fetch_tree
from p2p.transfer.fetching import folder_changes, stored_times
from tests.unit.p2p.transfer.fetching.test_landing import AT, TREE, laptop  # noqa: F401 - a fixture

# ruff: noqa: F811 - a fixture
MILLISECOND = 1_000_000
OLD = 1_600_000_000_123_456_789


def text_for(laptop, files, first=OLD):
    """The entries are 1 ms apart."""
    tree = fetch_tree(laptop.node.add(files)["root"], [laptop.node.address])
    raw = times.pack(tree, {entry.path: first + number * MILLISECOND for number, entry in enumerate(tree.entries)})
    return times.as_text(raw) or "tree:" + laptop.node.add({"": raw})["root"]


def ages(laptop, *paths):
    return [(laptop.out / path).lstat().st_mtime_ns // MILLISECOND - OLD // MILLISECOND for path in paths]


@pytest.mark.parametrize("exists", [False, True])
def test_files_links_and_folders_get_their_times(laptop, exists):
    if exists:
        laptop.out.mkdir()
    laptop.fetch(TREE, times={0: text_for(laptop, TREE)})
    assert ages(laptop, "a", "below/b", "below", "empty", "link") == [0, 1, 1, 2, 3]


def test_named_files_get_their_exact_times(laptop):
    laptop.fetch(TREE, times={0: text_for(laptop, TREE)}, owner="files net")
    assert (laptop.out / "a").stat().st_mtime_ns == OLD


@pytest.mark.parametrize("rank_folders", [False, True])
def test_result_corrects_the_times_of_files_that_came_from_a_snapshot(laptop, rank_folders):
    laptop.fetch(TREE, rank_folders=rank_folders)
    laptop.fetch(TREE, times={0: text_for(laptop, TREE)}, rank_folders=rank_folders)
    assert ages(laptop, "a", "below/b", "below") == [0, 1, 1]
    assert not rank_folders or ages(laptop, "rank-0/below/b", "rank-0/below") == [1, 1]


def test_equal_file_of_the_user_keeps_its_time(laptop):
    laptop.out.mkdir()
    (laptop.out / "a").write_bytes(b"one")
    laptop.fetch(TREE, times={0: text_for(laptop, TREE)})
    assert ages(laptop, "a")[0] > 1_000


@pytest.mark.parametrize("owner", ["", "job"])
def test_other_content_with_the_same_time_and_size_is_not_taken_for_fetched(laptop, owner):
    for files in ({"a": b"one"}, {"a": b"two"}):
        landed = laptop.fetch(files, times={0: text_for(laptop, files)}, owner=owner)
    assert (laptop.files(), landed.differing) == (({"a": b"two"}, ()) if owner else ({"a": b"one"}, ("a",)))


def test_result_of_a_first_attempt_is_recognized_without_reading_it(laptop, monkeypatch):
    options = {"times": {0: text_for(laptop, TREE)}, "is_first": True}
    laptop.fetch(TREE, **options)
    monkeypatch.delattr(folder_changes, "hash_file")
    assert not laptop.fetch(TREE, **options).is_new


def test_each_rank_has_its_own_times(laptop):
    ranks = {"f": b"zero"}, {"f": b"one"}
    laptop.fetch(*ranks, times={0: text_for(laptop, ranks[0]), 1: text_for(laptop, ranks[1], OLD + 7 * MILLISECOND)})
    assert ages(laptop, "f", "rank-1/f") == [0, 7]


def test_times_of_many_files_are_downloaded(laptop):
    files = {f"{number:03}": b"x" for number in range(300)}
    text = text_for(laptop, files)
    assert text.startswith("tree:")
    laptop.fetch(files, times={0: text})
    assert ages(laptop, *files) == list(range(300))


@pytest.mark.parametrize("text", ["AAAA", "?", "tree:" + "0" * 64, 7])
def test_files_arrive_with_a_warning_if_their_times_are_unusable(laptop, text):
    assert laptop.fetch(TREE, times={0: text}, made_at=AT).warnings == (stored_times.WARNING,)
    assert laptop.files() == TREE and int((laptop.out / "a").stat().st_mtime) == int(AT)
