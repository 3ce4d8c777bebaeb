"""Describes the nodes' stores and the queue's files to `coordination.space.fleet_plan`, and words its forecasts."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from coordination.jobs.training_loops import KEPT_VERSIONS, name_of
from coordination.leader.core import LeaderCore
from coordination.queue.tables.files import MAX_VERSIONS
from coordination.queue.tables.kept_jobs import FinishedJob
from coordination.reads.files.growth import StoredVersion
from coordination.reads.reader import QueueReader
from coordination.space.amounts import StoreSpace, of_tree
from coordination.space.fleet_plan import FleetPlan, Forecast, JobResultTrees, NamedVersion, TreeOnNodes
from coordination.wording import few, span

PAGE = 1_000
SUGGESTION = "To limit what a kind stores, set keep for it in jobs.yaml"

_Row = tuple[FinishedJob, dict[str, tuple[int, int]], str]  # with its trees, and the kind whose `keep` applies


def stores(leader: LeaderCore, alive: Collection[str]) -> dict[str, StoreSpace]:
    """No node lacks space before the leader knows what the archive has."""
    reported = {} if leader.files.awaits_archive else leader.files.space
    return {node: reported.get(node, StoreSpace()) for node in alive}


async def results(leader: LeaderCore) -> list[JobResultTrees]:
    found = []
    after: int | None = 0
    while after is not None:
        rows, after = await leader.ask(partial(_results_after, after))
        for job, sizes, kind in rows:
            found.append(
                JobResultTrees(job, [_tree(leader, root, *size) for root, size in sizes.items()], _keep(leader, kind))
            )
    return found


async def named(leader: LeaderCore) -> list[NamedVersion]:
    found, after = [], ("", 0)
    while page := await leader.ask(partial(_versions_after, after)):
        for version in page:
            tree = _tree(leader, version.root, version.size, version.files)
            keep = KEPT_VERSIONS if version.name.startswith(name_of("")) else _keep(leader, version.kind)
            found.append(NamedVersion(version.at_ms, tree, keep))
        after = (page[-1].name, page[-1].version)
    return found


def _results_after(after: int, reader: QueueReader) -> tuple[list[_Row], int | None]:
    jobs, following = reader.retention.with_results(after, PAGE)
    return [(job, reader.retention.sizes(job.seq), reader.growth.keeping_kind(job.seq)) for job in jobs], following


def _versions_after(after: tuple[str, int], reader: QueueReader) -> list[StoredVersion]:
    return reader.growth.versions(after, PAGE)


def _tree(leader: LeaderCore, root: str, size: int, files: int) -> TreeOnNodes:
    holders = leader.files
    return TreeOnNodes(
        root, of_tree(holders.data_bytes(root, size), files), () if root in holders.archived else holders.holders(root)
    )


def _keep(leader: LeaderCore, kind: str) -> int | None:
    definition = leader.kinds.by_name.get(kind)
    return None if definition is None else definition.keep


def forecast_in_words(forecast: Forecast) -> str:
    what = {
        "bytes": "the disks' space for files",
        "inodes": "the disks' inodes",
        "versions": f"the limit of {MAX_VERSIONS:,} versions of named files",
    }[forecast.resource]
    if forecast.days == 0:
        return f"{what} {'are' if forecast.resource == 'inodes' else 'is'} used up"
    return f"{what} will be used up in about {span(forecast.days * 86_400)} at the present rate"


def shortage_in_words(plan: FleetPlan) -> str | None:
    """The message of ``space_running_out``."""
    forecasts = [forecast for forecast in plan.running_out if not plan.full or forecast.resource == "versions"]
    problems = list(map(forecast_in_words, forecasts))
    if plan.full:
        problems.insert(0, f"there is no room for more files on {few(plan.full)}, so jobs may fail or wait")
    if not problems:
        return None
    return (
        f"{'; '.join(problems)}. Named files are never deleted for space, and unfetched results only after a day's "
        f"warning. {SUGGESTION}. Look with p2pctl files usage; p2pctl jobs rm JOB and p2pctl files drop NAME free space"
    )
