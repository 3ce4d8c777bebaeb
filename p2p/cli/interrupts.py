"""Ensures that Ctrl-C always stops a command.

If KeyboardInterrupt is raised in a finalizer or a weak reference callback, Python ignores it and the program continues.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from p2p.system.portable import interrupt_after

AGAIN_SECONDS = 0.01
# The longest wait for another thread. A signal does not end the wait if it arrives just before, or on another thread.
WAKE_SECONDS = 0.2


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
