"""Alerts about nodes that differ in code or configuration, have a wrong clock or `open_hosts`, or cannot join.

The leader raises them, and followers report their rejections to it. Different code is normal during an upgrade, so that
alert starts as `info` and escalates if it lasts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from coordination.alert_catalogue import CLOCK_OFF, CONFINEMENT_OPEN, NODE_REFUSED, OTHER_CODE, AlertName
from coordination.alerts import AlertBook
from coordination.findings import checks
from coordination.jobs.features import CLOSED_HOST
from coordination.leader.dispatcher import Dispatcher
from coordination.scheduling.trust import ALLOW
from coordination.wording import few, span
from p2p.access.confinement import reported
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.cluster.refused_nodes import SET_CLOCK
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines
from p2p.monitoring.drift.watch import DriftWatch

TELL_SECONDS = 2.0


class OddNodes:
    def __init__(
        self,
        cluster: Cluster,
        dispatcher: Dispatcher,
        peers: PeerClient,
        alerts: AlertBook,
        repair: RepairLines,
        drift: DriftWatch,
    ) -> None:
        self._dispatcher, self._drift = dispatcher, drift
        self._cluster, self._peers, self._alerts, self._repair = cluster, peers, alerts, repair

    async def look(self, now_ms: int, *, leads: bool) -> None:
        refused = self._cluster.refused.standing()
        if not leads:
            await self._tell_leader(refused)
            await self._drift.report_to_leader()
            return
        breaches = await self._drift.alerts()
        if not self._dispatcher.leads:  # leadership may have been lost during the await
            return
        breaches |= {NODE_REFUSED.about(node): f"node {node} cannot join: {why}" for node, why in refused.items()}
        breaches |= self._wrong_clocks() | open_hosts(self._dispatcher, self._cluster.capabilities_of)
        self._alerts.reconcile(NODE_REFUSED.source, breaches, now_ms)
        code = {OTHER_CODE.name: says} if (says := other_code(self._cluster.members(), self._repair.restart)) else {}
        self._alerts.reconcile(OTHER_CODE.source, code, now_ms)

    def _wrong_clocks(self) -> dict[AlertName, str]:
        wrong = self._cluster.clocks.wrong(len(self._cluster.names()))
        if not wrong:
            return {}
        node, ahead = next(iter(wrong.items()))  # sorted by name, so the choice is stable
        more = f", and {len(wrong) - 1} more are wrong" if len(wrong) > 1 else ""
        which = "ahead of" if ahead > 0 else "behind"
        fix = f"Set it: {self._repair.on_machine(node, SET_CLOCK)}"
        return {CLOCK_OFF.about(node): f"the clock of {node} is {span(abs(ahead))} {which} the others'{more}. {fix}"}

    async def _tell_leader(self, refused: dict[str, str]) -> None:
        address = self._cluster.leadership.leader.address
        if not refused or address is None or self._cluster.settings.untrusted:
            return
        try:
            await self._peers.call("POST", address, "/peer/refused", {"nodes": refused}, seconds=TELL_SECONDS)
        except (PeerUnreachable, PeerRefused):
            pass  # retried in the next iteration


def open_hosts(
    dispatcher: Dispatcher, capabilities_of: Callable[[str], Mapping[str, Any] | None]
) -> dict[AlertName, str]:
    """The alert about nodes on which a confined job could leave its confinement. It omits the nodes for which an admin
    has accepted unconfined jobs, and those that get no member's job."""
    trust, capacities = dispatcher.rounds.trust, dispatcher.rounds.capacities
    if not trust.confined_users:
        return {}
    guarded = (node for node in sorted(capacities) if not trust.allows(node, capacities[node].pool))
    guarded = (node for node in guarded if CLOSED_HOST in capacities[node].free.features)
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


def other_code(members: Iterable[Member], restart: Callable[[str], str] = lambda node: "") -> str:
    """Describes the live nodes whose code differs from the majority of the same version, or returns "". `restart`
    returns the command that restarts a node."""
    codes = {
        str(m.node): (m.meta.get("version"), m.meta["code"])
        for m in members
        if m.state is State.ALIVE and "code" in m.meta
    }
    odd: list[str] = []
    for version in {version for version, _ in codes.values()}:
        odd += checks.odd_ones({node: str(code) for node, (its, code) in codes.items() if its == version})
    if not odd:
        return ""
    named = few(sorted(odd))
    runs = "runs" if len(odd) == 1 else "run"
    line = restart(odd[0]) if len(odd) == 1 else ""
    return (
        f"{named} {runs} different code from the other nodes with the same version. Install the same code and restart"
        f"{f': {line}' if line else ''}; in a fleet: p2pctl fleet upgrade"
    )
