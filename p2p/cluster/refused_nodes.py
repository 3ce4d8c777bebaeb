"""Nodes whose attempts to join are being rejected, and the reasons.

A rejected node only logs the reason on its own machine. The rejecting node therefore reports it to the leader, which
raises an alert (`p2p.monitoring.alerting.detectors.odd_nodes`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from config.settings import NODE_ID
from p2p.system.ids import NodeId

ASKER, CLOCK, SPEAKS = "X-P2P-Node", "X-P2P-Time-Ms", "X-P2P-Protocol"  # headers of peer requests
MOST = 10
FORGOTTEN_SECONDS = 60.0  # a node that is still waiting retries within this time
STRANGER = "it has another token than this cluster. Give it the same --auth-token-file and restart it"
NO_CERTIFICATE = "it has no certificate of this cluster's own CA. Give it one (docs/operating/tls.md) and restart it"
NEEDS_NEW = "its cluster token was rotated. Put the new token in its token file and restart it"
ROTATED = "(rotated token)"  # the `field` of the 401 that a node with an expired cluster token gets
UNTRUSTED = "(untrusted node)"  # the `field` of an error that concerns an untrusted node or its credential
SET_CLOCK = "sudo timedatectl set-ntp true"


class RefusedNodes:
    """`standing` maps each node to its reason, a clause that can follow the node's name."""

    def __init__(self, me: NodeId, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._me, self._monotonic = me, monotonic
        self._refused: dict[str, tuple[str, float]] = {}

    def note(self, node: str, why: str) -> None:
        """The name is unauthenticated, so anything that is not a valid node id is ignored."""
        if NODE_ID.fullmatch(node) and node != self._me and (node in self._refused or len(self.standing()) < MOST):
            self._refused[node] = (why[:200], self._monotonic())

    def admit(self, node: str) -> None:
        self._refused.pop(node, None)

    def standing(self) -> dict[str, str]:
        oldest = self._monotonic() - FORGOTTEN_SECONDS
        self._refused = {node: found for node, found in self._refused.items() if found[1] >= oldest}
        return {node: why for node, (why, _) in sorted(self._refused.items())}

    def judge(self, headers: Mapping[str, str], *, time_ms: int, most_skew_seconds: float, protocol: int) -> None:
        """Applies the checks of `Bootstrapper.ask` to the sender of a hello request."""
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
    off = f"{abs(ahead):.0f} s {'ahead of' if ahead > 0 else 'behind'}"
    return f"its clock is {off} that of {than}. Set it there: {SET_CLOCK}"


def _number(text: str | None) -> int | None:
    return int(text) if text is not None and text.isascii() and text.isdigit() and len(text) < 20 else None
