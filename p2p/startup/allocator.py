"""Keeps the C library from holding memory that the node does not use. Only glibc has these calls, or the need."""

from __future__ import annotations

import ctypes

_M_ARENA_MAX = -8  # <malloc.h>
ARENAS = 2


def share_arenas() -> None:
    """By itself glibc gives each of a node's dozen threads a heap, and what is freed in one is of no use to the others.
    Threads take turns at the interpreter anyway. To be called before there are any."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, ARENAS)


def give_back() -> None:
    """Returns to the kernel what is free now."""
    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(0)
