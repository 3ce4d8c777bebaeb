"""The nodes that ask this one to be let into the cluster and cannot be, and why.

The node that waits knows the reason too, but says it where nobody looks: in its own log, on another machine. So whoever
refuses remembers it and tells the leader, which makes an alert of it (`p2p.alerting.detectors.odd_nodes`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from config.settings import NODE_ID
from p2p.ids import NodeId

ASKER, CLOCK, SPEAKS = "X-P2P-Node", "X-P2P-Time-Ms", "X-P2P-Protocol"  # headers of a node's requests to another
MOST = 10
FORGOTTEN_SECONDS = 60.0  # who still waits has asked again by then
STRANGER = "it has another token than this cluster. Give it the same --auth-token-file and restart it"
SET_CLOCK = "sudo timedatectl set-ntp true"


class RefusedNodes:
    """`standing` has each with the reason, a clause that follows the node's name."""

    def __init__(self, me: NodeId, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._me, self._monotonic = me, monotonic
        self._refused: dict[str, tuple[str, float]] = {}

    def note(self, node: str, why: str) -> None:
        """The name comes from a request that may be anybody's: what is no name of a node is ignored."""
        if NODE_ID.fullmatch(node) and node != self._me and (node in self._refused or len(self.standing()) < MOST):
            self._refused[node] = (why[:200], self._monotonic())

    def admit(self, node: str) -> None:
        """It was let in."""
        self._refused.pop(node, None)

    def standing(self) -> dict[str, str]:
        oldest = self._monotonic() - FORGOTTEN_SECONDS
        self._refused = {node: found for node, found in self._refused.items() if found[1] >= oldest}
        return {node: why for node, (why, _) in sorted(self._refused.items())}

    def judge(self, headers: Mapping[str, str], *, time_ms: int, most_skew_seconds: float, protocol: int) -> None:
        """Looks at a blank node that asks who is here: by the same rules it will not join (`Bootstrapper.ask`)."""
        asker = headers.get(ASKER, "")
        its_time, speaks = _number(headers.get(CLOCK)), _number(headers.get(SPEAKS))
        if its_time is None or speaks is None:
            return
        ahead = (its_time - time_ms) / 1000
        if speaks != protocol:
            self.note(asker, f"it speaks protocol {speaks}, this cluster {protocol}. Run the same version on it")
        elif abs(ahead) > most_skew_seconds:
            self.note(asker, wrong_clock(ahead, self._me))
        else:
            self.admit(asker)


def wrong_clock(ahead: float, than: str) -> str:
    """``its clock is 300 s behind that of n1. Set it there: …``"""
    off = f"{abs(ahead):.0f} s {'ahead of' if ahead > 0 else 'behind'}"
    return f"its clock is {off} that of {than}. Set it there: {SET_CLOCK}"


def _number(text: str | None) -> int | None:
    return int(text) if text is not None and text.isascii() and text.isdigit() and len(text) < 20 else None
