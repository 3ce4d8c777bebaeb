"""Reads what a summary needs beside the history: the runs of the definition, the current versions, and the lags."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from coordination.jobs.kinds import Kinds
from coordination.leader.monitoring import declared_work, players
from coordination.leader.monitoring.declared_work import DeclaredWork
from coordination.reads.history.response import History
from coordination.reads.masking import masked_texts
from coordination.reads.reader import QueueReader
from coordination.reads.summary import names
from coordination.reads.summary.compute import Present
from coordination.reads.summary.response import PlayerLag
from coordination.reads.summary.runs import DeclaredRun
from coordination.responses import AsOf


def read(
    kinds: Kinds, roles: Mapping[str, names.NameRole], history: History, as_of: AsOf, reader: QueueReader
) -> Present:
    """`roles` come from `names.declared_roles`."""
    declared = list(declared_work.of_definition(kinds, reader.schedules()))
    return Present(
        runs=list(map(_run, declared)),
        declared_names=roles,
        versions=names.current_versions(reader, roles, (row["name"] for row in history["names"])),
        as_of=as_of,
        gone=reader.history.gone((listed["name"], listed["version"]) for listed in history["publications"]),
        lags=list(_lags(reader, kinds, declared)),
    )


def _run(work: DeclaredWork) -> DeclaredRun:
    name, params = None if work.by == "populator" else work.name, masked_texts(dict(work.series.params))
    return DeclaredRun(work.flow.kind, work.by, name, params, work.flow.publishes, work.flow.may_publish)


def _lags(reader: QueueReader, kinds: Kinds, declared: Sequence[DeclaredWork]) -> Iterator[PlayerLag]:
    for work in declared:
        if work.by == "populator":
            for lag in players.lags_of(reader, kinds.by_name[work.name], work.series.key, work.flow):
                yield {**lag, "series": masked_texts(work.series.key)}
