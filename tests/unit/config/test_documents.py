"""Decoding of hand-written files, and YAML parsing without lossy conversions."""

from __future__ import annotations

import json
from typing import Any

import pytest

from config import documents
from config.documents import Unreadable, decode, parse


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "utf-16-le", "utf-32-be"])
def test_any_unicode_encoding_is_read(encoding: str) -> None:
    assert decode("name: Jürgen\r\n".encode(encoding)) == "name: Jürgen\r\n"


@pytest.mark.parametrize(
    ("raw", "line", "sentence"),
    [
        ("a: 1\nb: Jürgen\n".encode("cp1252"), 2, "is not UTF-8 (byte 0xfc): save it as UTF-8"),
        (b"\xef\xbb\xbfa: 1\n\xfc", 2, "is not UTF-8 (byte 0xfc)"),
        (b"a: 1\n" + "b: 2\n".encode("utf-16-le"), 2, "contains zero bytes"),
        ("a\nb".encode("utf-16")[:-1], 2, "is not UTF-16"),
    ],
    ids=["Windows-1252", "after a mark", "partly UTF-16", "cut off"],
)
def test_undecodable_file_is_reported_with_its_line(raw: bytes, line: int, sentence: str) -> None:
    with pytest.raises(Unreadable) as error:
        decode(raw)
    assert (error.value.line, error.value.sentence[: len(sentence)]) == (line, sentence)


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("NO", "NO"), ("yes", "yes"), ("on", "on"), ("True", "True"), ("true", True), ("false", False),
        ("010", "010"), ("0", 0), ("-7", -7), ("+7", "+7"), ("-0", "-0"), ("1_000", "1_000"), ("0x1f", "0x1f"),
        ("1.5", 1.5), ("1.10", "1.10"), ("1e3", "1e3"), (".5", ".5"), (".nan", ".nan"), ("12:30", "12:30"),
        ("2026-01-31", "2026-01-31"), ("9" * 30, "9" * 30), ("", None), ("null", None), ("~", None),
        ('"5"', "5"), ("'true'", "true"), ('""', ""), ("!!str 5", 5),
    ],
)  # fmt: skip
def test_text_stays_text(written: str, value: Any) -> None:
    found = parse(f"a: {written}").value["a"]
    assert found == value
    assert type(found) is type(value)


@pytest.mark.parametrize("number", [0, 7, -7, 0.1, 1.5, -2.25, 123456789012345678, True, False])
def test_parsed_scalar_round_trips_through_json(number: Any) -> None:
    assert json.dumps(parse(json.dumps(number)).value) == json.dumps(number)


def test_keys_are_text_and_anchors_work() -> None:
    text = "010: a\nNO: &x {b: 1, c: 2}\nown: {<<: *x, c: 3}\nboth: {<<: [{c: 4}, *x]}\nagain: *x"
    assert parse(text).value == {
        "010": "a",
        "NO": {"b": 1, "c": 2},
        "own": {"b": 1, "c": 3},
        "both": {"b": 1, "c": 4},
        "again": {"b": 1, "c": 2},
    }


@pytest.mark.parametrize(
    ("text", "line", "sentence"),
    [
        ("a: 1\nb: 2\na: 3", 3, "a is there twice, first in line 1"),
        ("a:\n\tb: 1", 2, "spaces, not tabs"),
        ("a: 1\n---\nb: 2", 2, "second document"),
        ("a: !env HOME", 1, "has the tag !env"),
        ("a: &x [*x]", 1, "contains itself"),
        ("a:\n  ? [1]\n  : 2", 2, "a key that is not a scalar"),
        ("a: {<<: 5}", 1, "<< takes a mapping"),
        ("[" * 80 + "]" * 80, 1, "levels deep"),
        ("a: 'b' c", 1, "is not YAML"),
        ("a: @daily", 1, "written in quotes"),
        ("```yaml\na: 1\n```", 1, "remove the ``` lines"),
        ("a:\u00a01\nb: 2", 2, "a no-break space"),
        ("a: */5 * * * *", 1, "written in quotes"),
        ("a: echo: b", 1, "written in quotes"),
        ('a: "C:\\jobs"', 1, "a backslash is written twice"),
    ],
)
def test_yaml_error_has_its_line_and_a_hint(text: str, line: int, sentence: str) -> None:
    with pytest.raises(Unreadable) as error:
        parse(text)
    assert sentence in error.value.sentence
    assert error.value.line == line
    assert error.value.at("jobs.yaml").startswith(f"jobs.yaml:{line}: ")


LAUGHS = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 10)
)
MERGES = "a0: &a0 {k: v}\n" + "".join(f"a{n}: &a{n} {{<<: [*a{n - 1}, *a{n - 1}]}}\n" for n in range(1, 20))
LONG = f"a: &a {'x' * 100_000}\n"


@pytest.mark.parametrize("read", [parse, documents.parse_standard])
@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        pytest.param(LAUGHS, "100,000 values by its anchors", id="lists"),
        pytest.param(f"a: &a [[{'x, ' * 300}]]\nb: [{'*a, ' * 400}]", "values by its anchors", id="nested"),
        pytest.param(MERGES, "values by its anchors", id="merges"),
        pytest.param(f"a: &a [{'{}, ' * 400}]\nb: [{'{<<: *a}, ' * 400}]", "values by its anchors", id="empty-merges"),
        pytest.param(f"{LONG}b: [{'*a, ' * 200}]", "16 MiB of text by its anchors", id="text"),
        pytest.param(f"{LONG}b: &b [*a]\nc: [{'*b, ' * 200}]", "16 MiB of text", id="text-in-list"),
        pytest.param(f"{LONG}b: [{'{*a : 1}, ' * 200}]", "16 MiB of text", id="keys"),
        pytest.param("[" * 100_000 + "]" * 100_000, "deep|depth", id="brackets"),  # a new libyaml has its own limit
        pytest.param("- " * 100_000, "64 levels deep", id="dashes"),
    ],
)
def test_small_text_that_stands_for_much_is_rejected(read, text: str, sentence: str) -> None:
    with pytest.raises(Unreadable, match=sentence):
        read(text)


def test_standard_value_has_the_types_and_aliases_of_standard_yaml() -> None:
    text = "a: &a {quiet: no, mode: 0400}\nb: {<<: *a, mode: 1, mode: 2}\nc: [*a]"
    first = {"quiet": False, "mode": 256}
    assert documents.parse_standard(text) == {"a": first, "b": {"quiet": False, "mode": 2}, "c": [first]}
    assert documents.parse_standard("") is None
    with pytest.raises(Unreadable, match="is not YAML"):
        documents.parse_standard("2027-13-01")


@pytest.mark.parametrize("read", [parse, documents.parse_standard])
def test_undecodable_byte_of_a_command_line_is_rejected(read) -> None:
    with pytest.raises(Unreadable, match="not valid UTF-8"):
        read("caf\udce9")


def test_depth_limit_counts_aliases() -> None:
    chain = "a0: &a0 [x]\n" + "".join(f"a{n}: &a{n} [[[[*a{n - 1}]]]]\n" for n in range(1, 40))
    with pytest.raises(Unreadable, match="more than 64 levels deep"):
        parse(chain)


def test_merged_key_has_the_line_of_its_anchor() -> None:
    document = parse("x-base: &base\n  a: 1\none:\n  <<: *base\n  b: 2\n")
    assert (document.line_of("one", "a"), document.line_of("one", "b"), document.line_of("one", "c")) == (2, 5, 3)
    assert (document.has("one", "a"), document.has("one", "c")) == (True, False)


def test_line_of_a_path_and_detection_of_a_bare_tilde() -> None:
    document = parse("jobs:\n- cwd: ~\n  env:\n    A: '~'\n")
    assert [document.line_of("jobs"), document.line_of("jobs", 0, "env", "A"), document.line_of("jobs", 0, "x")] == [
        1,
        4,
        2,
    ]
    assert (document.is_tilde("jobs", 0, "cwd"), document.is_tilde("jobs", 0, "env", "A")) == (True, False)
    assert parse("").value is None
