"""The syntax of ``hf://`` URLs."""

from __future__ import annotations

import pytest

from config.urls import MAX_NAME_BYTES, default_path
from coordination.jobs.field_types import inputs_by_path
from p2p.worker.inputs import hub_urls

FILES = ["a.bin", "a.json", "b1.txt", "b[1].txt", "in/a.bin", "in/deep/a.json", "inner/a.bin"]


@pytest.mark.parametrize(
    ("path", "inside", "selected"),
    [
        ("in", "in", "in/a.bin in/deep/a.json"),
        ("*.bin", "", "a.bin"),
        ("**/*.json", "", "a.json in/deep/a.json"),
        ("in/**", "in", "in/a.bin in/deep/a.json"),
        ("*/**/a.bin", "", "in/a.bin inner/a.bin"),
        ("{*.{bin,absent},in/*}", "", "a.bin in/a.bin"),
        ("b[0-9].txt", "", "b1.txt"),
        ("b[1].txt", "b[1].txt", "b[1].txt"),
        ("*.{bin", "", ""),
    ],
)
def test_path_selects_files_as_in_a_shell_unless_it_exists(path, inside, selected):
    assert hub_urls.select(path, FILES) == (inside, selected.split())


def test_number_of_alternatives_is_limited():
    with pytest.raises(ValueError, match="more than 256 alternatives"):
        hub_urls.select("{a,b}" * 100, FILES)


def test_list_of_inputs_is_not_split_inside_a_pattern():
    url = "hf://org/model/{*.{json,txt},in/*}"
    assert list(inputs_by_path(f"a, {url},b").values()) == ["a", url, "b"]


def test_long_patterns_get_distinct_valid_folder_names():
    names = {default_path(f"hf://org/model/{'é' * 200}{end}") for end in "ab"}
    assert [len(name.encode()) <= MAX_NAME_BYTES for name in names] == [True, True]
