"""Restores a snapshot of a generated program, to see what its next attempt would find."""

from __future__ import annotations

from typing import NamedTuple

from p2p.snapshots.listing.places import plain_path
from p2p.snapshots.restored import contents_of
from p2p.transfer.durable import delete

from .contents import SPARSE_BYTES
from .node import Node


class Restored(NamedTuple):
    state: dict
    times: dict


def flaws_of(store, snapshot):
    """The paths that the node could not prove, each with the reason."""
    flaws = contents_of({0: store.tree(snapshot.whole.root)}, 0, store).flaws
    return {plain_path(path): flaw.phrase for path, flaw in flaws.items()}


def check_holes(folder):
    sparse = [path for path in folder.rglob("*") if path.lstat().st_size == SPARSE_BYTES]
    assert not [path for path in sparse if path.stat().st_blocks * 512 > SPARSE_BYTES / 4], "holes were filled"


def restored(program, store, snapshot):
    """Returns None for a snapshot with flaws, once its warnings have named them."""
    folder = program.notes / "restored"
    delete(folder)
    node = Node(program, 2, folder, store, snapshot)
    try:
        check_holes(folder)
        if flaws := flaws_of(store, snapshot):
            named = {
                path for warning in node.job.preparation.restore_warnings for path in warning["fields"].get("paths", ())
            }
            assert named & flaws.keys(), "the user is not warned"
            return None
        return Restored(program.state_of(node.job.cwd), program.times_of(node.job.cwd))
    finally:
        node.close()
