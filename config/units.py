"""Parses sizes, times and lists in flags, files and requests: ``16G``, ``2h 30m``, ``1-12:00:00``.

Errors show the valid form, and the caller adds the name of the flag or field. Clock times are read as in Slurm:
``90:00`` is minutes and seconds, ``01:30:00`` hours, minutes and seconds, and days come before a ``-``.
"""

from __future__ import annotations

import math
import re
from datetime import datetime
from typing import Any

LATEST = 32_503_680_000  # unix seconds: the year 3000
_NUMBER = re.compile(r"\+?(?:[0-9][0-9_]*(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]{1,3})?", re.IGNORECASE)
_SIZE = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([KMGTP]?)(i?B?)", re.IGNORECASE | re.ASCII)
_MIB = {"K": 1 / 1024, "M": 1, "G": 1024, "T": 1024**2, "P": 1024**3}
_SPAN = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([a-z]*)\s*")
_CLOCK = re.compile(r"(?:([0-9]{1,9}):)?([0-9]{1,9}):([0-5]?[0-9])")
_DAYS = re.compile(r"([0-9]{1,9})-([0-9]{1,2})(?::([0-5]?[0-9]))?(?::([0-5]?[0-9]))?")
_COMPACT = re.compile(r"(?:19|2[0-9])[0-9]{6}")  # a date without its dashes
_SECONDS = {
    **dict.fromkeys(("", "s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 604_800),
}


class InvalidValue(ValueError):
    """The value cannot be parsed. The message shows the valid form."""


def mib(text: str) -> int:
    """``16G`` -> 16384. Without a unit the number is in MiB. Units are powers of 1024, with or without an i. Rounded
    up."""
    word = text.strip()
    plain = _number(word)
    if plain is not None:
        return math.ceil(plain)
    size = math.inf
    if match := _SIZE.fullmatch(word):
        size = float(match[1]) * (_MIB[match[2].upper()] if match[2] else 1 / 1024**2)  # without a letter: bytes
    if math.isinf(size):
        raise InvalidValue(f"must be a size such as 500M, 16G or 1.5T, not {text[:40]!r}")
    return math.ceil(size)


def seconds(text: str) -> float:
    """``90``, ``90s``, ``5m``, ``5 min``, ``1h30m``, ``1h 30m``, ``2d``, ``1-12:00:00``, ``01:30:00`` -> seconds."""
    word = text.strip().lower()
    plain = _number(word)
    if plain is not None:
        return plain
    if clock := _CLOCK.fullmatch(word):
        return int(clock[1] or 0) * 3_600 + int(clock[2]) * 60 + int(clock[3])
    if clock := _DAYS.fullmatch(word):
        days, hours, minutes, rest = (int(part or 0) for part in clock.groups())
        return days * 86_400 + hours * 3_600 + minutes * 60 + rest
    spans = (match.group(0, 1, 2) for match in _SPAN.finditer(word))  # `findall` would keep the interpreter lock
    parts, length = [], 0
    for span, number, unit in spans:
        parts.append((number, unit))
        length += len(span)
    if length < len(word) or not parts or any(unit not in _SECONDS for _, unit in parts):
        raise InvalidValue(f"must be a time such as 90, 5m, 1h30m, 2d or 1-12:00:00, not {text[:40]!r}")
    if len(parts) > 1 and any(not unit for _, unit in parts):
        raise InvalidValue(f"each part needs its unit, as in 1h30m; this is {text[:40]!r}")
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def moment(given: str | float, now: float | None, *, local: bool = True) -> float:
    """Converts ``+2h`` (from `now`), unix seconds or an ISO 8601 time to unix seconds. A time without an offset is read
    in this machine's time zone if `local` is true, and is rejected otherwise."""
    word = str(int(given) if isinstance(given, float) and given.is_integer() else given).strip()
    form = "2026-01-31T08:00" if local else "2026-01-31T08:00:00+00:00"
    right = f"must be +2h, unix seconds or an ISO 8601 time such as {form}, not {word[:40]!r}"
    if word.startswith("+") and now is not None:
        return now + seconds(word[1:])
    compact = _COMPACT.fullmatch(word) is not None
    if not compact and (plain := _number(word)) is not None:
        if plain > LATEST:
            raise InvalidValue(f"{right}: seconds, not milliseconds, and no later than the year 3000")
        return plain
    try:
        found = datetime.fromisoformat(word)
        if found.tzinfo is not None or local:
            return found.timestamp()
    except (ValueError, OverflowError, OSError):
        raise InvalidValue(right) from None
    raise InvalidValue(f"needs a UTC offset; if it is meant in UTC, write {found.isoformat()}+00:00")


def listed(given: Any) -> Any:
    """``"a, b"``, ``["a,b"]`` and ``["a", "b"]`` -> ``["a", "b"]``; a number alone is a list of one."""
    if isinstance(given, str | int | float):
        given = [given] if given != "" else []
    if not isinstance(given, list):
        return given
    return [
        part
        for argument in given
        for part in ([p.strip() for p in argument.split(",")] if isinstance(argument, str) else [argument])
    ]


def _number(word: str) -> float | None:
    """The value of a word that is only a number, in the notation of Python and YAML; otherwise None."""
    if not _NUMBER.fullmatch(word) or "__" in word or word.endswith("_"):
        return None
    value = float(word)
    return value if math.isfinite(value) else None
