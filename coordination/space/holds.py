"""Chooses whose new jobs are held while the disks are full of results that the cluster must not delete. Pure.

A hold starts while there is still room, so that running jobs can finish and work with a `keep` continues. The largest
account is held first. If the disks keep filling, so is every account that takes more than the room that is left.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from coordination.space.amounts import LOW_SHARE, NOTHING, Space, StoreSpace, total
from coordination.space.fleet_plan import JobResultTrees, TreeOnNodes, on_all_nodes, usable_space

KEEP_SHARE = 2 * LOW_SHARE  # with work that has a `keep`, the first hold starts while this share of the room is left
LAST_SHARE = LOW_SHARE / 2  # with less of the room left, holding the largest account was not enough


def choose(
    stores: Collection[StoreSpace], results: Sequence[JobResultTrees], *, copies: int, has_keep: bool = False
) -> dict[str, list[JobResultTrees]]:
    """The accounts to hold, each with the results that only its user can free. `copies` is ``files.copies``."""
    # A disk that other files have filled counts as a lost one. No user could free it by deleting results.
    stores = [store for store in stores if store.capacity.bytes > 0 and store.capacity.inodes > 0]
    if not stores:
        return {}
    copies = min(copies, len(stores))
    capacity = usable_space([store.capacity for store in stores], copies)
    room = usable_space([store.room for store in stores], copies)
    lacking = _of_fleet([store.lacking for store in stores], copies)
    if has_keep:
        deletable = _size(tree for result in results if result.may_go for tree in result.own_trees)
        lacking = lacking.at_least(capacity * KEEP_SHARE - room - deletable)
    accounts = defaultdict[str, list[JobResultTrees]](list)
    for result in results if lacking else ():
        if result.keep is None and not result.may_go:
            accounts[result.account].append(result)
    sizes = {account: _size(tree for result in own for tree in result.trees) for account, own in accounts.items()}
    large = [account for account, size in sizes.items() if (size - room).relieves(lacking)]
    large.sort(key=lambda account: sizes[account].bytes if lacking.bytes > 0 else sizes[account].inodes, reverse=True)
    return {account: accounts[account] for account in (large if capacity * LAST_SHARE - room else large[:1])}


def _of_fleet(lacks: list[Space], copies: int) -> Space:
    """What the `copies` nodes with the most room lack, because new files need no other nodes."""
    lacks = sorted((lack.at_least(NOTHING) for lack in lacks), key=lambda lack: (lack.bytes, lack.inodes))
    return total(lacks[:copies])


def _size(trees: Iterable[TreeOnNodes]) -> Space:
    """Equal content is stored once."""
    return on_all_nodes(list({tree.root: tree for tree in trees}.values()))
