"""The cluster token as one node knows it."""

from __future__ import annotations

import hmac
from collections.abc import Callable


class ClusterToken:
    """`current` is the token that this node sends, or None on a cluster without one."""

    def __init__(self, configured: str | None) -> None:
        self.current = configured
        self.on_change: list[Callable[[], None]] = []

    def accepts(self, given: str) -> bool:
        """Whether `given` is a valid cluster token."""
        return self.current is not None and hmac.compare_digest(
            given.encode("utf-8", "surrogateescape"), self.current.encode()
        )
