"""Tells the submitter of a job that it waits because of `coordination.scheduling.trust`, and what would end that."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from coordination.jobs.lane import with_features
from coordination.jobs.values.indexes import parse
from coordination.queue.commands import NewJob
from coordination.scheduling.fit import Need, PlannedNode, need_of
from coordination.scheduling.planner import Planner
from coordination.scheduling.reasons import barred_by_trust, tally
from coordination.scheduling.trust import SECRET, Trust

MOST_CHECKED = 100  # jobs of a submission


def of_jobs(
    trust: Trust, planner: Planner, jobs: Sequence[NewJob], of_pools: Callable[[], Sequence[PlannedNode]]
) -> list[str]:
    """`of_pools` returns the nodes that pools could add."""
    for lane in dict.fromkeys(job.requires for job in jobs[:MOST_CHECKED]):
        if not (trust.restricts or trust.of_lane(lane)):
            continue
        need = need_of(with_features(lane, trust.of_lane(lane)))
        subject = "the job" if len(jobs) == 1 and not jobs[0].array else "a job"
        if barred := _only_barred_nodes(planner, need):
            return [f"{subject} cannot start on the present nodes: it {tally(need, barred, idle=True)[0]}"]
        if any(feature.startswith(SECRET) for feature in need.features):
            barred = _lacking_secrets(trust, planner, need, of_pools())
            if barred and not _fit_now(planner, need, _count(jobs, lane)):
                return [f"{subject} waits, because it {tally(need, barred, idle=True)[0]}"]
    return []


def _only_barred_nodes(planner: Planner, need: Need) -> list[PlannedNode]:
    """The present nodes that are barred, if the job could start with them and cannot without them."""
    if planner.candidates.could(need) is not None:
        return []
    nodes = planner.candidates.nodes.values()
    barred = barred_by_trust(need, nodes)
    return barred if len(barred) + sum(node.admits(need) is not None for node in nodes) >= need.nodes else []


def _lacking_secrets(trust: Trust, planner: Planner, need: Need, of_pools: Sequence[PlannedNode]) -> list[PlannedNode]:
    """The present and possible nodes that are barred, unless a pool can add one that is not."""
    if any(node.admits(need) is not None for node in of_pools):
        return []
    present = planner.candidates.nodes
    return barred_by_trust(need, [*of_pools, *(present[name] for name in sorted(trust.untrusted) if name in present)])


def _count(jobs: Sequence[NewJob], lane: str) -> int:
    alike = (job for job in jobs[:MOST_CHECKED] if job.requires == lane)
    return min(sum(parse(job.array).size if job.array else 1 for job in alike), MOST_CHECKED)


def _fit_now(planner: Planner, need: Need, jobs: int) -> bool:
    left = jobs * need.nodes
    for name, node in planner.candidates.nodes.items():
        if node.fitting(need) is None:
            continue
        rest = node.copy()
        for _ in range(min(jobs, planner.places.get(name, 0))):
            if (gpus := rest.fitting(need)) is None:
                break
            rest.take(need, gpus[: need.gpus])
            if not (left := left - 1):
                return True
    return False
