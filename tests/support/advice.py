"""Takes the advice out of a warning, as a user would copy it."""

from __future__ import annotations

import re


def resume_with(text: str) -> str:
    """The suggested option, with the quotes that a shell needs."""
    (option,) = set(re.findall(r"--resume-with '[^']*'", text))
    return option


def fetch(text: str) -> list[str]:
    """The arguments of the suggested ``p2pctl fetch``."""
    (command,) = set(re.findall(r"p2pctl (fetch(?: --checkpoints)? --attempt \d+ \w+)", text))
    return command.split()
