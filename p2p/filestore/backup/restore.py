"""Makes the data directory of a new one-node cluster from a backup. Blocks.

The cluster gets a new id, so nodes of the old cluster cannot join it with their old journals. Everything is built in a
subfolder and moved into place at the end, so an interrupted restore can be resumed.

The intact files of an incomplete tree are copied to ``salvaged`` in the data directory.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

import apsw

from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from p2p.filestore.backup.archive import BackupArchive, BackupManifest, BadObject
from p2p.filestore.backup.parallel import in_parallel
from p2p.filestore.backup.save import PARALLEL_TREES, STATE, named_trees
from p2p.filestore.storing.flush import sync_file_system
from p2p.filestore.storing.store import IncomingTree, Store
from p2p.raft.effects import Config
from p2p.raft.journal import snapshot
from p2p.raft.storage import CHAIN_BYTES
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.identity import new_cluster_id
from p2p.system.ids import ClusterId, Index, NodeId, Term
from p2p.transfer.content import digests_of
from p2p.transfer.durable import delete
from p2p.transfer.holes import copy_file

UNFINISHED, SALVAGED = "restoring", "salvaged"


class CannotRestore(Exception):
    """There is no usable backup."""


@dataclass
class RestoredBackup:
    """`skipped` says why newer backups were not used. `failed` has a message for each tree that was not restored."""

    number: int
    manifest: BackupManifest
    trees: dict[str, str]
    skipped: list[str]
    cluster: str = ""
    secrets: int = 0
    failed: dict[str, str] = field(default_factory=dict)


def is_usable(folder: Path) -> bool:
    """Return whether the folder is new, empty, or holds only an interrupted restore."""
    if not folder.exists():
        return True
    return folder.is_dir() and not {path.name for path in folder.iterdir()} - {UNFINISHED, "lost+found"}


def restore(
    archive: BackupArchive,
    folder: Path,
    node: str,
    *,
    number: int | None = None,
    queue_only: bool = False,
    on_bytes: Callable[[int], None] = lambda size: None,
) -> RestoredBackup:
    """Restore backup `number`, or the newest whose queue is intact. Raises CannotRestore, BucketError and OSError."""
    work = folder / UNFINISHED
    restored = _restore_queue(archive, work, number)
    restored.cluster = _found_cluster(work, NodeId(node), ClusterId(restored.manifest.cluster))
    with closing(QueueReader(str(work / STATE))) as reader:
        restored.secrets = reader.access.count("secret")
    store = Store(work / "files")

    def restore_tree(root: str) -> tuple[str, str]:
        return root, _restore_tree(archive, store, root, work / SALVAGED / root[:12], on_bytes)

    if queue_only:
        restored.failed = dict.fromkeys(sorted(restored.trees.keys() - archive.roots()), "not in the backup")
    else:
        results = in_parallel(restore_tree, restored.trees, PARALLEL_TREES)
        restored.failed = {root: problem for root, problem in results if problem}
    sync_file_system(work)
    for path in sorted(work.iterdir(), key=lambda path: path.name == "raft.db"):
        path.replace(folder / path.name)
    work.rmdir()
    sync_file_system(folder)
    return restored


def _restore_queue(archive: BackupArchive, work: Path, number: int | None) -> RestoredBackup:
    keys = archive.manifests()
    if not keys:
        raise CannotRestore(f"there is no backup in {archive.name}")
    candidates = [key for key in keys if number in (None, key.number)]
    if not candidates:
        raise CannotRestore(f"{archive.name} has no backup {number}; its newest is {keys[0].number}")
    work.parent.mkdir(parents=True, exist_ok=True)
    work.parent.chmod(0o700)
    work.mkdir(exist_ok=True)
    for path in work.iterdir():
        if path.name != "files":
            delete(path)
    skipped: list[str] = []
    for key in candidates:
        try:
            manifest = archive.manifest(key.key)
            (entry,) = (entry for entry in archive.tree(manifest.queue).entries if entry.path == STATE.encode())
            with (work / STATE).open("wb") as file:
                file.writelines(in_parallel(archive.chunk, digests_of(entry.content)))
            return RestoredBackup(key.number, manifest, named_trees(archive, manifest.queue), skipped)
        except BadObject as error:
            skipped.append(f"backup {key.number} is unusable: {error}")
    raise CannotRestore("; ".join(skipped[:5]))


def _found_cluster(work: Path, node: NodeId, old: ClusterId) -> ClusterId:
    """Create a journal that continues after the restored queue, and the snapshot that joining nodes download."""
    state = work / STATE
    QueueState(str(state)).close()  # opening brings its schema up to date
    with closing(apsw.Connection(str(state))) as db:
        db.execute("DELETE FROM nodes")  # a new machine with an old name is neither drained nor cordoned
        meta = {key: cast(int, value) for key, value in db.execute("SELECT key, value FROM meta")}
    cluster, chain = new_cluster_id(), secrets.token_bytes(CHAIN_BYTES)
    with closing(DiskLog(work / "raft.db", node)) as journal:
        config = Config((journal.load(applied=Index(0)).identity.voter,))
        journal.found(old, config)
        journal.reset(Index(meta["applied"]), Term(meta["term"]), chain, config)
        journal.recover(cluster, config)
    snapshot.take(state, work / "snapshots", describe=lambda index: (chain, config))
    return cluster


def _restore_tree(
    archive: BackupArchive, store: Store, root: str, salvage: Path, on_bytes: Callable[[int], None]
) -> str:
    """Return what is wrong with the tree, or ""."""
    if store.has(root):
        return ""
    try:
        arrival = store.receive(archive.tree(root))
    except BadObject as error:
        return str(error)
    problems = archive.fill(arrival, on_bytes)
    if not problems:
        arrival.finish()
        return ""
    lost = [os.fsdecode(path) or "the file" for path in _salvage(store, arrival, salvage)]
    rest = f"; the other files are in {SALVAGED}/{salvage.name}" if salvage.exists() else ""
    return f"{', '.join(problems)} (needed for {', '.join(lost)}){rest}"


def _salvage(store: Store, arrival: IncomingTree, target: Path) -> list[bytes]:
    """Copy the intact files of an incomplete tree to `target`, and return the paths of the others."""
    bad, lost = set(arrival.missing_objects()), []
    for entry in arrival.tree.entries:
        if entry.is_file and entry.object in bad:
            lost.append(entry.path)
        elif entry.is_file and entry.size:
            path, arrived = target / os.fsdecode(entry.path), arrival.path_of(entry.object)
            path.parent.mkdir(parents=True, exist_ok=True)
            if (data := arrival.packs.read(entry.object)) is not None:
                path.write_bytes(data)
            else:
                copy_file(arrived if arrived.exists() else store.object_path(entry.object), path)
    return lost
