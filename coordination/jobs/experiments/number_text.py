"""Reads numbers as programs write them into text, such as ``tensor(0.9, device='cuda:0')`` or ``91.2%``. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

LONGEST = 200  # characters
_NUMBER = r"[-+]?(?:(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?|nan|inf|infinity)"
_WRAPPER = r"(?:[a-z]+\.)*(?:\w*tensor|\w*array|b?float\d*|u?int\d+|decimal)\("
_PLAIN = re.compile(rf"({_NUMBER}) ?%?", re.IGNORECASE)
_WRAPPED = re.compile(rf"(?:{_WRAPPER})?[\[']*({_NUMBER})[\]']*(?:\)|, *[a-z_]+=.*\))?", re.IGNORECASE)
_GROUPED = re.compile(r"[-+]?[1-9]\d{0,2}(?:([,. '\u00a0\u202f])\d{3})(?:\1\d{3})*(?:(?!\1)[.,]\d+)?")
_NUMBER_LIKE = re.compile(rf"<?{_WRAPPER}|[\[(]*[-+]?\d*[.,]\d+(?![.\d])", re.IGNORECASE)


def number_in(text: str) -> float | None:
    """The number that the whole text stands for. A percentage is not divided by 100."""
    text = text.strip().replace("\N{MINUS SIGN}", "-")
    found = _PLAIN.fullmatch(text) or _WRAPPED.fullmatch(text) if len(text) <= LONGEST else None
    return float(found[1]) if found else None


def number_in_cell(text: str, *, decimal_comma: bool | None) -> float | None:
    """Also reads decimal commas and separators of thousands. ``1,234`` is read only if `decimal_comma` is known."""
    if (number := number_in(text)) is not None or len(text := text.strip()) > LONGEST:
        return number
    if (grouped := _GROUPED.fullmatch(text)) is not None:
        is_ambiguous = grouped[1] == "," and text[-4] == "," and text.count(",") == 1
        if is_ambiguous and decimal_comma is None:
            return None
        if not (is_ambiguous and decimal_comma):
            text = text.replace(grouped[1], "")
    return number_in(text.replace(",", "."))


def is_number_like(text: str) -> bool:
    """Whether a text that is not a number was probably meant as one, unlike a name or a date."""
    return _NUMBER_LIKE.match(text.strip()[:LONGEST]) is not None


def with_numbers(report: Any) -> Any:
    """A JSON value in whose objects the strings that stand for numbers are replaced by them."""
    if not isinstance(report, dict):
        return report
    return {key: _converted(value) if isinstance(value, str) else with_numbers(value) for key, value in report.items()}


def _converted(text: str) -> float | str:
    if (number := number_in(text)) is None:
        return text
    return int(text) if text.isdecimal() else number


def unread_in(report: Any) -> Iterator[tuple[str, str]]:
    """The keys and strings in the objects of a JSON value that resemble numbers."""
    for key, value in report.items() if isinstance(report, dict) else ():
        if isinstance(value, dict):
            yield from unread_in(value)
        elif isinstance(value, str) and is_number_like(value):
            yield key, value
