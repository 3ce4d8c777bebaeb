"""The names and sizes of secrets. Clients and nodes share it."""

from __future__ import annotations

import re
from collections.abc import Iterable

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}")
NAME_RULE = "a secret's name has 1 to 64 letters, digits and _ . -, and starts with a letter or _"
MAX_VALUE_BYTES = 64 << 10
SHORTEST_MASKED = 4  # bytes, as in `p2p.runner.masking`
MAX_PER_JOB = 16  # the kernel limits the size of a whole environment
MAX_ENV_FILES = 100  # of one job
MAX_ENV_FILES_BYTES = 256 << 10  # of one job
VARIABLE = "P2P_SECRETS"  # in a job: its secrets as VARIABLE=NAME, separated by commas
# A stored job that has credentials lists them as one more secret, so that the rules for secrets apply to it
# (`coordination.jobs.sealing`). Neither text is valid in a submission.
CREDENTIALS_VARIABLE = "P2P_CREDENTIALS"
CREDENTIALS = "(credentials)"
_RANDOM = re.compile(r"[A-Za-z0-9]{16}|\d.*\d.*\d")


def by_variable(words: Iterable[str]) -> dict[str, str]:
    """Parses ``NAME`` and ``VARIABLE=NAME``. Raises ValueError if a variable has two different secrets."""
    found: dict[str, str] = {}
    for word in words:
        variable, equals, name = word.partition("=")
        if found.setdefault(variable, name := name if equals else variable) != name:
            raise ValueError(f"{variable[:40]!r} is given twice")
    return found


def check_value(value: object) -> None:
    """Raises ValueError, whose message does not contain the value."""
    if not isinstance(value, str):
        raise ValueError("must be a string")
    if not value.strip():
        raise ValueError("is empty")
    if "\0" in value:
        raise ValueError("has a NUL character, which an environment variable cannot hold; encode it with base64")
    try:
        size = len(value.encode())
    except UnicodeEncodeError:
        raise ValueError("is not UTF-8 text; encode it with base64") from None
    if size > MAX_VALUE_BYTES:
        raise ValueError(f"is larger than {MAX_VALUE_BYTES >> 10} KiB")


def may_be_value(variable: str, name: str) -> bool:
    """Whether the NAME of ``VARIABLE=NAME`` may be a credential that was typed there, and must not be repeated."""
    from config.credentials import is_credential  # slow to import, and most commands need only the names here

    return is_credential(variable, name) or bool(_RANDOM.search(name))
