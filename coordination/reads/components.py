"""The state of a job with components, for the queue and the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.states import FINISHED, IN_PROGRESS
from coordination.migrations.notes_in_specs import NOTES_OR_SPEC
from coordination.queue import specs
from coordination.queue.components import spec_of
from coordination.queue.tables import job_notes
from coordination.queue.tables.snapshots import FOLLOWED, SET_ASIDE

_LANE = "(SELECT requires FROM shapes s WHERE s.shape = j.shape)"
_WAITED_UNTIL = f"max(token, coalesce({NOTES_OR_SPEC} ->> '$.waited_until', 0))"
_COLUMNS = f"id, seq, state, attempt, token, worker, priority, blockers, {_LANE}, {_WAITED_UNTIL}"
_JOB = f"SELECT spec, {_COLUMNS} FROM jobs j WHERE id = ?"  # noqa: S608 - constants
_ARRAY = "SELECT seq, size, template, finished_ms IS NOT NULL, iif(closed, 0, size - made) FROM arrays WHERE id = ?"
_MEMBERS = f"SELECT iif(?2 = 1, spec, NULL), {_COLUMNS} FROM jobs j WHERE seq > ?1 AND seq <= ?1 + ?2"  # noqa: S608
# A copy that has completed keeps these trees of its last snapshot.
_FOLLOWED = (
    "SELECT j.id, s.rank, s.attempt, s.n, t.value ->> 'root', CAST(s.body AS TEXT) ->> 'ending' = 'completed' "  # noqa: S608
    "FROM jobs j JOIN snapshots s ON s.seq = j.seq "
    "AND s.n = (SELECT max(n) FROM snapshots WHERE seq = j.seq) JOIN json_each(CAST(s.body AS TEXT)) t ON t.key = ?2 "
    f"AND coalesce({SET_ASIDE}, '') = '' "
    "WHERE j.id = ?1 OR (j.id > ?1 || '.' AND j.id < ?1 || '/') ORDER BY j.seq, s.rank"
)


class FollowedTree(NamedTuple):
    """A followed folder in the newest snapshot of a copy. It `is_result` if that attempt has completed."""

    job: str
    rank: int
    attempt: int
    number: int
    root: str
    is_result: bool


class FollowedComponent(NamedTuple):
    component: str  # its id
    trees: list[FollowedTree]


class ComponentCopy(NamedTuple):
    """The job of a component, or a member of its array. `token` is the index of the entry that claimed `attempt`."""

    id: str
    seq: int
    state: str
    attempt: int
    token: int
    worker: str | None  # of a gang, that of rank 0
    priority: int
    blockers: int
    requires: str  # its lane
    waited_until: int  # the attempt had not started at this entry: its claim, or see `commands.NoteWaiting`


class Component(NamedTuple):
    """`copies` lacks the members that have not been created yet, or have been deleted."""

    name: str
    id: str
    number: int
    field: ComponentField
    size: int
    copies: list[ComponentCopy]
    is_finished: bool
    restarted_at: int  # the index of the last entry that requeued its only copy after a start, or 0
    to_come: int  # copies that will still be created

    @property
    def is_placed(self) -> bool:
        return self.is_finished or any(copy.state in IN_PROGRESS for copy in self.copies)

    @property
    def unfinished(self) -> list[ComponentCopy]:
        return [copy for copy in self.copies if copy.state not in FINISHED]


class ComponentJob(NamedTuple):
    """`components` is by name, and starts with the one whose id is the job's."""

    id: str
    components: dict[str, Component]
    confined_at: int = 0  # see `specs.UntrustedComponent`

    @property
    def first(self) -> Component:
        return next(iter(self.components.values()))

    def ends_with(self, has_exited: Callable[[str], object]) -> bool:
        """Whether the job only waits for the results of those copies whose id passes this test."""
        return not self.first.to_come and all(has_exited(copy.id) for copy in self.first.unfinished)

    @property
    def is_placed(self) -> bool:
        """Whether each unfinished component has a copy with a node."""
        return all(component.is_placed for component in self.components.values())

    def component_of(self, id: str) -> Component | None:
        """The component of the copy with this id."""
        return next((component for component in self.components.values() if component.id == id.partition(".")[0]), None)

    def is_outdated(self, copy: ComponentCopy) -> bool:
        """Whether the copy's newest attempt may have started before the restart of a component that it restarts
        with, or must restart to be confined."""
        if copy.state in IN_PROGRESS and copy.token < self.confined_at:
            return True
        own = self.component_of(copy.id)
        if own is None or own.field["reconnects"] or not copy.attempt:
            return False
        return any(self.restarted_at(name) > copy.waited_until for name in own.field["needs"])

    def restarted_at(self, name: str) -> int:
        return self.components[name].restarted_at if name in self.components else 0


def component_job(run: Callable[..., Any], id: str) -> ComponentJob | None:
    """The job whose first component has this id, if it exists. Deleted components are left out."""
    spec = specs.parsed(spec_of(run, id))
    if (field := spec.get("component")) is None or field["job"] != id:
        return None
    found = (_component(run, id) for id in field["ids"].values())
    return ComponentJob(id, {component.name: component for component in found if component}, _confined_at(run, id))


def followed(run: Callable[..., Any], id: str, path: str) -> FollowedComponent | None:
    """The source of this copy's folder. There is none while the copy must restart to be confined."""
    field = _follower(run, id)
    if field is None or path not in field["follow"]:
        return None
    source = field["ids"][field["follow"][path]]
    return FollowedComponent(
        source, [FollowedTree(*row) for row in run(_FOLLOWED, (source, FOLLOWED + path)).fetchall()]
    )


def _follower(run: Callable[..., Any], id: str) -> ComponentField | None:
    """The field of this copy, unless it must restart to be confined."""
    row = run("SELECT spec, token FROM jobs WHERE id = ?", (id,)).fetchone()
    if row is None or (field := specs.parsed(row[0]).get("component")) is None:
        return None
    is_deleted = not specs.parsed(spec_of(run, field["job"]))
    return None if is_deleted or row[1] < _confined_at(run, field["job"]) else field


def _confined_at(run: Callable[..., Any], first: str) -> int:
    mark = job_notes.of_id(run, first).get("untrusted_component")
    return mark["confined_at"] if mark else 0


def _component(run: Callable[..., Any], id: str) -> Component | None:
    if rows := run(_JOB, (id,)).fetchall():
        stored, _, seq, state, *_ = rows[0]
        spec = specs.parsed(stored)
        size = 1
        is_finished = state in FINISHED
        to_come = 0
    elif array := run(_ARRAY, (id,)).fetchone():
        seq, size, template, is_finished, to_come = array
        rows = run(_MEMBERS, (seq, size)).fetchall()
        spec = specs.parsed(rows[0][0]) if rows and size == 1 else specs.of_template(template)
    else:
        return None
    field = spec["component"]
    copies = [ComponentCopy(*row[1:]) for row in rows]
    restarted_at = job_notes.of(run, copies[0].seq).get("restarted_at", 0) if copies and size == 1 else 0
    return Component(field["name"], id, seq, field, size, copies, bool(is_finished), restarted_at, to_come)
