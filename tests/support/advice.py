"""Takes the advice out of a warning, as a user would copy it."""

from __future__ import annotations

import re


def resume_with(text: str) -> str:
    """The suggested option, with the quotes that a shell needs."""
    return _found(r"--resume-with '[^']*'", text)


def fetch(text: str) -> list[str]:
    """The arguments of the suggested ``p2pctl fetch``."""
    return _found(r"(?<=p2pctl )fetch(?: --checkpoints)? --attempt \d+ \w+", text).split()


def _found(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    assert found, text
    return found[0]
