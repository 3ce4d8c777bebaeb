"""What a `watcher` returns: the snapshot of a running attempt, and the files of a finished one."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from p2p.filestore.storing.additions import TreeAddition
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.transfer.tree import Entry, Tree
from p2p.worker.snapshots.activity import Period
from p2p.worker.snapshots.places import SnapshotPlace
from p2p.worker.snapshots.result_tree import EMPTY, ResultTree


class Taken(NamedTuple):
    """A snapshot in this node's store; None for a member of a gang that has no files. `saved_at` is the time of its
    newest save, and `large` has the sizes of its large objects. It has the followed folders as of `followed_at`."""

    snapshot: Snapshot | None
    at: float
    period: Period
    saved_at: float = -math.inf
    large: Mapping[str, int] = {}
    followed_at: float = -math.inf


class Final(NamedTuple):
    """The files of a finished attempt. `outputs` and `checkpoints` are in the store. `taken` is None if no snapshot is
    needed, or if the hardware may have damaged the files. `interruption` says why they may be unusable, and
    `is_passed_over` that the next attempt starts from an earlier state because of that.

    `skipped` has messages about outputs that could not be kept, and `left_out` about sockets, pipes and links
    to the host, which tools such as wandb always create."""

    taken: Taken | None
    result: ResultTree  # its outputs
    in_checkpoint_dir: ResultTree
    interruption: str
    skipped: list[str]
    left_out: list[str]
    resumes: bool  # see `Snapshot`
    written: list[bytes]  # the paths of the listing, without those that came unchanged with the working directory
    project: Tree | None = None  # in the store; only of a job with that field
    is_passed_over: bool = False
    declared: Sequence[SnapshotPlace] = ()
    # The `outputs`, if they are not in the store yet; see `SnapshotWatcher.finish`.
    deferred: TreeAddition | None = None
    in_work: ResultTree = EMPTY  # this and the next: the parts of `result`
    in_output_dir: ResultTree = EMPTY
    present: Sequence[bytes] = ()  # the paths of the listing that have any content
    linked: Sequence[bytes] = ()  # the paths of the listing that links have added
    changed_after_restore: Sequence[bytes] | None = None  # None unless its working directory was restored by default

    @property
    def outputs(self) -> Tree:
        return self.result.tree

    @property
    def checkpoints(self) -> Tree:
        return self.in_checkpoint_dir.tree


def large_objects(entries: Iterable[Entry], store: Store) -> dict[str, int]:
    """The sizes of the large objects among these entries, without their holes. Blocks."""
    sizes = {entry.object: store.data_bytes(entry) for entry in entries if entry.size >= LARGE_BYTES}
    return {id: size for id, size in sizes.items() if size >= LARGE_BYTES}


def summary(tree: Tree) -> Outputs | None:
    """A tree as the queue records it; None if it is empty."""
    return Outputs(tree.root, tree.size, tree.files) if tree.entries else None
