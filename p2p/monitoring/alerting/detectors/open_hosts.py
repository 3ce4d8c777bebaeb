"""The leader's alert about nodes on which a confined job could leave its confinement."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from coordination.alert_catalogue import CONFINEMENT_OPEN, AlertName
from coordination.leader.dispatcher import Dispatcher
from coordination.scheduling.trust import ALLOW
from coordination.wording import few
from p2p.access.confinement import reported


def breaches(
    dispatcher: Dispatcher, capabilities_of: Callable[[str], Mapping[str, Any] | None]
) -> dict[AlertName, str]:
    """It omits the nodes for which an admin has accepted unconfined jobs."""
    trust, capacities = dispatcher.rounds.trust, dispatcher.rounds.capacities
    if not trust.confined_users:
        return {}
    guarded = (node for node in sorted(capacities) if not trust.allows(node, capacities[node].pool))
    found = {
        node: ways
        for node in guarded
        if dispatcher.is_present(node) and (ways := reported(capabilities_of(node), "ways_out"))
    }
    if not found:
        return {}
    programs = few(sorted({program for ways in found.values() for program in ways}))
    return {
        CONFINEMENT_OPEN.name: (
            f"on {few([*found])}, a member's job can leave its confinement through {programs}, and read the node's "
            f"credentials. p2pctl cluster doctor says what closes that; to accept the risk: {ALLOW} NODE"
        )
    }
