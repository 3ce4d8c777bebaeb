"""Raises alerts for files that are lost, have too few copies, are all in one place, or exceed their share of a disk.

The leader raises the first three, because it knows which node has each tree. A loss is reported immediately. The other
two are reported only after a delay, because `p2p.loops.file_copies` normally adds them soon. The disk alert means
that `p2p.filestore.freeing.cleaner` found too little to delete. The leader also runs `file_expiry` here, and raises
the alert about running jobs whose snapshots fail.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from coordination.alert_catalogue import (
    CRITICAL,
    FILES_FEW_COPIES,
    FILES_IN_ONE_PLACE,
    FILES_LOST,
    FILES_OVER_SHARE,
    SNAPSHOTS_FAILING,
    SPACE_RUNNING_OUT,
)
from coordination.alerts import AlertBook
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.lost import LOST, Absence
from coordination.leader.files.reports import MissingFiles, all_missing
from coordination.leader.monitoring.snapshot_warnings import unprotected
from coordination.leader.space.file_expiry import FileExpiry
from coordination.queue.tables.tree_refs import DEFINITION, INPUTS, LOGS, NAME, OUTPUTS, SCHEDULE, SNAPSHOT
from coordination.reads.files.names import NameVersion
from coordination.reads.files.owners import Owner
from coordination.scheduling.space import shortage
from coordination.wording import few
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop
from p2p.system import disk_space

EXPIRY_SECONDS = 20.0  # unless space is short
INTERVAL_SECONDS, LOSS_SECONDS, SOON_SECONDS = 30.0, 5.0, 2.0
PATIENCE_SECONDS = 300.0  # how long a shortage of copies or disk space may last without an alert
UNPROTECTED_SECONDS = 30.0  # a worker has retried a failed snapshot a few times within this time
GATHER_SECONDS = 30.0  # all nodes report their trees to a new leader within this time
PAGE = 1_000
FREE_SPACE = "p2pctl files usage shows what uses the space; p2pctl jobs rm JOB and p2pctl files drop NAME free it"
REMEDIES = {  # by kind of owner, the most important first
    NAME: "p2pctl files drop NAME@VERSION deletes a version",
    OUTPUTS: "p2pctl retry JOB runs a job again",
    SNAPSHOT: "p2pctl retry JOB runs a job again",
    INPUTS: "a job without its inputs must be cancelled and submitted again",
    SCHEDULE: "a schedule must be added again",
    DEFINITION: "p2pctl jobs apply FILE uploads the folders of kinds again",
    LOGS: "p2pctl jobs rm JOB deletes a job's files and logs",
}


class Short(NamedTuple):
    version: NameVersion
    has: int
    wanted: int

    def __str__(self) -> str:
        return f"{self.version.name}@{self.version.version} ({self.has} of {self.wanted})"


class FileAlertsLoop(Loop):
    name = "FileAlertsLoop"

    def __init__(
        self,
        files: NodeFiles,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        *,
        node: str,
        expiry: FileExpiry | None = None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(SOON_SECONDS)
        self._files, self._dispatcher, self._alerts, self._node = files, dispatcher, alerts, node
        self._monotonic, self._expiry, self._expired_at = monotonic, expiry, float("-inf")
        self.short: int | None = None  # number of versions with too few copies; None on a follower
        self._short_since: dict[tuple[str, int], float] = {}
        self._trees_short_since: dict[str, float] = {}
        self._in_one_place_since: dict[str, float] | None = None  # by root or job; None until this leader knows them
        self._over_since: float | None = None
        self._unprotected_since: dict[str, float] = {}  # by job
        dispatcher.hooks.missing_files_changed.append(self.poke)

    async def turn(self) -> None:
        await self._look_at_disk()
        if not self._dispatcher.leads:
            self.short, self.interval_seconds = None, SOON_SECONDS
            self._short_since, self._trees_short_since, self._unprotected_since = {}, {}, {}
            self._in_one_place_since = None
        elif self._knows_holders():
            has_unprotected = self._look_at_snapshots()
            has_loss = await self._look_at_copies()
            self.interval_seconds = LOSS_SECONDS if has_loss or has_unprotected else INTERVAL_SECONDS
            await self._expire()

    async def _expire(self) -> None:
        if self._expiry is None or not self._dispatcher.leads:
            return
        if is_urgent := self._expiry.is_urgent:
            self.interval_seconds = LOSS_SECONDS
        if self._monotonic() - self._expired_at < max(0 if is_urgent else EXPIRY_SECONDS, self._expiry.pause_seconds()):
            return
        self._expired_at = self._monotonic()
        knows_space = self._expiry.knows_space(self._alive())
        message = await self._expiry.run(self._alive())
        if self._dispatcher.leads and (knows_space or not self._alerts.names(SPACE_RUNNING_OUT.source)):
            breaches = {SPACE_RUNNING_OUT.name: message} if message else {}
            self._alerts.reconcile(SPACE_RUNNING_OUT.source, breaches, self._dispatcher.now_ms())

    def _look_at_snapshots(self) -> bool:
        """Returns whether the snapshots of a job fail, or the alert about that is still active."""
        jobs, now = unprotected(self._dispatcher.leases), self._monotonic()
        is_active = bool(self._alerts.names(SNAPSHOTS_FAILING.source))
        first = now - UNPROTECTED_SECONDS if is_active else now  # a new leader does not repeat the delay
        self._unprotected_since = since = {job: self._unprotected_since.get(job, first) for job in jobs}
        breaches = {}
        if old := [job for job in jobs if now - since[job] >= UNPROTECTED_SECONDS]:
            breaches[SNAPSHOTS_FAILING.name] = (
                f"an interruption would lose the recent work of {few(old)}: {jobs[old[0]]}. {FREE_SPACE}"
            )
        self._alerts.reconcile(SNAPSHOTS_FAILING.source, breaches, self._dispatcher.now_ms())
        return bool(jobs) or is_active

    # -- copies ------------------------------------------------------------------------------------------------------

    def _alive(self) -> set[str]:
        return {self._node, *self._files.others()}

    def _knows_holders(self) -> bool:
        """Whether every node has reported its trees to this leader. It does not wait long for a silent one."""
        known = self._alive() <= self._dispatcher.files.reported
        return known or self._dispatcher.led_for_seconds() >= GATHER_SECONDS

    async def _look_at_copies(self) -> bool:
        """Returns whether a loss is reported."""
        # A new leader rechecks an active alert without repeating the delay.
        standing, now = self._alerts.names(FILES_LOST.source), self._monotonic()
        in_one_place = await self._in_one_place(now, is_active=FILES_IN_ONE_PLACE.name in standing)
        first = now - PATIENCE_SECONDS if FILES_FEW_COPIES.name in standing and self.short is None else now
        names, others = await self._short_names(first, now), await self._short_others(first, now)
        missing, holders = await all_missing(self._dispatcher), self._dispatcher.files
        if not self._dispatcher.leads:  # the next leader decides about the alerts
            return False
        breaches, now_ms = {}, self._dispatcher.now_ms()
        if names or others:
            breaches[FILES_FEW_COPIES.name] = _in_words(names, others)
        if in_one_place:
            breaches[FILES_IN_ONE_PLACE.name] = f"the loss of one site or machine would lose: {few(in_one_place)}"
        if any(shortage(holders.free_bytes.get(node)) for node in self._alive()):
            breaches = {name: f"{text}. Some nodes are short of space: {FREE_SPACE}" for name, text in breaches.items()}
        # An active alert lasts until the files are found, so a new leader does not clear it and raise it again.
        lost = [loss for loss in missing if loss.absence.state == LOST or FILES_LOST.name in standing]
        if lost:
            breaches[FILES_LOST.name] = _loss_in_words(lost)
            self._alerts.update(FILES_LOST.name, breaches[FILES_LOST.name], now_ms)
        awaits_places = FILES_IN_ONE_PLACE.name in standing and self._in_one_place_since is None
        if (holders.is_surveyed or FILES_LOST.name not in standing) and not awaits_places:
            has_name_without_copy = any(not short.has for short in names)
            if has_name_without_copy:  # `reconcile` does not lower the severity
                self._alerts.update(FILES_FEW_COPIES.name, breaches[FILES_FEW_COPIES.name], now_ms, severity=CRITICAL)
            self._alerts.reconcile(FILES_LOST.source, breaches, now_ms)
        return FILES_LOST.name in self._alerts.names(FILES_LOST.source)

    async def _in_one_place(self, now: float, *, is_active: bool) -> list[str]:
        """Names the files that have been at one site, or on one machine, for too long."""
        holders = self._dispatcher.files
        if holders.site_copies is None:  # no survey has had the reports of all nodes
            return []
        roots, jobs, earlier = holders.in_one_place, holders.jobs_in_one_place, self._in_one_place_since
        first = now - PATIENCE_SECONDS if is_active and earlier is None else now
        self._in_one_place_since = since = {key: (earlier or {}).get(key, first) for key in (*roots, *jobs)}
        old = {key for key, at in since.items() if now - at >= PATIENCE_SECONDS}
        old_roots, old_jobs = list(old & roots), sorted(old & jobs)
        owners = await self._dispatcher.ask(lambda reader: reader.files.owners.of_trees(old_roots)) if old_roots else []
        return list(dict.fromkeys([*(f"recent snapshots of {job}" for job in old_jobs), *map(str, owners)]))

    async def _short_others(self, first: float, now: float) -> list[Owner]:
        """The jobs and schedules whose trees have been short of copies for too long."""
        since = {root: self._trees_short_since.get(root, first) for root in self._dispatcher.files.short}
        self._trees_short_since = since
        old = [root for root, at in since.items() if now - at >= PATIENCE_SECONDS]
        owners = await self._dispatcher.ask(lambda reader: reader.files.owners.of_trees(old)) if old else []
        return [owner for owner in owners if owner.kind != NAME]

    async def _short_names(self, first: float, now: float) -> list[Short]:
        """The versions that have had too few copies for too long. A new shortage is dated `first`."""
        found: list[Short] = []
        after = ("", 0)
        while True:
            page = await self._versions(after)
            found += self._too_few(page)
            if len(page) < PAGE:
                break
            after = (page[-1].name, page[-1].version)
        self.short = len(found)
        keys = [(short.version.name, short.version.version) for short in found]
        self._short_since = {key: self._short_since.get(key, first) for key in keys}
        return [
            short for short, key in zip(found, keys, strict=True) if now - self._short_since[key] >= PATIENCE_SECONDS
        ]

    async def _versions(self, after: tuple[str, int]) -> list[NameVersion]:
        return await self._dispatcher.ask(lambda reader: reader.files.all_versions(after, PAGE))

    def _too_few(self, versions: list[NameVersion]) -> Iterator[Short]:
        alive, usual = self._alive(), self._files.settings.copies
        for version in versions:
            wanted = len(alive) if version.copies < 0 else min(version.copies or usual, len(alive))
            has = len(alive.intersection(self._dispatcher.files.holders(version.root)))
            if has < wanted and version.root not in self._dispatcher.files.archived:
                yield Short(version, has, wanted)

    # -- the disk ----------------------------------------------------------------------------------------------------

    async def _look_at_disk(self) -> None:
        store, share = self._files.store, self._files.settings.disk_share
        disk = await asyncio.to_thread(disk_space.usage, store.folder)
        used, now = store.used_bytes, self._monotonic()
        if used <= share * disk.total:
            self._over_since = None
        elif self._over_since is None:
            self._over_since = now
        breaches = {}
        if self._over_since is not None and now - self._over_since >= PATIENCE_SECONDS:
            breaches[FILES_OVER_SHARE.name] = (
                f"files use {used / 1e9:.1f} GB, {used / disk.total:.0%} of the disk under "
                f"{store.folder}, and the limit is {share:.0%} (files.disk_share). Names and jobs still "
                f"need them. {FREE_SPACE}"
            )
        self._alerts.reconcile(FILES_OVER_SHARE.source, breaches, self._dispatcher.now_ms())


def _in_words(names: list[Short], others: list[Owner]) -> str:
    lost = [short for short in names if not short.has]
    gone = "; those with 0 are lost unless their nodes come back" if lost else ""
    return f"files have too few copies: {few([*lost, *(short for short in names if short.has), *others])}{gone}"


def _loss_in_words(lost: list[MissingFiles]) -> str:
    kinds, owners = list(REMEDIES), dict[Absence, list[Owner]]()
    for owner, absence in sorted(lost, key=lambda loss: kinds.index(loss.owner.kind)):
        owners.setdefault(absence, []).append(owner)
    losses = [f"{absence} ({few(list(dict.fromkeys(map(str, some))))})" for absence, some in owners.items()]
    present = {loss.owner.kind for loss in lost}
    remedies = dict.fromkeys(remedy for kind, remedy in REMEDIES.items() if kind in present)
    return (
        f"files are {few(losses, 3)}. p2pctl files missing lists them all. They return if such a node does; "
        f"otherwise {'; '.join(remedies)}"
    )
