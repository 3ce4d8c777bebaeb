"""Parsing of sizes, times and NAME=VALUE pairs."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest

from p2p.system import units


@pytest.mark.parametrize(
    ("text", "mib"),
    [
        ("16G", 16_384),
        ("16GiB", 16_384),
        ("16gb", 16_384),
        ("500M", 500),
        ("500", 500),
        ("1.5T", 1_572_864),
        ("1K", 1),
        ("16Gi", 16_384),
        ("16 GB", 16_384),
        ("1.0e+3", 1_000),
        ("1_000", 1_000),
        ("2097153B", 3),
    ],
)
def test_sizes_are_powers_of_1024_in_mib(text: str, mib: int) -> None:
    assert units.mib(text) == mib


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("1.5", 1.5),
        ("90s", 90),
        ("5m", 300),
        ("1h30m", 5_400),
        ("2d", 172_800),
        ("1H", 3_600),
        ("90min", 5_400),
        ("5 minutes", 300),
        ("2h 30m", 9_000),
        ("2 h 30 min", 9_000),
        ("1 week", 604_800),
        ("1e3", 1_000),
        ("01:30:00", 5_400),
        ("12:30", 750),
        ("1-12:00:00", 129_600),
        ("1-12", 129_600),
        ("100:00:00", 360_000),
    ],
)
def test_times_have_units(text: str, seconds: float) -> None:
    assert units.seconds(text) == seconds


@pytest.mark.parametrize(
    ("read", "text"),
    [
        *((units.mib, text) for text in ("", "G", "3Q", "-1G", "1e999", "16 G B", "٣G", "1,5G", "1__0")),
        *(
            (units.seconds, text)
            for text in ("", "m", "-5m", "1h30", "5 parsecs", "12:75", "1:2:3:4", "1,5h", "inf", "nan")
        ),
    ],
)
def test_invalid_size_or_time_is_rejected_with_an_example(read: Callable[[str], Any], text: str) -> None:
    with pytest.raises(units.InvalidValue, match=r"such as|each part needs its unit"):
        read(text)


def test_a_moment_is_relative_or_absolute(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        assert units.moment("+2h", 1_000.0) == 8_200.0
        assert units.moment("1927612800", 0.0) == 1_927_612_800
        assert units.moment("2031-01-31T08:00:00+00:00", 0.0) == 1_927_612_800
        assert units.moment("2031-01-31T09:00", 0.0) == 1_927_612_800, "local time"
        for date in ("20310131", 20310131, 20310131.0, "2031-01-31"):
            assert units.moment(date, 0.0) == 1_927_580_400, "a date, not a timestamp in 1970"
    finally:
        monkeypatch.undo()
        time.tzset()
    for text in ("tomorrow", "+", "2031-13-01", "", "31.12.2030", 20311301):
        with pytest.raises(units.InvalidValue):
            units.moment(text, 0.0)
    with pytest.raises(units.InvalidValue, match="not milliseconds"):
        units.moment(1_927_612_800_000, 0.0)
    with pytest.raises(units.InvalidValue, match=r"write 2031-01-31T00:00:00\+00:00"):
        units.moment(20310131, None, local=False)


@pytest.mark.parametrize(
    ("given", "many"),
    [("a, b", ["a", "b"]), (["a,b", "c"], ["a", "b", "c"]), (2, [2]), ([2, "64-78"], [2, "64-78"]), ("", []), ([], [])],
    ids=str,
)
def test_a_list_may_be_written_with_commas(given: Any, many: list[Any]) -> None:
    assert units.listed(given) == many


def test_pairs_split_at_the_first_equals_sign() -> None:
    assert units.pairs(["a=b=c", "x="]) == {"a": "b=c", "x": ""}
    assert units.environment(["A=1", "B"], {"B": "2"}) == {"A": "1", "B": "2"}
    for words in (["a"], ["=b"]):
        with pytest.raises(units.InvalidValue, match="must be NAME=VALUE"):
            units.pairs(words)
    with pytest.raises(units.InvalidValue, match="is not set here"):
        units.environment(["B"], {})


def test_params_are_numbers_and_flags_where_they_look_like_it() -> None:
    told = units.scalars(["n=10", "x=0.5", "on=true", "name=hex5", "seed=007", "list=[1]", "inf=Infinity", "q=null"])
    assert told == {
        "n": 10, "x": 0.5, "on": True, "name": "hex5", "seed": "007", "list": "[1]", "inf": "Infinity", "q": "null",
    }  # fmt: skip


@pytest.mark.parametrize("word", ["01234", "1.10", "1e-4", "1E5", "NO", "12:30", "~", "-0", "9" * 30, ""])
def test_a_param_that_is_no_plain_number_reaches_the_command_as_it_was_typed(word: str) -> None:
    assert units.scalars([f"a={word}"]) == {"a": word}


def test_inputs_map_paths_to_names() -> None:
    assert units.inputs(["models/best@3", "data/x:train", "web=https://a.org/x?to=b"]) == {
        "models/best": "models/best@3", "train": "data/x", "web": "https://a.org/x?to=b",
    }  # fmt: skip


@pytest.mark.parametrize("words", [["a:x", "b:x"], ["a@1", "a@2"], ["https://a.org/x?to=http://b.org"], ["s3://b/k"]])
def test_inputs_with_conflicting_or_missing_paths_are_rejected(words: list[str]) -> None:
    with pytest.raises(units.InvalidValue, match=r"would be both|needs a path"):
        units.inputs(words)


@pytest.mark.parametrize("words", [["https://ann:s3cret@h/x"], ["x=https://ann:s3cret@h/x", "x=ftp://bo:s3cret@h/y"]])
def test_errors_about_inputs_do_not_show_passwords(words: list[str]) -> None:
    with pytest.raises(units.InvalidValue) as caught:
        units.inputs(words)
    assert "s3cret" not in str(caught.value)
