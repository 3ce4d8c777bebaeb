"""Finds the files with which the copies of a component continue. Only the first component's are in the project.

The other half is `p2p.snapshots.continuing`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from functools import cache, cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record
from coordination.jobs.values.components import MAX_CONTINUED
from p2p.cli import follow, job_specs, transfers
from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient, ignoring
from p2p.cli.output.terminal import say
from p2p.merge.job_changes import ProjectChanges
from p2p.merge.ledger import ProjectLedger
from p2p.transfer.download import fetch_tree
from p2p.transfer.fetching.job_changes import members_of
from p2p.transfer.fetching.results import AttemptChoice, left_by
from p2p.transfer.sending.earlier_run import EarlierRun
from p2p.transfer.tree import Entry

if TYPE_CHECKING:
    from coordination.jobs.compound_fields import ComponentField


class EarlierCopies:
    """Of the newest run with components that still has files in the project at `top`. Raises CliError."""

    def __init__(self, client: CliClient, top: Path) -> None:
        self._client = client
        self.top = top
        self._say = cache(say)
        self._record = cache(self._read_record)
        self._project_after = cache(self._read_project_after)

    @cached_property
    def run(self) -> tuple[str, str] | None:
        """Its number and its id."""
        ledger = ProjectLedger(self.top)
        files = ledger.files | ledger.changed
        jobs = {brought.job for path, brought in files.items() if os.path.lexists(self.top / path)}
        return next((run for run in reversed(ledger.with_components.items()) if run[0] in jobs), None)

    @property
    def has_results(self) -> bool:
        return bool(ProjectLedger(self.top).files)

    def of(self, name: str) -> list[EarlierRun]:
        """A copy that has left nothing in that run continues from where it did then."""
        first = self._record(self.run[1]) if self.run else None
        ids = _field(first)["ids"] if first else {}
        newest = self._record(ids[name]) if name in ids else None
        if newest is None:
            return []
        runs = []
        found = set[int]()
        for record in filter(None, [newest, *map(self._record, _field(newest).get("continues", ()))]):
            first = self._record(_field(record)["job"])
            if first is None or first.get("files_deleted") or record.get("files_deleted"):
                break  # with older files, the copies would repeat this run's work unnoticed
            roots = {index: roots for index, roots in self._roots(record) if index not in found}
            if roots:
                runs.append(EarlierRun(record["id"], roots, self._project_after(first["id"])))
                found.update(roots)
        return runs[:MAX_CONTINUED]

    def describe(self, component: JsonObject) -> str:
        """The line for the user about a component that is submitted with this field."""
        name = component["name"]
        afresh = f"warning: {name} starts from the project alone, and may repeat work"
        if self.run is None:
            return f"{afresh}, because no file in the project is known to come from a run with components"
        number = self.run[0]
        if "continues" not in component:
            return f"{afresh}, because the cluster cannot give it its files of job {number}"
        return f"continuing {name} with the files of {number}/{name} on the cluster"

    def _read_record(self, id: str) -> AnyRecord | None:
        with ignoring(404):
            return get_record(self._client.get, id)
        return None

    def _roots(self, component: AnyRecord) -> Iterator[tuple[int, list[str]]]:
        """The index of each copy that has left files, with the project trees of its ranks."""
        copies = members_of(self._client.get, component["id"]) if "counts" in component else [component]
        for listed in copies:
            copy = self._stopped(listed["id"])
            left = left_by(copy, self.top, AttemptChoice())
            parts = left.parts if left is not None else ()
            roots = {part.rank: part.project["root"] for part in parts if part.project}
            if roots:
                yield int(copy["id"].partition(".")[2] or 0), [roots.get(rank, "") for rank in range(max(roots) + 1)]

    def _stopped(self, id: str) -> AnyRecord:
        """A copy is stopped a moment after its job's end. It runs on if that job has been retried."""
        copy = get_record(self._client.get, id)
        while not outcome.is_over(copy) and outcome.is_over(get_record(self._client.get, _field(copy)["job"])):
            time.sleep(follow.QUICK_LOOK_SECONDS)
            copy = get_record(self._client.get, id)
        return follow.when_stopped(self._client, copy, self._say, None)

    def _read_project_after(self, id: str) -> list[Entry]:
        """The project as this first component has left it."""
        record = self._record(id)
        assert record is not None
        left = None if "counts" in record else left_by(record, self.top, AttemptChoice())
        with transfers.errors():
            if left is None:
                root = job_specs.read(self._client, id).body.get("working_dir")
                return list(fetch_tree(root, [self._client.address()]).entries) if root else []
            changes = ProjectChanges(record, left, self._client.address())
        entries = changes.uploaded | {path: new.entry for path, new in changes.written.items()}
        deleted = set(changes.deleted) if changes.is_complete else set()
        kept = {changes.originals.original(path): entry for path, entry in entries.items() if path not in deleted}
        return [entry._replace(path=os.fsencode(path)) for path, entry in kept.items()]


def _field(record: AnyRecord) -> ComponentField:
    field = record["component"]
    assert field is not None
    return field
