"""Describes the nodes' stores and the queue's files to `coordination.space.fleet_plan`, and words its forecasts."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from coordination.jobs.training_loops import KEPT_VERSIONS, name_of
from coordination.leader.core import LeaderCore
from coordination.queue.tables.files import MAX_VERSIONS
from coordination.reads.files.growth import StoredResult, StoredVersion
from coordination.reads.reader import QueueReader
from coordination.scheduling.quotas import account_of
from coordination.space.amounts import StoreSpace, of_tree
from coordination.space.fleet_plan import FleetPlan, Forecast, JobResultTrees, NamedVersion, TreeOnNodes
from coordination.wording import few, plain, span

PAGE = 1_000


def stores(leader: LeaderCore, alive: Collection[str]) -> dict[str, StoreSpace]:
    """Of the live nodes that have reported it with all their trees. None counts before the archive has been read."""
    files = leader.files
    return (
        {}
        if files.awaits_archive
        else {node: files.space[node] for node in files.space.keys() & files.reported & {*alive}}
    )


async def results(leader: LeaderCore) -> list[JobResultTrees]:
    found: list[JobResultTrees] = []
    after: int | None = 0
    while after is not None:
        page, after = await leader.ask(partial(_results_after, after))
        found += (_result(leader, stored) for stored in page)
    return found


def _result(leader: LeaderCore, stored: StoredResult) -> JobResultTrees:
    return JobResultTrees(
        stored.job,
        [
            _tree(leader, root, size, files, is_shared=consumers is None)
            for root, size, files, consumers in stored.trees
        ],
        _keep(leader, stored.keeping_kind),
        {seq for tree in stored.trees for seq in tree.consumers or ()},
        account_of(stored.user, stored.kind),
        stored.name,
        stored.removed_as,
    )


async def named(leader: LeaderCore) -> list[NamedVersion]:
    found, after = [], ("", 0)
    while page := await leader.ask(partial(_versions_after, after)):
        for version in page:
            tree = _tree(leader, version.root, version.size, version.files)
            keep = KEPT_VERSIONS if version.name.startswith(name_of("")) else _keep(leader, version.kind)
            found.append(NamedVersion(version.at_ms, tree, keep))
        after = (page[-1].name, page[-1].version)
    return found


def _results_after(after: int, reader: QueueReader) -> tuple[list[StoredResult], int | None]:
    return reader.growth.results(after, PAGE)


def _versions_after(after: tuple[str, int], reader: QueueReader) -> list[StoredVersion]:
    return reader.growth.versions(after, PAGE)


def _tree(leader: LeaderCore, root: str, size: int, files: int, *, is_shared: bool = False) -> TreeOnNodes:
    holders = leader.files
    nodes = () if root in holders.archived else holders.ever_had(root)
    return TreeOnNodes(root, of_tree(holders.data_bytes(root, size), files), nodes, is_shared)


def _keep(leader: LeaderCore, kind: str) -> int | None:
    definition = leader.kinds.by_name.get(kind)
    return None if definition is None else definition.keep


def _forecast_in_words(forecast: Forecast) -> str:
    what = {
        "bytes": "the disks' space for files",
        "inodes": "the disks' inodes",
        "versions": f"the limit of {MAX_VERSIONS:,} versions of named files",
    }[forecast.resource]
    if forecast.days == 0:
        return f"{what} {'are' if forecast.resource == 'inodes' else 'is'} used up"
    return f"{what} will be used up in about {span(forecast.days * 86_400)} at the present rate"


def shortage_in_words(plan: FleetPlan, held: Collection[str]) -> str | None:
    """The message of ``space_running_out``."""
    forecasts = [forecast for forecast in plan.running_out if not plan.full or forecast.resource == "versions"]
    problems = list(map(_forecast_in_words, forecasts))
    if plan.full:
        problems.insert(0, f"there is no room for more files on {few(plan.full)}, so jobs may fail or wait")
    if held:
        accounts = [plain(account) or "anonymous users" for account in held]
        problems.insert(0, f"the disks are nearly full, so no new jobs start for {few(accounts)}")
    if not problems:
        return None
    return (
        f"{'; '.join(problems)}. Named files and unfetched results are never deleted for space. To limit what a kind "
        "stores, set keep for it in jobs.yaml. Look with p2pctl files usage; p2pctl fetch JOB, p2pctl jobs rm JOB and "
        "p2pctl files drop NAME free space"
    )
