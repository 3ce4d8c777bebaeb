"""How files are named: ``models/best``, and ``models/best@3`` for one of its versions."""

from __future__ import annotations

import re

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9][A-Za-z0-9._-]*)*")
MAX_NAME = 200
CALLS = "calls/"  # `p2p.Client` stores large function arguments under such a name, and drops it after the submission
_TEMPORARY = re.compile(CALLS + "[0-9a-f]{16}")


def temporary_name(key: str) -> str:
    """For the function arguments of one submission. `key` has at least 16 hexadecimal digits."""
    return CALLS + key[:16]


def is_temporary(name: str) -> bool:
    return _TEMPORARY.fullmatch(name) is not None


def check_name(name: str) -> str:
    """Returns the name if it is valid. Raises ValueError with a message for the user."""
    if len(name) > MAX_NAME or not NAME.fullmatch(name):
        raise ValueError(f"{name[:80]!r} is not a valid name: use letters, digits, . _ - and /, as in models/best")
    return name


def split_version(text: str) -> tuple[str, int]:
    """Splits ``name@3`` into name and version. Version 0, the default, means the newest. Raises ValueError."""
    name, at, version = text.partition("@")
    number = version.removeprefix("v")
    if at and not (number.isascii() and number.isdigit() and 0 < len(number) <= 9 and int(number)):
        raise ValueError(f"{text[:80]!r}: a version is a number, as in {name[:60]}@3")
    return check_name(name), int(number) if at else 0
