"""Combines the locations of trees (`holders`) with their owners (`coordination.reads.files.owners`)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple, Protocol, TypeVar

from coordination.errors import Refused
from coordination.job_warnings import FEW_LOG_COPIES, JobWarning
from coordination.jobs.records import ArrayRecord, JobRecord, MissingTree
from coordination.jobs.values import file_times
from coordination.leader.files.holders import FileHolders
from coordination.leader.files.lost import LOST, Absence
from coordination.queue import specs
from coordination.queue.tables.tree_refs import DEFINITION, INPUTS, LOGS, NAME, OUTPUTS, SCHEDULE, SNAPSHOT
from coordination.reads.files.owners import Owner
from coordination.reads.reader import QueueReader

T = TypeVar("T")
REPORTED_MS = 10_000  # a node has reported its copy of a tree within this time after the job finished


class ReportDispatcher(Protocol):
    """What the reports need of the dispatcher."""

    files: FileHolders

    async def ask(self, question: Callable[[QueueReader], T]) -> T: ...


class MissingFiles(NamedTuple):
    """A tree that no live node has, and one of its owners."""

    owner: Owner
    absence: Absence

    def as_json(self) -> MissingTree:
        (kind, id, root), absence = self
        return MissingTree(
            kind=kind, id=id, root=root, state=absence.state, nodes=list(absence.nodes), message=str(absence)
        )

    def warning(self) -> str:
        """For the record of the job."""
        advice = {
            OUTPUTS: f"; to run it again: p2pctl retry {self.owner.id}",
            INPUTS: "; cancel it and submit it again",
        }.get(self.owner.kind, "")
        return f"its {self.owner.subject} are {self.absence}{advice if self.absence.state == LOST else ''}"


def _missing(absence_of: Callable[[str], Absence | None], owners: Iterable[Owner]) -> list[MissingFiles]:
    return [MissingFiles(owner, absence) for owner in owners if (absence := absence_of(owner.root)) is not None]


async def all_missing(leader: ReportDispatcher) -> list[MissingFiles]:
    """The trees that were missing in the last survey, are still missing, and still have an owner."""
    roots = list(leader.files.missing)
    owners = await leader.ask(lambda reader: reader.files.owners.of_trees(roots)) if roots else []
    return _missing(leader.files.possible_absence, owners)


async def missing_of_job(leader: ReportDispatcher, id: str) -> list[MissingFiles]:
    """The same for one job or array, without the trees that may be new. Costs nothing while no tree is missing."""
    if not leader.files.missing:
        return []
    return _missing(leader.files.absence, await leader.ask(lambda reader: reader.files.owners.of_job(id)))


async def single_log_copies(leader: ReportDispatcher, record: JobRecord | ArrayRecord, now_ms: int) -> list[JobWarning]:
    """Warnings for the record of a finished job whose logs should be on several nodes and are on one, unless its result
    has reported that already."""
    files, finished_at = leader.files, record.get("finished_at")
    if not files.short or finished_at is None or now_ms - finished_at * 1000 < REPORTED_MS:
        return []
    if any(map(FEW_LOG_COPIES.matches, record["warning_details"])):
        return []
    owners = await leader.ask(lambda reader: reader.files.owners.of_job(record["id"]))
    holders = [files.holders(owner.root) for owner in owners if owner.kind == LOGS and owner.root in files.short]
    nodes = sorted({node for some in holders if len(some) == 1 for node in some})
    advice = "Copying continues; to free space, see p2pctl files usage"
    message = f"its logs are only on {', '.join(nodes)}, without a second copy. {advice}"
    return [JobWarning(code=FEW_LOG_COPIES.code, fields={"nodes": nodes}, message=message)] if nodes else []


async def lost_for_retry(leader: ReportDispatcher, id: str) -> tuple[tuple[str, ...], bool]:
    """The lost trees that a retry of this job forgets, and whether they justify running a completed job again. Raises
    Refused (409) if the job could not start."""
    if not leader.files.missing:
        return (), False
    for root in await leader.ask(lambda reader: _needed_to_start(reader, id)):
        if (absence := leader.files.absence(root)) is not None and absence.state == LOST:
            raise Refused(409, f"its working directory or inputs are {absence}; submit it again", field="id")
    lost = [missing.owner for missing in await missing_of_job(leader, id) if missing.absence.state == LOST]
    return tuple(sorted({owner.root for owner in lost})), any(owner.kind != LOGS for owner in lost)


def _needed_to_start(reader: QueueReader, id: str) -> list[str]:
    """A job can start without the modification times of its files."""
    spec = specs.parsed(stored.job.spec) if (stored := reader.stored.find(id)) else {}
    times = file_times.roots_of([*spec.get("inputs", {}).values(), *spec.get("from", {}).values()])
    return [root for root in reader.files.owners.inputs_of(id) if root not in times]


async def surplus_on(leader: ReportDispatcher, node: str, roots: Collection[str], *, named: bool) -> set[str]:
    """Those of these trees that the node may delete because enough others keep them. The files of unfinished jobs stay,
    since a job may be running in them. `named`: whether named trees are included."""
    surplus = [root for root in roots if leader.files.is_surplus(root, node)]
    owners = await leader.ask(lambda reader: reader.files.owners.of_trees(surplus)) if surplus else []
    staying = {INPUTS, SNAPSHOT, SCHEDULE, DEFINITION} | (set() if named else {NAME})
    return set(surplus) - {owner.root for owner in owners if owner.kind in staying}
