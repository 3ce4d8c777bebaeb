"""Locks removed nodes out and readmits them, on the leader. Every node enforces the result (`p2p.cluster.lock_out`)."""

from __future__ import annotations

import logging
import secrets
from typing import Annotated, Any, Literal

from typing_extensions import TypedDict

from coordination.access.callers import CALLER
from coordination.leader.dispatcher import Dispatcher
from coordination.removal import DONE
from coordination.responses import says
from p2p.access import untrusted
from p2p.access.records import REQUEST_SECONDS, AccessRecords, AccessRecordsCopy, Record, RecordChange
from p2p.cluster.cluster import Cluster
from p2p.cluster.lock_out import KIND
from p2p.cluster.membership.untrusted import is_marked
from p2p.system.ids import NodeId, node_of

log = logging.getLogger(__name__)

STILL_ADMIN = "a host that kept the cluster token is still an admin; to end that: p2pctl cluster token rotate"


CertificateOutcome = Annotated[
    Literal["locked", "shared", "unknown"] | None,
    says("whether the node's certificate is locked out too, or else why not; null without the cluster's own CA"),
]


class LockOut(TypedDict):
    locked: Annotated[bool, says("always true; clients of 0.6.0 read it")]
    certificate: CertificateOutcome
    warnings: Annotated[list[str], says("what the lock-out does not prevent")]


class Removals:
    """Its methods raise Refused and OutcomeUnknown."""

    def __init__(self, access: AccessRecords, cluster: Cluster, dispatcher: Dispatcher) -> None:
        self._access, self._cluster, self._dispatcher = access, cluster, dispatcher

    async def lock_out(self, node: str) -> LockOut:
        """Takes the node's vote, locks it out, and ends its worker's credential."""
        async with self._cluster.lock_out.changing:
            record = await self._lock_out(node)
        return {"locked": True, "certificate": record["certificate"], "warnings": self._warnings(node, record)}

    async def lock_out_departed(self) -> None:
        """Locks out the nodes that have stopped after they handed everything over, or that were declared gone."""
        for node in list(self._dispatcher.maintenance.marks):
            if self._has_departed(node):
                async with self._cluster.lock_out.changing:
                    if self._has_departed(node):
                        await self._lock_out(node)

    async def readmit(self, node: str, *, new_certificate: bool) -> bool:
        """Returns whether the node or its certificate was locked out. Cancel its drain first, or it departs again."""
        async with self._cluster.lock_out.changing:
            record = (await self._access.stored(KIND, node)).get(node)
            if record is None:
                return False
            has_certificates = record["certificate"] or record["certificates"]
            kept = {**record, "locked": False} if new_certificate and has_certificates else None
            # The name is free for either kind of node. A worker's credential that has ended does not come back.
            await self._access.change(RecordChange(KIND, node, kept, record), RecordChange(untrusted.KIND, node, None))
        log.warning("%s is readmitted", node)
        return True

    async def catch_up(self) -> None:
        """On any node: takes the records of another member if the leader is locked out here. The leader may have been
        readmitted while this node was down, and this node does not communicate with it. Raises UNREACHED."""
        cluster = self._cluster
        if cluster.leadership.leader.node not in cluster.lock_out.nodes:
            return
        others = [m for m in cluster.members() if m.state.here and m.node not in cluster.lock_out.nodes]
        if addresses := [m.address for m in others if m.address not in (None, cluster.address)]:
            address = str(secrets.choice(addresses))
            found = AccessRecordsCopy(
                **await cluster.peers.call("GET", address, "/peer/access?own=1", seconds=REQUEST_SECONDS)
            )
            if found.cluster == cluster.cluster:
                await self._access.take(found)

    def _has_departed(self, node: str) -> bool:
        """The leader's version of `coordination.removal.is_removed`."""
        maintenance, member = self._dispatcher.maintenance, self._cluster.gossip.member(NodeId(node))
        since_ms = maintenance.removal_ms(node)
        if not since_ms or node in self._cluster.lock_out.nodes or node in self._cluster.voting():
            return False
        if member is None or member.state.here:  # a new leader may not have heard of a running node yet
            return False
        if member.meta.get("pool"):  # its name is never used again, and the records would accumulate
            return False
        report = maintenance.departures.of(node, since_ms, fresh=False)
        return maintenance.marks[node].reason.endswith(DONE) or (report is not None and not report.reasons)

    async def _lock_out(self, node: str) -> Record:
        before = (await self._access.stored(KIND, node)).get(node)
        if before is not None and before["locked"]:
            if before["by"] is None and (by := CALLER.get().name):  # `lock_out_departed` was faster than the request
                await self._access.change(RecordChange(KIND, node, {**before, "by": by}, before))
            return before
        if any(node_of(voter) == node for voter in self._cluster.view().config.everyone):
            await self._cluster.release_voter(node)
        member = self._cluster.gossip.member(NodeId(node))
        certificate = member.meta.get("cert") if member is not None else None
        credential = (await self._access.stored(untrusted.KIND, node)).get(node)
        outcome = self._judge_certificate(node, certificate) if credential is None else None
        if outcome == "locked" and member is not None and member.meta.get("pool"):
            outcome = "shared"  # with the machines that its pool starts later
        record: dict[str, Any] = {
            "locked": True,
            "removed_at": self._dispatcher.now_ms() / 1000,
            "by": CALLER.get().name,
            "address": self._cluster.address_of(NodeId(node)),
            "certificate": outcome,
        }
        for key, its in (("certificates", "locked"), ("shared", "shared")):
            record[key] = [*(before[key] if before else ()), *([certificate] if outcome == its else ())]
        await self._access.change(RecordChange(KIND, node, record, before), *untrusted.ending(node, credential))
        log.warning("%s is removed and locked out", node)
        return record

    def _judge_certificate(self, node: str, certificate: object) -> str | None:
        """Nodes announce their certificates by gossip. One that has announced none might have this one."""
        if self._cluster.settings.tls_ca is None:
            return None
        gone = self._cluster.lock_out.nodes | {node}
        others = [member for member in self._cluster.members() if member.node not in gone and not is_marked(member)]
        if certificate is None or any(member.state.here and "cert" not in member.meta for member in others):
            return "unknown"
        return "shared" if any(member.meta.get("cert") == certificate for member in others) else "locked"

    def _warnings(self, node: str, record: Record) -> list[str]:
        if self._cluster.settings.auth_token is None or untrusted.is_untrusted(self._access, node):
            return []
        why = {
            None: "any holder of the cluster token can issue a certificate",
            "shared": "other nodes use the same certificate",
            "unknown": "the cluster does not know its certificate, or whether other nodes use it",
        }.get(record["certificate"])
        by_name = [f"{node} is locked out only by its id, because {why}"] if why else []
        return [*by_name, STILL_ADMIN]
