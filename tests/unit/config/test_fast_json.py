"""The JSON that nodes store, and the comparison of requests."""

from __future__ import annotations

import json

import pytest

from config import fast_json, json_text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"a": ['"\\\n\0\x7f/', None, True]}, b'{"a":["\\"\\\\\\n\\u0000\x7f/",null,true]}'),
        ([2**63, 1.0, -0.0, 1e-7, 0.00001], b"[9223372036854775808,1.0,-0.0,1e-7,0.00001]"),
        ([float("nan"), float("-inf")], b"[null,null]"),
        (["größe 😀", 1e-7], rb'["gr\u00f6\u00dfe \ud83d\ude00",1e-07]'),
        ({"\udc00": "\ud800"}, rb'{"\udc00":"\ud800"}'),
        ({1: (json_text.LiteralFloat("1.10"), 2**70 + 1)}, b'{"1":[1.1,1180591620717411303425]}'),
    ],
    ids=["escapes", "numbers", "not finite", "not ASCII", "surrogates", "other types"],
)
def test_stored_json_keeps_its_bytes_and_its_values(value, text):
    assert json_text.compact(value) == text
    assert json_text.read(text) == json_text.read(text.decode()) == json.loads(text)


def test_fingerprint_depends_on_types_and_not_on_identity():
    assert len({fast_json.fingerprint({"a": value}) for value in (1, 1.0, True, "1")}) == 4
    shared = ["word"]
    assert fast_json.fingerprint([shared, shared]) == fast_json.fingerprint(json.loads('[["word"], ["word"]]'))
    with pytest.raises(fast_json.ERRORS):
        fast_json.fingerprint({"a": json_text.LiteralFloat("1.10")})
