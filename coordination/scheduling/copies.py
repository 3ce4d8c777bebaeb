"""Decides whether a tree of files is safe, and which node gets its next copy. Pure.

Whatever the cluster has acknowledged must survive the loss of any one node, and shortly afterwards that of any one
site. `assess` lists the `Gap`s that keep a tree from that, and names the nodes that can close the most urgent one.
Completions, snapshots, repairs, deposits and departures all ask it, through `p2p.filestore.copying.queue`.

A missing copy goes to a near node, because a job or a client usually waits for it. The copy at another site follows
in the background, and `keepers` then lets one of the first two go.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Set
from dataclasses import dataclass
from enum import Enum, IntEnum
from functools import cached_property
from hashlib import blake2b
from typing import NamedTuple

# How likely a node is to disappear. The copies on a leaving node do not count, and it gets none.
ESTABLISHED, NEW, SPOT, POOL, LEAVING = range(5)
EVERY_NODE = -1  # in place of a number of copies
LOST_AFTER = 2  # an absent node is no longer expected back after this many times `files.replace_after_seconds`


class Gap(IntEnum):
    """What a tree lacks, the most urgent first. A gap is open only if the fleet has a node that would close it."""

    COPIES = 0  # it is on fewer nodes than it needs
    VOTERS = 1  # it is part of the queue, and a voter lacks it
    LASTING = 2  # all its nodes are spot machines, or all belong to pools
    SITE = 3  # all its nodes are at one site
    MACHINE = 4  # all its nodes run on one machine


class CopyNode(NamedTuple):
    """What the decision knows about a node. `site` comes from `p2p.cluster.sites`, and `zone` is the user's label."""

    machine: str
    risk: int = ESTABLISHED
    site: str = ""
    zone: str = ""
    shortage: int = 0  # see `space.shortage`
    slowness: tuple[bool, ...] = ()  # of its link, as a sort key
    accepts_copies: bool = True  # the copies of a node that is draining or restarting count, but it gets no new ones


@dataclass(frozen=True)
class StorageNodes:
    nodes: Mapping[str, CopyNode]
    voters: Set[str] = frozenset()

    @cached_property
    def accepting(self) -> Mapping[str, CopyNode]:
        """The nodes that can be given a copy."""
        return {name: node for name, node in self.nodes.items() if node.accepts_copies and node.risk != LEAVING}

    @cached_property
    def least_transience(self) -> int:
        return transience(min((node.risk for node in self.accepting.values()), default=LEAVING))

    @cached_property
    def place_counts(self) -> Mapping[Gap, int]:
        """The numbers of sites and of machines."""
        return {gap: len(_places(self.nodes.values(), gap)) for gap in (Gap.SITE, Gap.MACHINE)}


class CopyNeed(NamedTuple):
    """What a tree needs. Gaps after `up_to` are left to a later step.

    `preferred` nodes have most of its content, or are about to use it. `avoided` ones get it only if no other node is
    as lasting, and a slow copy does not move to them. `barred` ones never get it."""

    copies: int
    up_to: Gap = Gap.MACHINE
    on_voters: bool = False
    preferred: frozenset[str] = frozenset()
    avoided: frozenset[str] = frozenset()
    barred: frozenset[str] = frozenset()


class SafetyVerdict(NamedTuple):
    """A tree is safe if it has no `gaps`. The `targets` are equally good, and a copy on one of them closes `aim`. If it
    turns out slow, it may move to one of the `alternatives`, of which the fastest comes first."""

    gaps: tuple[Gap, ...] = ()
    aim: Gap | None = None
    targets: tuple[str, ...] = ()
    alternatives: tuple[str, ...] = ()


class Completion(Enum):
    """What a job does once its outputs have all the copies that they can get now."""

    COMPLETES = "completes"
    WAITS = "waits for an absent node"
    WARNS = "completes with a warning"


def need_of(copies: int, usual_copies: int, *, is_part_of_queue: bool) -> CopyNeed:
    """The need of a recorded tree. `copies` is what its names ask for, or 0. The folders of the definition and of
    schedules are part of the queue, so they must survive whatever the queue survives."""
    is_usual = not copies or (is_part_of_queue and 0 < copies < usual_copies)
    return CopyNeed(usual_copies if is_usual else copies, on_voters=is_part_of_queue)


def need_of_departure(node: str, holders: Collection[str], copies: int, fleet: StorageNodes) -> CopyNeed | None:
    """What a tree needs before the leaving `node` may go, or None. `holders` are the nodes that stay.

    If that node has the only copy at another site, a neighbour takes it over. That costs no traffic between the sites,
    and the tree is never at a single one. The leader closes the other gaps afterwards."""
    gaps = gaps_of(holders, CopyNeed(copies, Gap.SITE), fleet)
    if not holders or Gap.COPIES in gaps:
        return CopyNeed(copies, Gap.COPIES)
    if Gap.SITE not in gaps or node not in fleet.nodes:
        return None
    elsewhere = frozenset(name for name, other in fleet.nodes.items() if other.site != fleet.nodes[node].site)
    return CopyNeed(copies, Gap.SITE, barred=elsewhere) if elsewhere.issuperset(holders) else None


def gaps_of(holders: Collection[str], need: CopyNeed, fleet: StorageNodes) -> tuple[Gap, ...]:
    """What a tree lacks. The leader asks this for every tree, so its cost must not depend on the fleet's size.

    A site or machine keeps its gap open while its nodes accept no copies, since the tree is no safer for that."""
    counted = _counted(holders, fleet)
    has_all_nodes = sum(name in fleet.accepting for name in holders) == len(fleet.accepting)
    gaps = [Gap.COPIES] if (need.copies == EVERY_NODE or len(counted) < need.copies) and not has_all_nodes else []
    if need.up_to is Gap.COPIES:
        return tuple(gaps)
    if need.on_voters and any(voter in fleet.accepting and voter not in holders for voter in fleet.voters):
        gaps.append(Gap.VOTERS)
    if fleet.least_transience < _least_transience(counted):
        gaps.append(Gap.LASTING)
    for gap in (Gap.SITE, Gap.MACHINE):
        if need.copies != 1 and len(_places(counted, gap)) == 1 < fleet.place_counts[gap]:
            gaps.append(gap)
    return tuple(gap for gap in gaps if gap <= need.up_to)


def assess(
    holders: Collection[str], need: CopyNeed, fleet: StorageNodes, rejecting: Collection[str] = ()
) -> SafetyVerdict:
    """`rejecting` nodes have not accepted this tree. They keep a gap open, but are no targets."""
    gaps = gaps_of(holders, need, fleet)
    for gap in gaps:
        unfit = {*holders, *rejecting, *need.barred}
        if candidates := [name for name in _closes(gap, _counted(holders, fleet), fleet) if name not in unfit]:
            return SafetyVerdict(gaps, gap, *_ranked(candidates, holders, need, fleet))
    return SafetyVerdict(gaps)


def is_at_two_sites(holders: Collection[str], fleet: StorageNodes) -> bool:
    return len(_places(_counted(holders, fleet), Gap.SITE)) > 1


def completion(
    made: int,
    copies: int,
    *,
    is_refused: bool,
    absent_for: Collection[float],
    waited: float,
    since_no_leader: float,
    patience: float,
) -> Completion:
    """A job does not complete on one copy while an absent node may return. Times are in seconds.

    Its outputs have `made` of their `copies`, and `is_refused` if a live node would not take a missing one.
    `absent_for` has an item for each node that does not respond. The job gives up once it has `waited` for `patience`,
    or all of them have been absent for that long. A node without a leader cannot report the result anyway, and may
    itself be the one that is cut off. The time therefore starts again when it has found one."""
    if made < min(copies, 2):
        if not since_no_leader:
            return Completion.WAITS
        if absent_for:
            has_waited_enough = min(since_no_leader, max(waited, min(absent_for))) >= patience
            return Completion.WARNS if has_waited_enough else Completion.WAITS
    return Completion.WARNS if is_refused else Completion.COMPLETES


def keepers(root: str, holders: Mapping[str, CopyNode], copies: int) -> set[str]:
    """The holders that must keep a tree. It is as safe on them alone as on all.

    The holders are passed over in a fixed order, so nodes that ask at the same time cannot each rely on the other."""

    def safety(names: Set[str]) -> tuple[int, int, int, int]:
        nodes = [holders[name] for name in names]
        most = min(copies, 2)
        sites, machines = _places(nodes, Gap.SITE), _places(nodes, Gap.MACHINE)
        least_transient = min((transience(node.risk) for node in nodes), default=LEAVING)
        return min(len(nodes), copies), least_transient, min(len(sites), most), min(len(machines), most)

    def order(name: str) -> tuple[int, bytes]:
        return transience(holders[name].risk), blake2b(f"{root}{name}".encode(), digest_size=8).digest()

    kept = set(holders)
    full_safety = safety(kept)
    for name in sorted(holders, key=order, reverse=True):
        if safety(kept - {name}) == full_safety:
            kept.remove(name)
    return kept


def transience(risk: int) -> int:
    """0 for a lasting node, 1 for a spot machine and 2 for a pool's. One copy belongs on the least transient kind."""
    return max(risk - NEW, 0)


def _counted(holders: Collection[str], fleet: StorageNodes) -> list[CopyNode]:
    return [node for name in holders if (node := fleet.nodes.get(name)) is not None and node.risk != LEAVING]


def _places(nodes: Iterable[CopyNode], gap: Gap) -> set[str]:
    """Their sites or their machines. A pool's node may be rented for minutes, so it is no place to rely on. It must not
    draw a copy of everything that the cluster has either."""
    return {node.site if gap is Gap.SITE else node.machine for node in nodes if node.risk < POOL}


def _closes(gap: Gap, counted: Collection[CopyNode], fleet: StorageNodes) -> Iterable[str]:
    """The nodes on which a further copy would close an open gap, if they accept it and lack the tree."""
    if gap is Gap.COPIES:
        return fleet.accepting
    if gap is Gap.VOTERS:
        return (name for name in fleet.accepting if name in fleet.voters)
    if gap is Gap.LASTING:
        least = _least_transience(counted)
        return (name for name, node in fleet.accepting.items() if transience(node.risk) < least)
    places = _places(counted, gap)
    # A node keeps its last space for the files that cannot be anywhere else.
    return (name for name, node in fleet.accepting.items() if not node.shortage and _places([node], gap) - places)


def _least_transience(nodes: Iterable[CopyNode]) -> int:
    return transience(min((node.risk for node in nodes), default=SPOT))


def _ranked(
    candidates: Collection[str], holders: Collection[str], need: CopyNeed, fleet: StorageNodes
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The best candidates, and all that make the tree as safe."""
    counted = _counted(holders, fleet)
    machines = {fleet.nodes[name].machine for name in holders if name in fleet.nodes}  # a leaving node's may go too
    zones, sites = {node.zone for node in counted} - {""}, {node.site for node in counted}
    least_risk = min((node.risk for node in counted), default=POOL)

    def safety(name: str) -> tuple[int, ...]:
        """A target's risk matters only as far as it is lower than that of every holder."""
        node = fleet.nodes[name]
        risk = min(node.risk, least_risk)
        return node.machine in machines, transience(risk), node.shortage, risk, node.zone in zones

    safeties = {name: safety(name) for name in candidates}

    def rank(name: str) -> tuple[object, ...]:
        node = fleet.nodes[name]
        wishes = name not in need.preferred, name in need.avoided
        return safeties[name][:2], wishes, safeties[name], node.slowness, node.site not in sites

    ranks = {name: rank(name) for name in candidates}
    best = min(candidates, key=ranks.__getitem__)
    targets = tuple(name for name in candidates if ranks[name] == ranks[best])
    as_safe = (name for name in candidates if safeties[name] <= safeties[best] and name not in need.avoided)
    return targets, tuple(sorted(as_safe, key=lambda name: fleet.nodes[name].slowness))
