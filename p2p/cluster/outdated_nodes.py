"""The peers that are older than the previous release, with which this node does not work (`coordination.releases`).

Such a node would halt at a journal entry that it cannot read, and would run jobs without their newer fields. It
announces its level only in its gossip record, so gossip finds it. Its gossip, links and requests are then rejected with
the message that names the upgrade step. Its jobs are left alone, like those of any node that cannot be reached.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from coordination.releases import PREVIOUS_LEVEL, too_old
from p2p.cluster.membership.member import Member
from p2p.cluster.membership.message import FullState, Join, Message, Welcome
from p2p.system.ids import NodeId

OUTDATED = "(outdated node)"  # the `field` of the 403 that such a node gets


def level_of(member: Member) -> int:
    """The level of its release, which is 1 if it announces none."""
    level = member.meta.get("entries")
    return level if type(level) is int and level else 1


class OutdatedNodes:
    """A container of node ids. `member` looks up gossip's record of a node. Use it only on the event loop."""

    def __init__(self, member: Callable[[NodeId], Member | None]) -> None:
        self._member = member
        self._boots: dict[str, str] = {}  # the outdated process that was last heard under each name

    def __contains__(self, node: object) -> bool:
        """A running member's record decides. It may come from a node of the previous release, which admits all."""
        known = self._member(NodeId(str(node)))
        return level_of(known) < PREVIOUS_LEVEL if known is not None and known.state.here else node in self._boots

    def has_sent(self, message: Message) -> bool:
        """Whether the sender is outdated. Only its own records count, because a rumour may be of an earlier start."""
        process = message.sender, message.boot
        own = next((record for record in self._records(message) if (record.node, record.boot) == process), None)
        if own is not None and level_of(own) < PREVIOUS_LEVEL:
            self._boots[message.sender] = message.boot
        elif self._boots.get(message.sender) != message.boot:
            self._boots.pop(message.sender, None)
        return message.sender in self._boots

    def reason(self) -> str:
        """The message about those that this node has heard from, or "" if there are none."""
        return next((too_old(f"node {node}") for node in sorted(self._boots) if node in self), "")

    def _records(self, message: Message) -> Iterator[Member]:
        if (known := self._member(message.sender)) is not None:
            yield known
        yield from message.updates
        match message.body:
            case Join(member=member):
                yield member
            case Welcome(state=FullState(members=members)) | FullState(members=members):
                yield from members
