"""Ctrl-C always ends an order.

Python raises KeyboardInterrupt wherever it happens to be. Where that is a finalizer, or what a weak reference calls,
nobody can catch it: it is printed as "ignored", and the program goes on.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from p2p.portable import interrupt_after

AGAIN_SECONDS = 0.01


@contextmanager
def repeated() -> Iterator[None]:
    """In this context a KeyboardInterrupt that was ignored is raised again a moment later."""
    others = sys.unraisablehook

    def hook(ignored: sys.UnraisableHookArgs) -> None:
        if issubclass(ignored.exc_type, KeyboardInterrupt):
            interrupt_after(AGAIN_SECONDS)
        else:
            others(ignored)

    sys.unraisablehook = hook
    try:
        yield
    finally:
        sys.unraisablehook = others
