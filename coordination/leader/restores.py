"""Keeps a queued job off the nodes that have no room for the snapshot that it must restore. Lasts for one term.
Such a job gets its own lane without those nodes. It then delays no other job, and preempts only where it can start."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import NamedTuple

from coordination.leader.core import LeaderCore
from coordination.queue.pending_lanes import ChangedLanes, ReadyLane
from coordination.queue.state_machine import Claimed
from coordination.scheduling.fit import need_of, without_hints
from coordination.scheduling.reasons import Miss
from coordination.wording import size_of

READS = 3  # in one round, while jobs keep returning to the queue
LARGE_BYTES = 16 << 20  # a smaller snapshot does not affect placement


class Disk(NamedTuple):
    """What a worker reports with its capacity. `room` is the bytes of files that fit once it has freed what it can."""

    room: int
    is_full: bool


class Restores:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self.disks: dict[str, Disk] = {}  # a worker that reports none is not excluded
        self.unread: set[str] = set()  # jobs that are queued again, or have another snapshot
        self.is_due = False  # the room on the nodes must be compared again
        self._jobs: dict[str, Claimed] = {}
        self._lacking: dict[int, list[str]] = {}  # nodes, by job number
        self._own_lanes: dict[int, list[int]] = {}  # by the lane from which they were split

    def forget(self, jobs: Iterable[str]) -> None:
        for job in jobs if self._jobs else ():
            self._jobs.pop(job, None)

    def misses(self, id: str) -> dict[str, Miss]:
        """The nodes that lack room for this job."""
        leader, found = self._leader, dict[str, Miss]()
        if (job := self._jobs.get(id)) is None:
            return found
        trees = [member.whole for member in job.snapshots[0].members.values()]
        total = min if json.loads(job.spec).get("restore") == "own" else sum  # the ranks are not known yet
        wants = f"needs {size_of(total(tree.size for tree in trees))} of disk to restore its snapshot"
        for name, (room, is_full) in self.disks.items():
            if is_full or room < total(one.size * (name not in leader.files.ever_had(one.root)) for one in trees):
                found[name] = Miss(wants, room, f"{name} has room for {size_of(room)} (see p2pctl files usage)")
        need, nodes = without_hints(need_of(job.requires))[-1], leader.rounds.planner.candidates
        # A pool would rent machines that are too small forever. The attempt fails on an idle one instead.
        if found and nodes.pooled and not nodes.could_among(need, lambda node: node.name not in found):
            return {name: found[name] for name in found if name not in nodes.pooled or name in leader.leases.by_worker}
        return found

    async def lanes(self, read: Callable[[int, int], Awaitable[ChangedLanes]], limit: int, since: int) -> ChangedLanes:
        """The lanes that `read` returns, after the split. Nothing is awaited after `read`, or they would be stale."""
        for _ in range(READS):
            if self.unread:
                ids, self.unread = self.unread, set()
                await self.read_jobs(ids)
            if self.is_due:
                lacking = {job.seq: sorted(misses) for id, job in self._jobs.items() if (misses := self.misses(id))}
                since, self._lacking, self.is_due = since if lacking == self._lacking else 0, lacking, False
            changed = await read(limit + len(self._lacking), since)
            if not (self.unread or (self.is_due and self._jobs)):
                break
        if not (self._lacking or self._own_lanes):
            return changed
        self._own_lanes = {} if changed.whole else self._own_lanes
        parts = (part for lane in changed.lanes for part in self._split(lane))
        return changed._replace(lanes=sorted(parts, key=lambda part: bool(part.heads)))  # a job may change its lane

    async def read_jobs(self, ids: Iterable[str] | None) -> None:
        for job in await self._leader.ask(lambda reader: reader.next_attempts(ids)):
            size = sum(member.whole.size for snapshot in job.snapshots for member in snapshot.members.values())
            if size >= LARGE_BYTES and job.id not in self._leader.leases.by_job:
                self._jobs[job.id], self.is_due = job, True

    def _split(self, lane: ReadyLane) -> Iterator[ReadyLane]:
        """An empty lane is dropped. The numbers of own lanes are below `rounds.NEW`."""
        own = {-1 - head.seq: head for head in lane.heads if head.seq in self._lacking}
        yield from (ReadyLane(gone, 0, "{}", ()) for gone in self._own_lanes.pop(lane.shape, ()) if gone not in own)
        for number, head in own.items():
            self._own_lanes.setdefault(lane.shape, []).append(number)
            text = json.dumps({**json.loads(lane.requires), "lacks_room": self._lacking[head.seq]})
            yield ReadyLane(number, 1, text, (head,))
        heads = tuple(head for head in lane.heads if head.seq not in self._lacking)
        yield lane._replace(jobs=lane.jobs - len(own), heads=heads)
