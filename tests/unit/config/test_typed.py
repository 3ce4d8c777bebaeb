"""Conversion of a file's values to the field types of a model."""

from __future__ import annotations

from typing import Any, Literal

import pytest
from pydantic import BaseModel, ConfigDict, Field

from config.documents import parse
from config.typed import InvalidField, fit


class Inner(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True)
    text: str = "none"
    whole: int = 0
    switch: bool = False
    wait_seconds: float = 0
    room_mb: int = 0
    keep_hours: float = 0
    policy: Literal["off", "on"] = "on"
    words: list[str] = Field(default_factory=list)
    labels: dict[str, str] = Field(default_factory=dict)
    mixed: list[int | str] = Field(default_factory=list)


class Outer(BaseModel):
    model_config = ConfigDict(extra="forbid")
    inner: Inner = Inner()
    named: dict[str, Inner] = Field(default_factory=dict)


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("text: 5", "text", "5"),
        ("text: 1.5", "text", "1.5"),
        ("text: true", "text", "true"),
        ("whole: 010", "whole", 10),
        ("whole: +7", "whole", 7),
        ("whole: '7'", "whole", 7),
        ("switch: Yes", "switch", True),
        ("switch: off", "switch", False),
        ("wait_seconds: 1h30m", "wait_seconds", 5400),
        ("wait_seconds: 2:00", "wait_seconds", 120),
        ("wait_seconds: .inf", "wait_seconds", float("inf")),
        ("room_mb: 1.5G", "room_mb", 1536),
        ("keep_hours: 2d", "keep_hours", 48),
        ("keep_hours: '2'", "keep_hours", 2),
        ("policy: OFF", "policy", "off"),
        ("words: [NO, 1, 007]", "words", ["NO", "1", "007"]),
        ("words:", "words", []),
        ("labels: {1: 2}", "labels", {"1": "2"}),
        ("labels:", "labels", {}),
        ("mixed: [5, a]", "mixed", [5, "a"]),
        ("x-mine: 5", "text", "none"),
    ],
)
def test_scalar_is_converted_to_the_field_type(text: str, field: str, value: Any) -> None:
    found = getattr(fit(Inner, parse(text).value), field)
    assert found == value
    assert type(found) is type(value) or isinstance(found, float)


def test_one_anchor_is_text_in_one_place_and_a_number_in_another() -> None:
    told = parse("inner: {labels: &all {whole: 7}}\nnamed: {a: *all}").value
    found = fit(Outer, told)
    assert (found.inner.labels, found.named["a"].whole) == ({"whole": "7"}, 7)
    assert told["inner"]["labels"] == {"whole": 7}, "the input is not modified"


def test_mapping_key_may_start_with_x() -> None:
    assert set(fit(Outer, parse("named: {x-ray: {}}").value).named) == {"x-ray"}


@pytest.mark.parametrize(
    ("text", "where", "sentence"),
    [
        ("iner: {}", ("iner",), "unknown key `iner`; did you mean `inner`?"),
        ("whole: 5", ("whole",), "unknown key `whole`; it belongs under `inner`"),
        ("inner: {zzz: 5}", ("inner", "zzz"), "inner: unknown key `zzz`; there are keep_hours, labels, "),
        ("inner: {whole: a}", ("inner", "whole"), "inner.whole: must be a whole number, not 'a'"),
        ("inner: {whole: off}", ("inner", "whole"), "inner.whole: must be a whole number, not 'off'"),
        ("inner: {whole: 1.5}", ("inner", "whole"), "inner.whole: must be a whole number, not 1.5"),
        ("inner: {text: [a]}", ("inner", "text"), "inner.text: must be text, not a list"),
        ("inner: {text: }", ("inner", "text"), "inner.text: has no value; null and ~ are text in quotes only"),
        ("inner: {words: secret}", ("inner", "words"), "inner.words: must be a list, such as [a, b], not text"),
        ("inner: {room_mb: big}", ("inner", "room_mb"), "inner.room_mb: must be a size such as 500M, 16G"),
        ("inner: {words: [a, {b}]}", ("inner", "words", 1), "inner.words[1]: must be text, not a mapping; text with"),
        ("named: {str: {int: 1}}", ("named", "str", "int"), "named.str: unknown key `int`"),
        ("inner: 5", ("inner",), "inner: must be a mapping, such as {key: value}, not 5"),
        ("- a", (), "must be a mapping, such as {key: value}, not a list"),
    ],
)
def test_error_names_the_field_and_the_valid_form(text: str, where: tuple[int | str, ...], sentence: str) -> None:
    with pytest.raises(InvalidField) as error:
        fit(Outer, parse(text).value)
    assert error.value.where == where
    assert str(error.value).startswith(sentence)
