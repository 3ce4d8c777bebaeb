"""Parses values of flags: pairs such as ``NAME=VALUE``, and the sizes and times of `config.units`. Callers add the
flag's name to an InvalidValue."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Mapping

from config import secret_names
from config.documents import plain
from config.units import InvalidValue, listed, mib, moment, seconds
from config.urls import default_path, without_passwords
from p2p.system.errors import Usage

__all__ = ["InvalidValue", "environment", "listed", "mib", "moment", "pairs", "scalars", "seconds"]


def pairs(words: Iterable[str]) -> dict[str, str]:
    """``["zone=eu"]`` -> ``{"zone": "eu"}``."""
    found = {}
    for word in words:
        name, sign, value = word.partition("=")
        if not sign or not name:
            raise InvalidValue(f"must be NAME=VALUE, not {word[:40]!r}")
        found[name] = value
    return found


def inputs(words: Iterable[str]) -> dict[str, str]:
    """``NAME`` and ``NAME:PATH`` as path -> name; for a URL ``PATH=URL`` or ``hf://…``."""
    found: dict[str, str] = {}
    for word in words:
        path, equals, url = word.partition("=")
        name, colon, place = word.partition(":")
        if equals and "://" in url and "://" not in path:
            place, name = path, url
        elif default := default_path(word):
            place, name = default, word
        elif "://" in word:
            shown = without_passwords(word)
            raise InvalidValue(f"{shown!r}: a URL needs a path: data/images={shown}")
        elif not colon:
            place = name.partition("@")[0]
        if found.setdefault(place, name) != name:
            raise InvalidValue(without_passwords(f"{place!r} would be both {found[place]} and {name}"))
    return found


def environment(words: Iterable[str], variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """``NAME=VALUE``, or ``NAME`` alone, which takes the value from this program's environment."""
    variables = os.environ if variables is None else variables
    found = {}
    for word in words:
        name, sign, value = word.partition("=")
        if not name:
            raise InvalidValue(f"must be NAME=VALUE or NAME, not {word[:40]!r}")
        if not sign and name not in variables:
            raise InvalidValue(f"{name[:40]!r} is not set here; give it as {name[:40]}=VALUE")
        found[name] = value if sign else variables[name]
    return found


def arguments(lines: Iterable[str]) -> list[str]:
    """The words of these lines, split as by a shell."""
    try:
        return [word for line in lines for word in shlex.split(line)]
    except ValueError as error:
        raise InvalidValue(f"cannot be split into arguments: {str(error).lower()}") from None


def secrets(words: Iterable[str]) -> dict[str, str]:
    """``NAME`` and ``VARIABLE=NAME``, perhaps separated by commas, as variable -> name."""
    try:
        return secret_names.by_variable(word for several in words for word in several.split(","))
    except ValueError as error:
        raise InvalidValue(str(error)) from None


def scalars(words: Iterable[str]) -> dict[str, str | bool | int | float]:
    """``games=10`` -> ``{"games": 10}``; a value that is neither a number nor true or false stays text."""
    return {name: _scalar(value) for name, value in pairs(words).items()}


def _scalar(text: str) -> str | bool | int | float:
    """A number, true or false, if the text is exactly how that value is written; see `config.documents`."""
    value = plain(text)
    return value if value is not None else text


def time_of(flag: str, text: str | None) -> float | None:
    """The flag's value in seconds. Raises Usage."""
    try:
        return None if text is None else seconds(text)
    except InvalidValue as error:
        raise Usage(f"--{flag}: {error}") from None
