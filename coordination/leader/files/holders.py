"""Tracks which nodes have which file trees, from their reports. In memory only: nodes report again to a new leader.

A dead node's trees are remembered in case it returns, but they do not count as copies. `p2p.loops.file_copies` records
here which trees are missing and which have surplus copies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from functools import lru_cache
from typing import NamedTuple

from coordination.leader.files.cached_trees import CachedTrees
from coordination.leader.files.lost import Absence
from coordination.scheduling.copies import CopyNode, keepers
from coordination.space.amounts import StoreSpace

ARCHIVE = "(archive)"  # listed among the holders of a tree that is in the archive; not a valid node id
_NO_NODES = frozenset[str]()


class FilesReport(NamedTuple):
    """The changes on a node since its previous report. `life` identifies a run of its process, and `number` counts its
    reports. With `whole`, `gained` is a full list, which a report without `more` completes.

    `free_bytes` is the node's free space for files. `space` is there if the node has measured it since its last report.
    `hole_bytes` has the gained trees that take less space than their size, with the difference.
    """

    node: str
    life: str
    number: int
    gained: tuple[str, ...]
    lost: tuple[str, ...] = ()
    whole: bool = False
    more: bool = False
    free_bytes: int | None = None
    space: StoreSpace | None = None
    hole_bytes: Mapping[str, int] = {}


class FileHolders:
    """Trees are identified by their root hash."""

    def __init__(self, on_missing: Iterable[Callable[[], None]] = ()) -> None:
        self._newest: dict[str, tuple[str, int]] = {}  # node -> life and number of its newest report
        self._by_root: dict[str, frozenset[str]] = {}  # node ids; trees with the same holders share one set
        self._by_node: dict[str, set[str]] = {}
        self._unconfirmed: dict[str, set[str]] = {}  # by node: its known trees that an arriving full list lacks so far
        self._changed: set[str] = set()  # see `take_changes`
        self.reported: set[str] = set()  # the nodes that have sent a full list to this leader
        self.away: Set[str] = frozenset()  # the dead nodes
        self.safe: Mapping[str, CopyNode] = {}  # the nodes that are alive and not leaving
        self.cached = CachedTrees()
        # Untrusted nodes hold nothing. Placement assumes that they have the trees and tags of the jobs that they got.
        self.given: dict[str, dict[str, None]] = {}
        self.suspected: Set[str] = frozenset()  # nodes with jobs that have missed heartbeats; see `next_hosts`
        self.free_bytes: dict[str, int] = {}  # for files, by node
        self.space: dict[str, StoreSpace] = {}  # by node; see `file_expiry`
        self._hole_bytes: dict[str, int] = {}  # by root
        self.missing: Mapping[str, Absence] = {}  # needed trees that no live node had in the last survey
        self.may_be_new: Set[str] = frozenset()  # the missing trees whose node's report may still be on its way
        self.surplus: dict[str, int] = {}  # required number of copies, for trees that had more
        self.short: Set[str] = frozenset()  # trees that had too few copies
        self.in_one_place: set[str] = set()  # trees whose copies were all at one site, or on one machine
        self.jobs_in_one_place: Set[str] = frozenset()  # jobs whose snapshots do not reach another site
        self.site_copies: Mapping[str, Sequence[tuple[str, ...]]] | None = None  # `SiteCopies` by job, once known
        self.is_surveyed = False
        self.has_second_copies = False  # the settings ask for them, and enough nodes are alive
        self._on_missing = on_missing  # called when `missing` has changed, or a node lacks space
        self.archived: Set[str] = frozenset()  # see `p2p.loops.archive`
        self.awaits_archive = False  # there is an archive, and this leader has not read it yet

    def report(self, report: FilesReport) -> bool:
        """Applies a report. Returns False if an earlier one is missing, so that the node must send a full list."""
        if not report.whole and self._newest.get(report.node) != (report.life, report.number - 1):
            return self._newest.get(report.node) == (report.life, report.number)  # a duplicate
        self._newest[report.node] = (report.life, report.number)
        if report.free_bytes is not None:
            self.free_bytes[report.node] = report.free_bytes
        if report.space is not None:
            self.space[report.node] = report.space
            for hook in self._on_missing if report.space.lacking else ():
                hook()
        if report.whole:
            self._unconfirmed[report.node] = self._by_node.setdefault(report.node, set()).copy()
        self._gain(report.node, report.gained)
        self._hole_bytes.update((root, size) for root, size in report.hole_bytes.items() if root in self._by_root)
        if report.node in self._unconfirmed:
            self._unconfirmed[report.node].difference_update(report.gained)
            if not report.more:
                self._lose(report.node, self._unconfirmed.pop(report.node))
                self.reported.add(report.node)
        self._lose(report.node, report.lost)
        return True

    def forget(self, node: str) -> None:
        """Forgets a node that is permanently gone."""
        self.cached.forget(node)
        self._newest.pop(node, None)
        self._unconfirmed.pop(node, None)
        self.reported.discard(node)
        self.free_bytes.pop(node, None)
        self.space.pop(node, None)
        if node in self._by_node:
            self._lose(node, self._by_node[node])
            del self._by_node[node]
            _toggled.cache_clear()  # or its name would stay there

    def _gain(self, node: str, roots: Iterable[str]) -> None:
        new = set(roots) - self._by_node[node]
        self._by_node[node] |= new
        self._changed |= new
        for root in new:
            self._by_root[root] = _toggled(self._by_root.get(root, _NO_NODES), node)

    def _lose(self, node: str, roots: Iterable[str]) -> None:
        gone = self._by_node[node].intersection(roots)
        self._by_node[node] -= gone
        self._changed |= gone
        for root in gone:
            if holders := _toggled(self._by_root[root], node):
                self._by_root[root] = holders
            else:
                del self._by_root[root]
                self._hole_bytes.pop(root, None)

    def take_changes(self) -> set[str]:
        """The trees that a node has gained or lost since the previous call."""
        changed, self._changed = self._changed, set()
        return changed

    def note_survey(self, missing: Mapping[str, Absence], short: Set[str], surplus: dict[str, int]) -> None:
        is_news = missing != self.missing or not self.is_surveyed
        self.missing, self.short, self.surplus, self.is_surveyed = missing, short, surplus, True
        if is_news:
            for hook in self._on_missing:
                hook()

    def absence(self, root: str) -> Absence | None:
        """Why a needed tree cannot be read; None if it can, as far as is known."""
        return None if root in self.may_be_new else self.possible_absence(root)

    def possible_absence(self, root: str) -> Absence | None:
        """As `absence`, but also for a tree that `may_be_new`, since its node may have died before reporting it."""
        absence = self.missing.get(root)
        return None if absence is None or self.holders(root) else absence

    def is_surplus(self, root: str, node: str) -> bool:
        """Whether the tree is as safe on the other nodes that keep it."""
        if root not in self.surplus or node not in self.safe:
            return False
        holders = {holder: self.safe[holder] for holder in (*self.holders(root), node) if holder in self.safe}
        return node not in keepers(root, holders, self.surplus[root])

    def holders(self, root: str) -> Set[str]:
        """The live nodes that have the tree, plus `ARCHIVE` if it is archived."""
        nodes = self.ever_had(root) - self.away
        return nodes | {ARCHIVE} if root in self.archived else nodes

    def sources(self, root: str) -> Set[str]:
        """The `holders` to download from. A suspected node would make a download wait, so it is the last resort."""
        holders = self.holders(root)
        return holders - self.suspected or holders

    def data_bytes(self, root: str, size: int) -> int:
        """The space that a copy of a tree of this size takes."""
        return max(size - self._hole_bytes.get(root, 0), 0)

    def ever_had(self, root: str) -> frozenset[str]:
        """The nodes that have the tree, including dead ones."""
        return self._by_root.get(root, _NO_NODES)

    def is_on(self, node: str, root_or_tag: str) -> bool:
        """Whether a node has this tree, or a cached tree with this tag."""
        if root_or_tag in self.given.get(node, ()):
            return True
        return node in self.ever_had(root_or_tag) or self.cached.has_tag(node, root_or_tag)

    def note_copy(self, root: str, node: str) -> None:
        """Records a new copy ahead of the node's own report."""
        if node in self._by_node:
            self._gain(node, [root])

    @property
    def nodes(self) -> Set[str]:
        """The nodes that have sent at least a part of their full list."""
        return self._by_node.keys()

    def count(self, node: str) -> int:
        return len(self._by_node.get(node, ()))

    def counts(self) -> dict[str, int]:
        """The number of trees on each node that has reported to this leader."""
        return {node: len(roots) for node, roots in self._by_node.items() if node in self.reported}


@lru_cache(maxsize=4096)
def _toggled(holders: frozenset[str], node: str) -> frozenset[str]:
    """Adds or removes a node. The cache makes many trees share the result."""
    return holders ^ {node}
