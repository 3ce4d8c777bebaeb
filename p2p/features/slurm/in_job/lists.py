"""Slurm's notation for lists of hosts (``node[01-03,7],gpu1``) and of counts per node (``2(x3),1``)."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable

MOST_HOSTS = 65_536
_HOST = re.compile(r"(?:[^,\s\[\]]|\[[^\[\]]*\])+")
_BRACKETS = re.compile(r"\[([^\[\]]*)\]")
_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")
_REPEATED = re.compile(r"([0-9]{1,9})(?:\(x([0-9]{1,5})\))?")


def hosts(text: str) -> list[str]:
    """Expands a host list. Raises ValueError."""
    if text.count("[") != len(_BRACKETS.findall(text)) or text.count("[") != text.count("]"):
        raise ValueError(f"{text[:40]!r} has unbalanced brackets")
    found: list[str] = []
    for host in _HOST.findall(text):
        parts = [_numbers(part) if at % 2 else [part] for at, part in enumerate(_BRACKETS.split(host))]
        if len(found) + math.prod(map(len, parts)) > MOST_HOSTS:
            raise ValueError(f"a list may have at most {MOST_HOSTS} hosts")
        found += map("".join, itertools.product(*parts))
    return found


def _numbers(text: str) -> list[str]:
    found: list[str] = []
    for part in text.split(","):
        match = _RANGE.fullmatch(part)
        if match is None or int(match[1]) > int(match[2] or match[1]):
            raise ValueError(f"{part[:40]!r} is neither a number nor a range such as 1-4")
        numbers = range(int(match[1]), int(match[2] or match[1]) + 1)
        if len(found) + len(numbers) > MOST_HOSTS:
            raise ValueError(f"a list may have at most {MOST_HOSTS} hosts")
        found += [str(number).zfill(len(match[1])) for number in numbers]
    return found


def counts(text: str) -> list[int]:
    """``2(x3),1`` -> ``[2, 2, 2, 1]``. Raises ValueError."""
    found: list[int] = []
    for part in text.split(","):
        match = _REPEATED.fullmatch(part)
        if match is None:
            raise ValueError(f"{text[:40]!r} is not a list of counts such as 2(x3),1")
        found += [int(match[1])] * int(match[2] or 1)
    return found


def counts_text(numbers: Iterable[int]) -> str:
    """The inverse of `counts`."""
    runs = ((number, len(list(same))) for number, same in itertools.groupby(numbers))
    return ",".join(f"{number}(x{many})" if many > 1 else str(number) for number, many in runs)
