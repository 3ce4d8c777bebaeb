"""Recognizes a message of workers that send no code. Pure."""

from __future__ import annotations


def snapshots_fail(error: str) -> bool:
    """Whether a worker's message says that a snapshot cannot be stored, or gets no second copy."""
    return "no snapshot can be taken: " in error or "the newest snapshot is not kept: " in error
