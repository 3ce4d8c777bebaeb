"""Queries about jobs that await the files of other jobs, and about those sources (see `coordination.queue.gates`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from coordination.jobs.records import PipelineFields
from coordination.jobs.values import services
from coordination.queue import gates, origins, traits
from coordination.queue.specs import StoredSpec, job_of_template, of_template, parsed
from coordination.reads.dependents import listed
from coordination.reads.numbers import JobNumbers


class Unbound(NamedTuple):
    """A job or an array that awaits files."""

    seq: int
    spec: bytes
    size: int  # of an array; otherwise 1
    since_ms: int  # when it was submitted or retried


class SourceReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def ready(self) -> list[int]:
        """The numbers of the jobs and arrays whose dependencies have finished, and that are not bound yet."""
        return [seq for (seq,) in self._run(gates.READY, ())]

    def unbound(self, seq: int) -> Unbound | None:
        of_job = "SELECT spec, (SELECT max(at_ms) FROM history WHERE seq = ?1) FROM jobs WHERE seq = ?1"
        for spec, since_ms in self._run(of_job, (seq,)).fetchall():
            return Unbound(seq, spec, 1, since_ms)
        of_array = "SELECT template, size, created_ms FROM arrays WHERE seq = ?"
        for template, size, created_ms in self._run(of_array, (seq,)).fetchall():
            return Unbound(seq, job_of_template(template).spec, size, created_ms)
        return None

    def completed_members(self, number: int, size: int) -> dict[int, str]:
        """The ids of the completed members of the array with this number, by their numbers."""
        query = "SELECT seq, id FROM jobs WHERE state = 'completed' AND seq > ? AND seq <= ? ORDER BY seq"
        return dict(self._run(query, (number, number + size)))

    def project_trees(self, id: str) -> dict[str, set[str]]:
        """By copy of this component: the project trees of its last outputs, and the trees of its best snapshot unless
        it has completed. The nodes may have deleted its other snapshots."""
        copies = self._run("SELECT seq, id FROM jobs WHERE id = ?1 OR (id > ?1 || '.' AND id < ?1 || '/')", (id,))
        query = (
            "SELECT root FROM snapshot_trees JOIN jobs USING (seq) WHERE seq = ?1 AND state <> 'completed' "
            "AND n = (SELECT max(n) FROM snapshots WHERE seq = ?1) UNION SELECT root FROM outputs "
            "WHERE seq = ?1 AND attempt = (SELECT min(attempt) FROM outputs WHERE seq = ?1 AND attempt < 0)"
        )
        return {copy: {root for (root,) in self._run(query, (seq,))} for seq, copy in copies.fetchall()}

    def origin_tags(self, id: str) -> tuple[str, ...]:
        """For a version with the outputs of this finished job. Empty unless they may come from an untrusted node."""
        return (origins.TAG,) * origins.left_untrusted_files(self._run, id)

    def patterns(self, array: str) -> list[str]:
        """The names in the field `metrics` of an array."""
        rows = self._run("SELECT template FROM arrays WHERE id = ?", (array,)).fetchall()
        return [name for (template,) in rows for name in of_template(template).get("metrics", ())]

    def is_service(self, id: str) -> bool:
        query = "SELECT 1 FROM jobs WHERE id = ? AND max_attempts = ?"
        return bool(self._run(query, (id, services.UNLIMITED)).fetchall())

    def first_awaited(self, ids: Iterable[str]) -> tuple[str, str | None] | None:
        """The first of these jobs and arrays whose outputs another job awaits, and that job."""
        numbers = JobNumbers(self._run)
        for id in ids:
            own = filter(None, map(numbers.of, {id, id.partition(".")[0]}))
            if (waiting := gates.awaited_by(self._run, own)) is not None:
                return id, numbers.id_of(waiting)
        return None

    def any_publishes(self) -> bool:
        """False if no job in the queue has `publish`."""
        query = "SELECT 1 FROM shapes WHERE instr(requires, ?) LIMIT 1"
        return bool(self._run(query, (traits.PUBLISHES,)).fetchall())

    def names_to_be_published(self) -> set[str]:
        """The names that unfinished jobs publish. An array publishes none."""
        query = """
            SELECT spec FROM jobs WHERE state IN ('waiting', 'pending', 'claimed', 'running')
            AND shape IN (SELECT shape FROM shapes WHERE instr(requires, ?))
        """
        rows = self._run(query, (traits.PUBLISHES,)) if self.any_publishes() else ()
        return {name for (spec,) in rows if (name := parsed(spec).get("publish"))}

    def unfinished_step(self, id: str) -> tuple[str, list[str]]:
        """The name that a job or an array publishes, and its dependencies. Both are empty once it has completed."""
        query = "SELECT {} FROM {} WHERE id = ? AND state <> 'completed'"
        found = [spec for (spec,) in self._run(query.format("spec", "jobs"), (id,))]
        found = found or [
            job_of_template(template).spec for (template,) in self._run(query.format("template", "arrays"), (id,))
        ]
        carried = parsed(found[0] if found else b"{}")
        return carried.get("publish", ""), listed(self._run, carried.get("depends_on"), carried.get("depends_on_list"))


def shown_pipeline(carried: StoredSpec, blockers: int) -> PipelineFields:
    """The fields of a job's or an array's record that connect it with other jobs. `carried` is its spec."""
    unfinished = max(blockers - ("awaits" in carried), 0)  # the gate is not a dependency
    fields: PipelineFields = {"unfinished_dependencies": unfinished, "from": carried.get("from", {})}
    if "awaits" in carried:
        fields["awaits"] = carried["awaits"]
    return fields
