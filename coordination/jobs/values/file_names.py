"""How files are named: ``models/best``, and ``models/best@3`` for one of its versions."""

from __future__ import annotations

import re

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9][A-Za-z0-9._-]*)*")
MAX_NAME = 200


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
