"""Ranks nodes by their free space for files, for the placement of both jobs and copies. Pure."""

from __future__ import annotations

PLENTY_BYTES = 2 << 30


def offered_bytes(free_bytes: int, low_bytes: float) -> int:
    """What a node announces of its free space. Below `low_bytes`, even a large disk announces less than plenty, so that
    files go to the other nodes long before it is full."""
    return min(free_bytes, int(PLENTY_BYTES * free_bytes / low_bytes)) if free_bytes < low_bytes else free_bytes


def shortage(free_bytes: int | None, writers: int = 1) -> int:
    """0 if a node has plenty of space or has not reported it. Otherwise it grows by one whenever the space for each of
    its `writers` halves. Nodes with plenty of space are equal, so other criteria decide between them."""
    if free_bytes is None or free_bytes >= PLENTY_BYTES:
        return 0
    return (PLENTY_BYTES * writers // max(free_bytes, 1)).bit_length()
