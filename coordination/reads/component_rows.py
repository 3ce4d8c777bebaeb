"""The summary of a job's components, as the record of its first component shows it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from coordination.jobs import outcome
from coordination.jobs.received import as_record
from coordination.jobs.records import ComponentRow, JobRecord
from coordination.reads.components import Component
from coordination.reads.progress import PREPARING

if TYPE_CHECKING:
    from coordination.reads.reader import QueueReader

_TELLING = ("failed", "claimed", "waiting", "pending")  # the states of the copy whose reason is shown, by precedence


def rows_of(reader: QueueReader, id: str) -> Iterator[tuple[ComponentRow, JobRecord | None]]:
    """Each component of the job, with the record of a copy that has failed or does not run yet."""
    job = reader.component_job(id)
    if not job:
        return
    for name, component in job.components.items():
        counts = _counts(reader, component)
        nodes = sorted({copy.worker for copy in component.copies if copy.worker})
        row = ComponentRow(name=name, id=component.id, counts=dict(counts.most_common()), nodes=nodes, warnings=[])
        telling = next((copy for state in _TELLING for copy in component.copies if copy.state == state), None)
        yield row, reader.job(telling.id, history=False) if telling else None


def _counts(reader: QueueReader, component: Component) -> Counter[str]:
    """Includes the copies that have been deleted, or not been created."""
    if len(component.copies) < component.size and (array := reader.array_row(component.id)):
        return Counter(cast(dict[str, int], array["counts"])) + Counter(waiting=array["to_come"])
    return Counter(copy.state for copy in component.copies)


def explained(row: ComponentRow, copy: JobRecord) -> ComponentRow:
    """The row with the reason for the state of this copy, whose record has what the leader knows."""
    record, progress = as_record(copy), copy.get("progress")
    now = copy.get("why_pending", "")
    if copy["state"] == "claimed":
        now = cast(str, isinstance(progress, dict) and progress.get(PREPARING)) or "starting"
    error = outcome.why(record) if copy["state"] == "failed" or outcome.cause(record) else ""
    return row | {"copy": copy["id"], "why": "; before: ".join(filter(None, (now, error)))}
