"""This node's side of leaving the cluster permanently, after a spot notice or a drain for removal.

Three things happen concurrently. The node announces ``leaving`` by gossip, upon which the autopilot moves its
leadership and its vote. Its jobs finish, or save and move. Its files are copied to nodes that stay, and then its
environments (`p2p.filestore.leaving`). What remains of all this goes to the log and to the leader.

The last snapshots of jobs come first. If a notice is too short for both, a leader records them before it hands over.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from typing import Protocol

from coordination.errors import in_words
from coordination.leader.files.departures import DepartureOrder, Remaining
from p2p.cluster.cluster import Cluster
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.filestore.leaving.evacuation import Evacuation, Shortfall
from p2p.filestore.leaving.handover import Handover
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.system.tasks import cancel_all
from p2p.worker.dispatcher_client import DispatcherClient

log = logging.getLogger("p2p.node")

IDLE_SECONDS, LEAVING_SECONDS = 1.0, 0.3
LONGEST_PAUSE_SECONDS = 3.0
BLOCKED_SECONDS = 10.0  # an obstacle that lasts this long needs an operator
LOG_SECONDS = 5.0
FLUSH_SECONDS = 1.0
COPY_SHARE = 1 / 4  # the part of a notice period that is reserved for copying what the jobs have saved
TRANSFER_SECONDS = 15.0  # how long overloaded machines may take to work with a new leader


class DepartingNode(Protocol):
    leaving: bool

    @property
    def draining(self) -> bool: ...
    def worker(self) -> WorkerPullLoop | None: ...


class DepartureLoop(Loop):
    name = "DepartureLoop"

    def __init__(
        self, node: str, info: DepartingNode, cluster: Cluster, leader: DispatcherClient, files: NodeFiles
    ) -> None:
        super().__init__(IDLE_SECONDS)
        self._node, self._info, self._cluster, self._leader = node, info, cluster, leader
        self._files = files
        self._evacuation, self._handover = Evacuation(files, self.poke), Handover(files, self.poke)
        self._order: DepartureOrder | None = None  # None until a leader has responded
        self._has_notice = False
        self._safe = asyncio.Event()
        self._obstacle_since: float | None = None
        self._logged, self._logged_when = "", 0.0
        self.remaining = Remaining(("the leader has not responded yet",))

    async def leave(self, seconds: float, *, stops_jobs_now: bool = False) -> None:
        """Leaves before the machine is reclaimed in `seconds`. Returns once this node is safe to stop, or has stopped
        its jobs and has no other node to hand anything to."""
        self._has_notice = True
        worker, job_seconds = self._info.worker(), seconds * (1 - COPY_SHARE)
        if worker is not None and worker.allocations.jobs:
            until_stop = 0.0 if stops_jobs_now else worker.seconds_until_stop(job_seconds)
            if until_stop < TRANSFER_SECONDS:
                self._cluster.keep_leading(seconds * (1 - COPY_SHARE / 2))
        self._announce(leaving=True)
        self.poke()
        own_run = None if self.is_running else asyncio.create_task(self.run())  # an operator has stopped the daemon
        try:
            if worker is not None:
                await worker.leave(job_seconds, stops_jobs_now=stops_jobs_now)
            self._cluster.keep_leading(0)
            if all(member.node == self._node for member in self._cluster.members()):
                return
            for _ in range(2):  # the first result may come from an iteration that started before the last job finished
                self._safe.clear()
                self.poke()
                await self._safe.wait()
        finally:
            if own_run is not None:
                await cancel_all([own_run])

    async def clean_up(self) -> None:
        await self._evacuation.stop()
        await self._handover.stop()

    async def turn(self) -> None:
        if not self._info.leaving and not self._may_be_ordered():
            return
        began = time.monotonic()
        try:
            order = await self._follow_order()
            if self._info.leaving:
                self._note(await self._hand_over(order))
                await self._leader.departure(self._node, self.remaining, order.removal_ms)
        except TRANSIENT_ERRORS as error:
            if self._info.leaving:
                self._note(Remaining((f"the leader does not respond ({in_words(error)})",)))
            return
        if self._info.leaving:
            if not self.remaining.reasons:
                self._safe.set()
            # Surveying many trees loads the leader, so it is done less often.
            pause = min(4 * (time.monotonic() - began), LONGEST_PAUSE_SECONDS)
            self.interval_seconds = max(pause, LEAVING_SECONDS)

    def _may_be_ordered(self) -> bool:
        """A worker learns of a drain from its claims, so it need not poll the leader until then."""
        worker = self._info.worker()
        return self._order is None or worker is None or not worker.is_running or self._info.draining

    async def _follow_order(self) -> DepartureOrder:
        order = self._order = await self._leader.departure(self._node, None, 0)
        leaving = self._has_notice or bool(order.removal_ms)
        if leaving != self._info.leaving:
            log.warning("this node is drained for removal" if leaving else "the removal of this node was cancelled")
            self._announce(leaving=leaving)
            self.interval_seconds, self._obstacle_since, self._logged = IDLE_SECONDS, None, ""
            await self.clean_up()
        return order

    def _announce(self, *, leaving: bool) -> None:
        self._info.leaving = leaving
        self._cluster.refresh()

    async def _hand_over(self, order: DepartureOrder) -> Remaining:
        """Jobs produce logs, and both produce files. They are checked in that order, so that nothing is missed."""
        worker = self._info.worker()
        jobs = max(order.jobs, len(worker.allocations.jobs) if worker is not None else 0)
        has_logs = worker is not None and not jobs and not await _store_logs(worker)
        staying = self._staying(order)
        # The results of an untrusted node were deposited before they were recorded, and no node wants its environments.
        is_source = not self._files.peers.is_untrusted
        short = await self._evacuation.survey(staying) if is_source else Shortfall()
        vote, is_vote_blocked = self._cluster.vote_needed()
        reasons = [vote] if vote else []
        if jobs:
            reasons.append(f"{jobs} {'job has' if jobs == 1 else 'jobs have'} not finished or moved")
        if has_logs:
            reasons.append("the logs of finished jobs are not stored yet")
        if short.trees:
            reasons.append(_describe(short))
        elif is_source and not jobs and (count := await self._handover.survey(staying)):  # results come first
            reasons.append(f"{count} {'environment' if count == 1 else 'environments'} to copy")
        obstacle = ""
        if reasons and not staying:
            obstacle = "no other node is alive and staying"
        elif short.refusal:
            obstacle = f"no node accepts the files ({short.refusal})"
        now = time.monotonic()
        self._obstacle_since = (self._obstacle_since or now) if obstacle or is_vote_blocked else None
        blocked = self._obstacle_since is not None and now - self._obstacle_since >= BLOCKED_SECONDS
        return Remaining(tuple(filter(None, [*reasons, obstacle])), blocked, bool(vote), jobs, short.files, short.bytes)

    def _staying(self, order: DepartureOrder) -> set[str]:
        """The live nodes that store files and are not leaving. The nodes of pools count only if there is no other,
        because they leave too, and often together."""
        others = set(self._files.others()) - set(order.leaving)
        staying = [m for m in self._cluster.members() if m.node in others and not m.meta.get("leaving")]
        own = [m for m in staying if not m.meta.get("pool")]
        return {str(m.node) for m in own or staying}

    def _note(self, remaining: Remaining) -> None:
        """Logs progress periodically, and immediately when the node becomes safe or unsafe to stop."""
        verdict_changed = bool(remaining.reasons) != bool(self.remaining.reasons)
        self.remaining, text, now = remaining, str(remaining), time.monotonic()
        if text != self._logged and (verdict_changed or now - self._logged_when >= LOG_SECONDS):
            self._logged, self._logged_when = text, now
            log.log(logging.WARNING if remaining.blocked else logging.INFO, "leaving: %s", text)


async def _store_logs(worker: WorkerPullLoop) -> bool:
    """Returns whether all logs are stored. If not, storing continues in the background."""
    with suppress(TimeoutError):
        async with asyncio.timeout(FLUSH_SECONDS):
            await worker.flush_logs()
            return not worker.unstored_logs
    return False


def _describe(short: Shortfall) -> str:
    files = f"{short.files} {'file' if short.files == 1 else 'files'} ({max(short.bytes / 1e6, 0.1):,.1f} MB)"
    return f"{files} to copy" + (", including some that no staying node has" if short.only_here else "")
