"""Opens a node's journal and state, restoring a corrupt or missing state and finishing an interrupted install."""

from __future__ import annotations

import logging
import os
import time
from contextlib import ExitStack
from pathlib import Path

import apsw

from coordination.queue.state_machine import QueueState
from p2p.raft.journal import snapshot
from p2p.raft.storage import CopiedStore, Loaded, StorageError
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.room import take_room
from p2p.system.ids import Index, NodeId

log = logging.getLogger(__name__)

INDEX_STEP = 4096
INDEX_BYTES = 128 << 10  # twice what SQLite's indexes of the two write-ahead logs take at first
SUSPECT = "state.suspect"  # marks a corrupt state, which the next start restores


class StoresDisagree(StorageError):
    """There is a gap between the queue's state and the journal."""


def state_path(data: Path) -> Path:
    return data / "state.db"


def mark_suspect(data: Path) -> None:
    """Makes the next `open_stores` restore the state from a snapshot."""
    (data / SUSPECT).touch()


def open_stores(data: Path, node: NodeId, *, adopt: bool) -> tuple[DiskLog, Loaded, QueueState]:
    """Opens raft.db and state.db. Raises StoresDisagree, what `DiskLog` raises, and OSError for a full disk."""
    snapshots, path = data / "snapshots", state_path(data)
    _check_room(data)
    with ExitStack() as undo:
        store = _open_log(data / "raft.db", node, adopt=adopt)
        undo.callback(store.abandon)
        installed = snapshot.resume_install(snapshots, path)
        if installed is not None:  # the last run was interrupted during the installation
            store.reset(installed.index, installed.term, installed.chain, installed.config)
            snapshot.finish_install(snapshot.marker_in(snapshots))
        state = _open_state(path, snapshots, data / SUSPECT)
        undo.callback(state.close)
        loaded = store.load(applied=Index(state.applied_index))
        if state.applied_index + 1 < loaded.first:
            raise StoresDisagree(
                f"the queue in {path} stops at entry {state.applied_index}, but the journal begins at "
                f"{loaded.first} and no good snapshot fills the gap; restore {data} from a backup"
            )
        undo.pop_all()
    if loaded.torn:
        log.warning("the last journal entry was torn by a crash; it was never acknowledged and is cut off")
    return store, loaded, state


def _check_room(data: Path) -> None:
    """Raises OSError if the two WAL indexes do not fit.

    SQLite touches every 4 KB of them and then maps them. With smaller blocks (ext4 below 512 MB) that leaves holes, and
    writing to a hole on a full disk raises SIGBUS.
    """
    if os.statvfs(data).f_bsize < INDEX_STEP:
        take_room(data, INDEX_BYTES)


def _open_log(path: Path, node: NodeId, *, adopt: bool) -> DiskLog:
    """Rejects a copied store unless it is the only voter, as when restoring a backup. `adopt` makes it a new disk."""
    try:
        return DiskLog(path, node)
    except CopiedStore as error:
        if adopt:
            return DiskLog(path, node, adopt=True)
        if not error.alone:
            raise
        log.warning("%s has been copied or moved; it continues as the only voter of its cluster", path)
        return DiskLog(path, node, check_copy=False)


def _open_state(path: Path, snapshots: Path, suspect: Path) -> QueueState:
    if not suspect.exists() and (path.exists() or not snapshot.listed(snapshots)):
        try:
            return QueueState(str(path))
        except (apsw.CorruptError, apsw.NotADBError) as error:
            log.error("%s is damaged: %s", path, error)
    if path.exists():
        path.replace(path.with_name(f"state.db.damaged-{int(time.time())}"))
    for side in ("-wal", "-shm"):
        Path(f"{path}{side}").unlink(missing_ok=True)
    restored = snapshot.restore(snapshots, path)
    log.warning("state restored from %s; the journal brings it up to date", restored.path if restored else "nothing")
    suspect.unlink(missing_ok=True)
    return QueueState(str(path))
