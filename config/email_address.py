"""The e-mail addresses that settings and jobs accept: ``name@domain`` in ASCII, without a display name or quoting."""

from __future__ import annotations

import re

MAX_CHARS = 254
DOMAIN = r"[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?"
# Without % and !, with which some servers relay a message to another domain.
PATTERN = rf"[A-Za-z0-9_][A-Za-z0-9._+'-]*@{DOMAIN}"


def is_address(text: str) -> bool:
    return len(text) <= MAX_CHARS and re.fullmatch(PATTERN, text) is not None and ".." not in text


def checked(text: str) -> str:
    """Returns a valid address, and raises ValueError for any other text."""
    if not is_address(text):
        raise ValueError(f"{text[:80]!r} is not an e-mail address such as ann@example.org")
    return text
