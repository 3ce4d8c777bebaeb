"""Parsing of hand-written JSON."""

from __future__ import annotations

import json
from typing import Any

import pytest

from config import json_text


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ('{"a": 1}', [(1, {"a": 1})]),
        ('{"a": 1}\n\n{"a": 2}\n', [(1, {"a": 1}), (3, {"a": 2})]),
        ('{"a": 1},\n{"a": 2},', [(1, {"a": 1}), (2, {"a": 2})]),
        ('{"v": 1.10, "lr": 1e-4, "x": 1.5, "n": NaN}', [(1, {"v": "1.10", "lr": "1e-4", "x": 1.5, "n": "NaN"})]),
        (" \n", []),
    ],
    ids=["one", "lines", "commas between", "numbers as they are written", "nothing"],
)
def test_a_file_has_one_value_or_several(text: str, values: list[Any]) -> None:
    assert json_text.several(text) == values


def test_duplicate_key_is_rejected() -> None:
    with pytest.raises(json_text.DuplicateKey, match="the key `b` is there twice"):
        json_text.several('{"a": {"b": 1, "b": 1}}')


def test_json_lines_error_names_the_invalid_line() -> None:
    with pytest.raises(json.JSONDecodeError) as error:
        json_text.several('{"a": 1}\n{"a": [1\n{"a": 3}\n')
    assert error.value.lineno == 2


def test_comments_and_trailing_commas_are_blanked_in_place() -> None:
    text = '// "a"\n[ # one\n{"u": "http://x /* # ,]\\"//", /* b\nb */ "k": [1, 2, ], },\n]'
    bare = json_text.bare(text)
    assert json.loads(bare) == [{"u": 'http://x /* # ,]"//', "k": [1, 2]}]
    assert [len(line) for line in bare.split("\n")] == [len(line) for line in text.split("\n")]
