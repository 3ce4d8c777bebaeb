"""A node without orjson writes and reads the same JSON as one that has it."""

from __future__ import annotations

import json
import runpy
import sys

import pytest

from config import fast_json, json_text

VALUES = [
    {"command": ["python", "-c", 'print("a\\b\n\t\0\x7f/")'], "name": "größe 😀", "array": None, "cache": True},
    [0, -1, 2**63, 2**70, 1.0, -0.0, 0.1, 1e-7, 0.00001, 5e-324, 1.7976931348623157e308],
    [0.0, 1e-7, 0.00001, float("nan"), float("-inf"), ("a", 1)],
    {"lone": "\ud800", "\udc00": 1},
    {1: [2], 3: {}},
    [json_text.LiteralFloat("1.10")],
]


@pytest.fixture
def without_orjson(monkeypatch):
    """Call it to switch to the other library."""

    def switch():
        monkeypatch.setitem(sys.modules, "orjson", None)
        functions = runpy.run_path(fast_json.__file__)
        for name in fast_json.__annotations__:
            monkeypatch.setattr(fast_json, name, functions[name])

    return switch


@pytest.mark.parametrize("value", VALUES, ids=["spec", "numbers", "not finite", "surrogates", "keys", "notation"])
def test_both_libraries_write_the_same_json(value, without_orjson):
    usual = json_text.compact(value)
    without_orjson()
    other = json_text.compact(value)
    if 2**70 not in value:  # orjson leaves those to `json`, which writes small floats in another way
        assert other == usual
    assert json_text.read(usual) == json_text.read(other.decode()) == json.loads(usual)


def test_fingerprint_depends_on_types_and_not_on_identity(without_orjson):
    without_orjson()
    assert len({fast_json.fingerprint({"a": value}) for value in (1, 1.0, True, "1")}) == 4
    shared = ["word"]
    assert fast_json.fingerprint([shared, shared]) == fast_json.fingerprint(json.loads('[["word"], ["word"]]'))
    with pytest.raises(fast_json.ERRORS):
        fast_json.fingerprint({"a": json_text.LiteralFloat("1.10")})
