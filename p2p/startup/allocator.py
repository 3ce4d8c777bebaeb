"""Stops glibc from holding memory that the node does not use. Other C libraries need no help."""

from __future__ import annotations

import ctypes

_M_ARENA_MAX = -8  # <malloc.h>
ARENAS = 2


def share_arenas() -> None:
    """Limits glibc's heaps. By default each thread has its own, whose free memory the others cannot use. Call this
    before starting threads."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, ARENAS)


def give_back() -> None:
    """Returns free memory to the kernel."""
    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(0)
