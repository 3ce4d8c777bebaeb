"""Keeps a continuous backup at ``archive.url``, and records in the leader's `FileHolders` which trees are in it.

Only the leader writes. Each round copies the queue, uploads the trees that the archive lacks, and writes a manifest. A
round keeps no state that the next one depends on, so a new leader or the end of an outage needs no special handling.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from typing_extensions import TypedDict

from config.settings import ArchiveSettings
from coordination.alert_catalogue import (
    ARCHIVE_DIFFERS,
    ARCHIVE_FAILING,
    ARCHIVE_INCOMPLETE,
    ARCHIVE_NOT_PRUNED,
    AlertName,
)
from coordination.alerts import AlertBook
from coordination.http.link import Links
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.holders import FileHolders
from coordination.responses import says
from coordination.wording import few
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.filestore.backup.archive import BackupArchive, BackupManifest, BadObject, NotOwner
from p2p.filestore.backup.bucket import BucketError
from p2p.filestore.backup.prune import HOUR, expired, prune
from p2p.filestore.backup.queue_copy import QueueCopy, copy_queue
from p2p.filestore.backup.save import FolderSource, NodeSource, Saver, named_trees
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop
from p2p.system.tasks import cancel_all, in_thread
from p2p.transfer.download import Stopped, Unavailable
from p2p.transfer.durable import delete

LOOK_SECONDS = 1.0
IDLE_ROUNDS = 20  # while the queue is unchanged, the archive is checked once in this many intervals
PRUNE_HOURS = 6.0  # an expired manifest is deleted at this age at the latest
STALLED_SECONDS = 600.0  # a round is reported as failing after this long without a response of the store
RESPONSE_SECONDS = 2.0


class ArchiveStatus(TypedDict):
    """The state of the continuous backup."""

    url: Annotated[str | None, says("the leader's archive.url; null if it has none")]
    behind_seconds: Annotated[
        float | None, says("time since the archive was last up to date; null until the leader has found a backup")
    ]
    missing: Annotated[int, says("trees that the newest backup lacks, because no node provided them")]
    error: Annotated[str | None, says("why the archive cannot be written")]


class ArchiveLoop(Loop):
    """A round runs as a separate task, so a long upload does not look like a stuck loop."""

    name = "ArchiveLoop"

    def __init__(
        self,
        archive: BackupArchive,
        settings: ArchiveSettings,
        files: NodeFiles,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        *,
        leader_check: LeaderCheck,
        state: Path,
        cluster: Callable[[], str],
        applied: Callable[[], int],
    ) -> None:
        super().__init__(min(LOOK_SECONDS, settings.interval_seconds))
        self._archive, self._settings, self._files = archive, settings, files
        self._dispatcher, self._alerts, self._leader_check = dispatcher, alerts, leader_check
        self._state, self._cluster, self._applied = state, cluster, applied
        self._round: asyncio.Task[None] | None = None
        self._holders = FileHolders()
        self._reset()

    def _reset(self) -> None:
        self._ended_at = float("-inf")  # monotonic time of the last round's end
        self._started_at = float("inf")  # monotonic time of the current round's start
        self._newest: BackupManifest | None = None
        self._current_at: float | None = None  # when the archive last had everything, in unix seconds
        self._error, self._failures, self._prune_error = "", 0, ""
        self._prune_after = float("-inf")
        self._missing: dict[str, str] = {}  # trees that the last round could not save
        self._still_missing: list[str] = []  # descriptions of those that the round before could not save either
        self._is_known = False  # whether the alerts of an earlier leader have been checked

    def status(self) -> ArchiveStatus:
        behind = None if self._current_at is None else max(time.time() - self._current_at, 0.0)
        return {
            "url": self._archive.name,
            "behind_seconds": 0.0 if self._is_current() else behind,
            "missing": len(self._missing),
            "error": self._error or None,
        }

    def _is_current(self) -> bool:
        return self._newest is not None and self._newest.applied >= self._applied()

    async def clean_up(self) -> None:
        if (task := self._round) is not None:
            self._round = None
            await cancel_all([task])

    async def turn(self) -> None:
        if not self._dispatcher.leads:
            await self.clean_up()
            self._reset()
            await self._leader_check.run(leads=False)
            return
        await self._leader_check.run(leads=True)
        if self._holders is not self._dispatcher.files:  # a new term
            await self.clean_up()
            self._reset()
            self._holders = self._dispatcher.files
            self._holders.awaits_archive = True
        if self._is_current():
            self._current_at = time.time()
        if self._round is not None and self._round.done():
            task, self._round = self._round, None
            task.result()
        is_idle = self._is_current() and not (self._error or self._missing)
        pause = self._settings.interval_seconds * (IDLE_ROUNDS if is_idle else 1)
        if self._round is None and time.monotonic() - self._ended_at >= pause:
            self._round = asyncio.create_task(self._run_round(), name="archive")
            self._started_at = time.monotonic()
        elif self._round is not None and self._is_stalled():
            self._error = f"{self._archive.name} has not responded for {STALLED_SECONDS / 60:g} minutes"
            self._is_known = True
        if self._is_known:
            self._alerts.reconcile(ARCHIVE_FAILING.source, self._breaches(), self._dispatcher.now_ms())

    def _is_stalled(self) -> bool:
        """A request to a hung mount or driver never fails, and cannot be interrupted."""
        return time.monotonic() - max(self._started_at, self._archive.bucket.responded_at) >= STALLED_SECONDS

    def _breaches(self) -> dict[AlertName, str]:
        found = {}
        if self._error:
            found[ARCHIVE_FAILING.name] = (
                f"the archive cannot be written, so new data is on the nodes only: {self._error}"
            )
        if names := self._still_missing:
            found[ARCHIVE_INCOMPLETE.name] = f"not archived, because no node provides them: {few(names)}"
        if self._prune_error:
            found[ARCHIVE_NOT_PRUNED.name] = f"old objects are not deleted from the archive: {self._prune_error}"
        return found

    async def _run_round(self) -> None:
        links, folder = Links(), self._files.store.folder / "archive-queue"
        try:
            await self._save(folder, links)
            self._error, self._failures, self._is_known = "", 0, True
            await self._prune(links)
        except (BucketError, BadObject, Unavailable, OSError) as error:
            self._failed(error)
            if isinstance(error, NotOwner):  # the new owner may delete objects, so nodes must keep what they have
                self._holders.archived = {root for root in self._holders.archived if not self._holders.ever_had(root)}
            self._failures += 1
            if self._failures > 1:  # a single failure is retried without an alert
                self._error, self._is_known = str(error), True
        finally:
            links.end()
            self._ended_at = time.monotonic()
            await asyncio.to_thread(delete, folder)

    async def _save(self, folder: Path, links: Links) -> None:
        archive, cluster, holders = self._archive, self._cluster(), self._holders
        if holders.awaits_archive:
            await self._resume()
        await in_thread(archive.claim, cluster)
        copy = await asyncio.to_thread(copy_queue, self._state, folder)
        trees, missing = await in_thread(self._upload, copy, links)
        manifest = BackupManifest(cluster, copy.applied, copy.taken_at, copy.files.tree.root, sorted(missing))
        await in_thread(archive.publish, manifest)
        # A tree that must be on every node is not offered for eviction.
        pinned = {root for root in copy.everywhere if holders.ever_had(root)}
        holders.archived = trees.keys() - missing.keys() - pinned
        self._still_missing = [trees[root] for root in missing if root in self._missing]
        self._newest, self._current_at, self._missing = manifest, copy.taken_at, missing
        self.stats["manifests"] += 1

    async def _resume(self) -> None:
        """Learn what an earlier leader, or the cluster that this one was restored from, has archived."""
        archive, holders = self._archive, self._holders
        if keys := await in_thread(archive.manifests):
            with suppress(BadObject):
                newest = await in_thread(archive.manifest, keys[0].key)
                trees = await in_thread(named_trees, archive, newest.queue)
                if await in_thread(archive.owner) == self._cluster():
                    holders.archived = trees.keys() - set(newest.missing)
                    self._current_at = newest.taken_at
        holders.awaits_archive = False

    def _upload(self, copy: QueueCopy, links: Links) -> tuple[dict[str, str], dict[str, str]]:
        """Return the trees of the copy, and why some were not saved. Blocks."""
        saver, root = Saver(self._archive, links), copy.files.tree.root
        saver.save(FolderSource(copy.files), root)
        trees = named_trees(self._archive, root)
        results = saver.save_all(NodeSource(self._files.peers.own(), links), trees, self._archive.roots())
        missing = {root: why for root, why in results if why}
        self.stats["uploaded_bytes"] += saver.uploaded_bytes
        return trees, missing

    async def _prune(self, links: Links) -> None:
        """Pruning reads every file list in the archive, so expired manifests are collected for a while first."""
        now, keep_hours = time.time(), self._settings.keep_hours
        wait = min(keep_hours, PRUNE_HOURS) * HOUR
        if now < self._prune_after:
            return
        old = expired(await in_thread(self._archive.manifests), now, keep_hours)
        if not old or now - old[-1].taken_at < wait:
            return
        self._prune_after = now + wait
        try:
            self.stats["deleted_objects"] += await in_thread(prune, self._archive, self._cluster(), old, links)
            self._prune_error = ""
        except (BucketError, BadObject, Stopped) as error:
            self._prune_error, self._prune_after = str(error), now + wait / 10


class LeaderCheck:
    """Raises an alert on a node whose ``archive.url`` is not the leader's. It queries each leader once, because the
    setting changes only with a restart, which starts a new term."""

    def __init__(
        self, url: str, leadership: LeaderTracker, peers: PeerClient, alerts: AlertBook, now_ms: Callable[[], int]
    ) -> None:
        self._url, self._leadership, self._peers, self._alerts, self._now_ms = url, leadership, peers, alerts, now_ms
        self._checked: object = None
        self._breaches: dict[AlertName, str] = {}

    async def run(self, *, leads: bool) -> None:
        leader = self._leadership.leader
        if leads:
            self._breaches = {}
        elif leader != self._checked and leader.address is not None:
            try:
                url = (await self._peers.call("GET", leader.address, "/admin/archive", seconds=RESPONSE_SECONDS))["url"]
            except (PeerRefused, PeerUnreachable):
                return
            theirs = f"archives to {url}" if url else "has no archive.url"
            message = f"nothing is written to {self._url}, because the leader {leader.node} {theirs}"
            self._checked, self._breaches = leader, {} if url == self._url else {ARCHIVE_DIFFERS.name: message}
        self._alerts.reconcile(ARCHIVE_DIFFERS.source, self._breaches, self._now_ms())
