"""The state of a job with components, for the queue and the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.states import FINISHED, IN_PROGRESS
from coordination.queue import specs
from coordination.queue.tables.snapshots import FOLLOWED, SET_ASIDE

_LANE = "(SELECT requires FROM shapes s WHERE s.shape = j.shape)"
_COLUMNS = f"id, seq, state, attempt, token, worker, priority, blockers, {_LANE}"
_JOB = f"SELECT spec, {_COLUMNS} FROM jobs j WHERE id = ?"  # noqa: S608 - constants
_ARRAY = "SELECT seq, size, template, finished_ms IS NOT NULL FROM arrays WHERE id = ?"
_MEMBERS = f"SELECT iif(?2 = 1, spec, NULL), {_COLUMNS} FROM jobs j WHERE seq > ?1 AND seq <= ?1 + ?2"  # noqa: S608
# A copy that has completed keeps these trees of its last snapshot.
_FOLLOWED = (
    "SELECT j.id, s.rank, s.attempt, s.n, t.value ->> 'root' FROM jobs j JOIN snapshots s ON s.seq = j.seq "  # noqa: S608
    "AND s.n = (SELECT max(n) FROM snapshots WHERE seq = j.seq) JOIN json_each(CAST(s.body AS TEXT)) t ON t.key = ?2 "
    f"AND coalesce({SET_ASIDE}, '') = '' "
    "WHERE j.id = ?1 OR (j.id > ?1 || '.' AND j.id < ?1 || '/') ORDER BY j.seq, s.rank"
)
_FOLLOWER = (
    "SELECT j.spec FROM jobs j JOIN jobs f ON f.id = CAST(j.spec AS TEXT) ->> '$.component.job' WHERE j.id = ? "
    "AND j.token >= coalesce(CAST(f.spec AS TEXT) ->> '$.untrusted_component.confined_at', 0)"
)


class Copy(NamedTuple):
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


class Component(NamedTuple):
    """`copies` lacks the members that have not been created yet, or have been deleted."""

    name: str
    id: str
    field: ComponentField
    size: int
    copies: list[Copy]
    is_finished: bool
    restarted_at: int  # the index of the last entry that requeued its only copy after a start, or 0

    @property
    def is_placed(self) -> bool:
        return self.is_finished or any(copy.state in IN_PROGRESS for copy in self.copies)


class ComponentJob(NamedTuple):
    """`components` is by name, and starts with the one whose id is the job's."""

    id: str
    components: dict[str, Component]
    confined_at: int = 0  # see `specs.UntrustedComponent`

    @property
    def is_placed(self) -> bool:
        """Whether each unfinished component has a copy with a node."""
        return all(component.is_placed for component in self.components.values())

    def component_of(self, id: str) -> Component | None:
        """The component of the copy with this id."""
        return next((one for one in self.components.values() if one.id == id.partition(".")[0]), None)

    def is_outdated(self, copy: Copy) -> bool:
        """Whether the copy's newest attempt was claimed before the restart of a component that it restarts with,
        or must restart to be confined."""
        if copy.state in IN_PROGRESS and copy.token < self.confined_at:
            return True
        own = self.component_of(copy.id)
        if own is None or own.field["reconnects"] or not copy.attempt:
            return False
        return any(self.restarted_at(name) > copy.token for name in own.field["needs"])

    def restarted_at(self, name: str) -> int:
        return self.components[name].restarted_at if name in self.components else 0


def component_job(run: Callable[..., Any], id: str) -> ComponentJob | None:
    """The job whose first component has this id, if it exists. Deleted components are left out."""
    row = run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchone()
    spec = specs.parsed(row[0] if row else b"{}")
    if (field := spec.get("component")) is None or field["job"] != id:
        return None
    confined_at = spec["untrusted_component"]["confined_at"] if "untrusted_component" in spec else 0
    return ComponentJob(
        id, {one.name: one for id in field["ids"].values() if (one := _component(run, id))}, confined_at
    )


def followed(run: Callable[..., Any], id: str, path: str) -> list[tuple[str, int, int, int, str]]:
    """The newest trees for this copy's folder. There are none while it must restart to be confined."""
    fields = (specs.parsed(spec)["component"] for (spec,) in run(_FOLLOWER, (id,)).fetchall())
    sources = (field["ids"][field["follow"][path]] for field in fields if path in field["follow"])
    return [row for source in sources for row in run(_FOLLOWED, (source, FOLLOWED + path)).fetchall()]


def _component(run: Callable[..., Any], id: str) -> Component | None:
    if rows := run(_JOB, (id,)).fetchall():
        size, spec, is_finished = 1, specs.parsed(rows[0][0]), rows[0][3] in FINISHED
    elif array := run(_ARRAY, (id,)).fetchone():
        seq, size, template, is_finished = array
        rows = run(_MEMBERS, (seq, size)).fetchall()
        spec = specs.parsed(rows[0][0]) if rows and size == 1 else specs.of_template(template)
    else:
        return None
    field, copies = spec["component"], [Copy(*row[1:]) for row in rows]
    return Component(field["name"], id, field, size, copies, bool(is_finished), spec.get("restarted_at", 0))
