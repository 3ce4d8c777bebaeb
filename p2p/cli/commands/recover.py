"""``p2pctl cluster recover``: creates a new cluster from one surviving voter after permanent loss of quorum.

Raft cannot know that a majority will never return, so an operator decides. Acknowledged entries that had not reached
this disk are lost. The cluster and the disk get new ids, so that members of the old and new clusters reject each other.

The command locks the data directory of a stopped node, and `p2p.raft.storage.LogStore.recover` makes the change.
"""

from __future__ import annotations

import time
from pathlib import Path

import apsw

from coordination.http.endpoint import JsonObject
from coordination.queue import commands
from coordination.wording import clock
from p2p.cli.output import cluster as show
from p2p.raft.effects import Config
from p2p.raft.journal import snapshot
from p2p.raft.storage import StorageError, lock
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.identity import new_cluster_id
from p2p.raft.storage.inspect_store import StoreSummary, inspect_store
from p2p.system.errors import CommandFailed, Usage
from p2p.system.ids import Index, NodeId, node_of
from p2p.system.locks import CannotLock

FLAG = "--i-accept-data-loss"
WISH = "voter.wish"  # see `p2p.cluster.cluster`


def recover(folder: Path, *, node: str | None, accepted: bool) -> JsonObject:
    """Inspect the store and, if `accepted`, recover it. Raises Usage or Failed without changing anything."""
    if not (folder / "raft.db").is_file():
        raise Usage(
            f"--data-dir: there is no journal in {folder}", "use the folder that contains raft.db, data/<node-id>"
        )
    try:
        held = lock.take(folder)
    except CannotLock as error:
        raise CommandFailed(str(error), "nothing was changed") from None
    if held is None:
        raise CommandFailed(
            f"a node runs on {folder} (process {lock.holder(folder)}): a running node is not recovered",
            "stop it first: pkill -INT -f '[p]2p_orchestrator'",
        )
    with held:
        try:
            summary = inspect_store(folder / "raft.db")
            _check(summary, folder, node)
            report = _describe(summary, folder)
            return report | _carry_out(summary, folder, report["applied"]) if accepted else report
        except (StorageError, snapshot.SnapshotError) as error:
            raise CommandFailed(str(error), "nothing was changed") from None


def _check(summary: StoreSummary, folder: Path, node: str | None) -> None:
    owner = summary.identity
    if node is not None and node != owner.node:
        raise Usage(f"--node-id: {folder} belongs to node {owner.node}, not to {node}")
    if not owner.cluster or not summary.last:
        raise CommandFailed(
            f"{owner.node} holds no copy of the queue: there is nothing to recover here",
            "use the data directory of a node that was a voter",
        )
    if summary.config.voters == (owner.voter,):
        raise CommandFailed(
            f"{owner.node} is the only voter of cluster {owner.cluster}: it needs no recovery", "start it"
        )
    if snapshot.pending_install(folder / "snapshots") is not None:
        raise CommandFailed(
            f"{owner.node} was stopped while installing a snapshot",
            "start the node once, stop it, and do this again",
        )


def _describe(summary: StoreSummary, folder: Path) -> JsonObject:
    owner = summary.identity
    applied = _applied(folder / "state.db")
    return {
        "node": owner.node,
        "old_cluster": owner.cluster,
        "others": sorted({str(node_of(voter)) for voter in summary.config.voters} - {str(owner.node)}),
        "last_index": summary.last,
        "last_term": summary.last_term,
        "committed_index": max(summary.acked_floor, applied),
        "applied": applied,
        "newest_command": _time_of(summary.newest),
        "done": False,
    }


def _applied(state: Path) -> int:
    """The queue's applied index, or 0 if it is unreadable, in which case the node rebuilds the queue."""
    if not state.exists():
        return 0
    try:
        db = apsw.Connection(str(state), flags=apsw.SQLITE_OPEN_READONLY)
        try:
            row = db.execute("SELECT value FROM meta WHERE key = 'applied'").fetchone()
        finally:
            db.close()
    except apsw.Error:
        return 0
    return row[0] if row and isinstance(row[0], int) else 0


def _time_of(body: bytes | None) -> float | None:
    """When the command was made, in unix seconds; None if it cannot be read."""
    try:
        return commands.decode(body).at_ms / 1000 if body else None
    except commands.UnknownCommand:
        return None


def _carry_out(summary: StoreSummary, folder: Path, applied: int) -> JsonObject:
    store = DiskLog(folder / "raft.db", NodeId(summary.identity.node), adopt=True)
    try:
        me = store.load(applied=Index(applied)).identity.voter
        cluster = new_cluster_id()
        store.recover(cluster, Config((me,)))
    finally:
        store.close()
    (folder / WISH).unlink(missing_ok=True)  # the only node must vote, even if it was demoted earlier
    return {"done": True, "cluster": cluster}


def lines(report: JsonObject) -> list[str]:
    node, others = report["node"], ", ".join(report["others"]) or "other voters"
    committed, last = report["committed_index"], report["last_index"]
    newest = report["newest_command"]
    when = f"; the newest is {show.age(time.time() - newest)} ({clock(newest)})" if newest else ""
    found = [
        f"{node} holds entries up to {last} of term {report['last_term']} of cluster {report['old_cluster']}{when}.",
        f"Kept: the acknowledged entries up to {committed}"
        + (f"; also {committed + 1} to {last}, which may not all have been acknowledged" if last > committed else "")
        + ".",
        f"Lost: whatever {others} acknowledged after entry {last}.",
        "Tokens (journal indexes) issued after that entry will be issued again.",
    ]
    if not report["done"]:
        return [
            *found,
            "If another voter's disk survives, inspect it too. Prefer the latest term, then the highest entry.",
            f"Nothing was changed. To continue with {node} alone, add {FLAG}",
        ]
    return [
        *found,
        f"Done: {node} is the only voter of the new cluster {report['cluster']}. Start it as usual.",
        f"If the cluster token was rotated while {node} was down, put the new token in its token file first.",
        f"Never start {others} with the old journal: on each move raft.db*, state.db* and snapshots aside, then "
        f"start it with --peers and {node}'s address. It joins, and becomes a voter again.",
    ]
