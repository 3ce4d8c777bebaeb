"""Stops a node that has lost its cluster (`cluster.lost_seconds`), so that a rented machine does not run forever.

The node has contact when a leader responds to it. A cluster that is reachable but has no leader is probably being
repaired, and the node's jobs are still of use, so the node waits longer for it. It does not wait forever, because only
a leader could release its machine. A voter does, because the cluster cannot recover without it. Other pool nodes are no
proof of a cluster, since they may all have lost it together.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass

from coordination.errors import in_words
from coordination.wording import span
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.node.parts import NodeParts, log
from p2p.raft.driver import die
from p2p.runner.client import RunnerBusy, RunnerClient, RunnerUnavailable
from p2p.runner.protocol import RunnerError
from p2p.system.tasks import cancel_all

LEADERLESS_FACTOR = 4  # how many times longer a node waits for a reachable cluster to get a leader
CHECKS, LONGEST_PAUSE_SECONDS = 10, 10.0  # checks in `lost_seconds`, and the longest time between two
CALL_SECONDS = 3.0
EXIT_SECONDS, POLL_SECONDS = 10.0, 0.1  # for jobs to exit after SIGKILL


class ClusterLost(Exception):
    """This node has stopped because of `cluster.lost_seconds`. The message gives the reason."""


@dataclass
class Silence:
    """The seconds without a response from a leader, and without a message from any of the cluster's own nodes."""

    limit: float
    of_leader: float = 0.0
    of_members: float = 0.0

    def add(self, seconds: float, *, leader: bool, member: bool) -> None:
        self.of_leader = 0.0 if leader else self.of_leader + seconds
        self.of_members = 0.0 if leader or member else self.of_members + seconds

    def verdict(self, *, votes: bool) -> str:
        """Why the cluster is lost, or ""."""
        if self.of_members >= self.limit:
            return f"no contact with the cluster for {span(self.of_members)}"
        if self.of_leader >= LEADERLESS_FACTOR * self.limit and not votes:
            return f"no leader has responded for {span(self.of_leader)}"
        return ""


def watch(node: NodeParts) -> None:
    if (limit := node.settings.cluster.lost_seconds) is not None:
        task = asyncio.create_task(_watch(node, limit), name="lost-watch")
        task.add_done_callback(_exit_if_failed)
        node.on_stop.append(lambda: cancel_all([task]))


def _exit_if_failed(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        log.error("%s failed", task.get_name(), exc_info=error)
        die(f"{task.get_name()} has stopped: {error!r}")


async def _watch(node: NodeParts, limit: float) -> None:
    silence, pause = Silence(limit), min(limit / CHECKS, LONGEST_PAUSE_SECONDS)
    leader, problem = node.leader_client(), ""
    while not (verdict := silence.verdict(votes=node.settings.node_id in node.cluster.voting())):
        began = time.monotonic()
        await asyncio.sleep(pause)
        try:
            await leader.describe([])  # the cheapest request that only a leader accepts
            problem = ""
        except TRANSIENT_ERRORS as error:
            problem = node.cluster.waiting_for or in_words(error)
        # Time during which this process was suspended does not count, because it did not try to make contact.
        seconds = min(time.monotonic() - began, pause + CALL_SECONDS)
        silence.add(seconds, leader=not problem, member=_has_heard_from_member(node, seconds))
    node.lost = f"{verdict} ({problem}), and cluster.lost_seconds is {limit:g}"
    log.critical("stopping this node and its jobs: %s", node.lost)
    node.shutdown.request()


def _has_heard_from_member(node: NodeParts, seconds: float) -> bool:
    """Whether one of the cluster's own nodes has sent a message in the last `seconds`."""
    others = (m for m in node.cluster.members() if m.node != node.settings.node_id and m.state.here)
    ages = (node.cluster.last_seen_age(m.node) for m in others if not m.meta.get("pool"))
    return any(age is not None and age <= seconds for age in ages)


async def stop_runner(node: NodeParts) -> None:
    """Stops the jobs and the runner of a node that will not return to adopt them."""
    if not node.lost and not (node.settings.pool is not None and node.shutdown.has_notice):
        return
    runner = RunnerClient((node.settings.data_dir / "runner").resolve(), on_report=lambda _: None, on_lost=lambda: None)
    try:
        reports = await runner.connect(spawn=False)
    except RunnerUnavailable:
        return  # an idle runner was stopped with the worker
    grace = node.settings.work.notice_seconds if node.lost else 0.0
    try:
        async with asyncio.timeout(grace + EXIT_SECONDS):
            for report in reports:
                await runner.stop(report.job, report.attempt, reason="drained", grace_seconds=grace)
            while not await _shut_down(runner):  # noqa: ASYNC110 - only the runner knows when it is idle
                await asyncio.sleep(POLL_SECONDS)
    except (RunnerError, TimeoutError) as error:
        log.error("the runner (pid %s) could not be stopped: %s", runner.runner_pid, in_words(error))
    finally:
        await runner.close()


async def _shut_down(runner: RunnerClient) -> bool:
    try:
        await runner.shutdown()
    except RunnerBusy:
        return False
    return True
