"""Keeps a queued job off the nodes that have no room for the snapshot that it must restore. Lasts for one term.
Such a job gets its own lane without those nodes. It then delays no other job, and preempts only where it can start."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import NamedTuple

from coordination.findings import pending
from coordination.leader.core import LeaderCore
from coordination.leader.files.lost import LOST
from coordination.leader.placing.next_hosts import LARGE_BYTES
from coordination.queue.claimed import Claimed
from coordination.queue.pending_lanes import ChangedLanes, ReadyLane
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import need_of, without_hints
from coordination.scheduling.reasons import Miss
from coordination.wording import size_of

READS = 3  # in one round, while jobs keep returning to the queue


class _Restore(NamedTuple):
    seq: int
    requires: str
    trees: list[Outputs]  # one for each member
    total: Callable[[Iterable[int]], int]  # of their sizes; the smallest if each member restores only its own


class Restores:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self.unread: set[str] = set()  # jobs that are queued again, or have another snapshot
        self._rooms: dict[str, int] = {}  # in bytes; a worker that reports none is not excluded
        self._has_changed = self._is_due = False  # the rooms have changed; they must be compared before a round
        self._jobs: dict[str, _Restore] = {}
        self._lacking: dict[int, set[str]] = {}  # nodes, by job number
        self._own_lanes: dict[int, list[int]] = {}  # by the lane from which they were split

    def note_room(self, worker: str, room: int | None) -> None:
        known = self._rooms.pop(worker, None)
        self._has_changed |= room != known
        if room is not None:
            self._rooms[worker] = room
            self._is_due |= known is None

    def tick(self) -> None:
        """A job that is held back also depends on who has its snapshot, and on the nodes of pools."""
        self._is_due |= self._has_changed or bool(self._lacking)
        self._has_changed = False

    def forget(self, jobs: Iterable[str]) -> None:
        for job in jobs if self._jobs else ():
            self._jobs.pop(job, None)

    def misses(self, id: str) -> dict[str, Miss]:
        """The nodes that lack room for this job, for `why`."""
        if (job := self._jobs.get(id)) is None:
            return {}
        wants = f"needs {size_of(job.total(map(self._space, job.trees)))} of disk to restore its snapshot"
        rooms = {name: self._rooms[name] for name in sorted(self._short_of(job, self._by_room()))}
        has = "{} has room for {} (see p2pctl files usage)"
        return {
            name: Miss(wants, room, has.format(name, size_of(room)), code=pending.DISK) for name, room in rooms.items()
        }

    def _space(self, tree: Outputs) -> int:
        return self._leader.files.data_bytes(tree.root, tree.size)

    def _by_room(self) -> list[str]:
        return sorted(self._rooms, key=self._rooms.__getitem__)

    def _short_of(self, job: _Restore, by_room: list[str]) -> set[str]:
        """The nodes that lack room for the trees that they do not have."""
        leader, files, nodes = self._leader, self._leader.files, self._leader.rounds.planner.candidates
        size = job.total(map(self._space, job.trees))
        short = set(by_room[: bisect_left(by_room, size, key=self._rooms.__getitem__)])
        if not short or any(gone.state == LOST for tree in job.trees if (gone := files.absence(tree.root))):
            return set()
        for name in {name for tree in job.trees for name in files.ever_had(tree.root)} & short:
            lacking = (0 if name in files.ever_had(tree.root) else self._space(tree) for tree in job.trees)
            if self._rooms[name] >= job.total(lacking):
                short.remove(name)
        # A pool would rent machines that are too small forever. The attempt fails on an idle one instead.
        need = without_hints(need_of(job.requires))[-1]
        if nodes.pooled and not nodes.could_among(need, lambda node: node.name not in short):
            return {name for name in short if name not in nodes.pooled or name in leader.leases.by_worker}
        return short

    async def lanes(self, read: Callable[[int, int], Awaitable[ChangedLanes]], limit: int, since: int) -> ChangedLanes:
        """The lanes that `read` returns, after the split. Nothing is awaited after `read`, or they would be stale."""
        for _ in range(READS):
            if self.unread:
                await self._read_jobs()
            if self._is_due and (self._jobs or self._lacking):
                by_room, before, self._is_due = self._by_room(), self._lacking, False
                self._lacking = {job.seq: few for job in self._jobs.values() if (few := self._short_of(job, by_room))}
                since = since if self._lacking == before else 0
            changed = await read(limit + len(self._lacking), since)
            if not (self.unread or (self._is_due and self._jobs)):
                break
        if not (self._lacking or self._own_lanes):
            return changed
        self._own_lanes = {} if changed.whole else self._own_lanes
        parts = (part for lane in changed.lanes for part in self._split(lane))
        return changed._replace(lanes=sorted(parts, key=lambda part: bool(part.heads)))  # a job may change its lane

    async def _read_jobs(self) -> None:
        ids, self.unread = self.unread, set()
        self.note(await self._leader.ask(lambda reader: reader.next_attempts(ids)))

    def note(self, jobs: Iterable[Claimed]) -> None:
        for job in jobs:
            trees = [member.whole for snapshot in job.snapshots for member in snapshot.members.values()]
            if sum(tree.size for tree in trees) >= LARGE_BYTES and job.id not in self._leader.leases.by_job:
                total = min if json.loads(job.spec).get("restore") == "own" else sum  # the ranks are not known yet
                self._jobs[job.id], self._is_due = _Restore(job.seq, job.requires, trees, total), True

    def _split(self, lane: ReadyLane) -> Iterator[ReadyLane]:
        """An empty lane is dropped. The numbers of own lanes are below `rounds.NEW`."""
        own = {-1 - head.seq: head for head in lane.heads if head.seq in self._lacking}
        yield from (ReadyLane(gone, 0, "{}", ()) for gone in self._own_lanes.pop(lane.shape, ()) if gone not in own)
        for number, head in own.items():
            self._own_lanes.setdefault(lane.shape, []).append(number)
            text = json.dumps({**json.loads(lane.requires), "lacks_room": sorted(self._lacking[head.seq])})
            yield ReadyLane(number, 1, text, (head,))
        heads = tuple(head for head in lane.heads if head.seq not in self._lacking)
        yield lane._replace(jobs=lane.jobs - len(own), heads=heads)
