"""Finds the versions of a worker's inputs that its next jobs will probably need.

`p2p.worker.prefetching.next_versions` asks for them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from coordination.jobs.records import Input
from coordination.jobs.values.choices import LATEST
from coordination.leader.core import LeaderCore
from coordination.queue.specs import parsed
from coordination.reads.reader import QueueReader

MOST_JOBS = 32  # at the front of the queue
LEAST_JOBS = 2  # a version for a single job is needed on just one node
MOST_VERSIONS = 4


async def next_versions(leader: LeaderCore, worker: str, names: Collection[str]) -> list[str]:
    """The trees with these names that several of the first pending jobs need, of those that the worker could run."""
    planner = leader.rounds.planner
    node = planner.candidates.nodes.get(worker)
    if node is None:
        return []
    lanes = [lane for lane in planner.lanes.values() if node.admits(lane.need) is not None]
    heads = sorted((-head.priority, head.seq) for lane in lanes for head in lane.heads[:MOST_JOBS])
    numbers = [number for _, number in heads[:MOST_JOBS]]

    def count_jobs(reader: QueueReader) -> Counter[str]:
        inputs = (given for spec in reader.pending_specs(numbers) for given in parsed(spec).get("inputs", {}).values())
        return Counter(filter(None, (_root_of(given, reader) for given in inputs if given.get("name") in names)))

    counts = await leader.ask(count_jobs)
    return [root for root, count in counts.items() if count >= LEAST_JOBS][:MOST_VERSIONS]


def _root_of(given: Input, reader: QueueReader) -> str:
    """The tree that a pending job would get now, or "" if that is not a single one."""
    if given.get("choice") == LATEST and "versions" not in given:
        newest = reader.files.find(given["name"], 0)
        return newest.root if newest else ""
    return given.get("root", "")
