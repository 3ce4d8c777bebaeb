"""Compares the versions that unfinished services have with those that they would get now."""

from __future__ import annotations

from typing import NamedTuple

from coordination.jobs.instances import PREFIX
from coordination.jobs.records import Input
from coordination.jobs.values import choices, services
from coordination.jobs.values.output_paths import is_on_host
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import job_notes
from coordination.queue.tables.files import FileTable
from coordination.queue.versions import choosing, descent, making, serving

_TRACKED = (
    "SELECT seq, id, unique_key, state, reason, attempt, failures, failed_on, worker, error, exit_code, spec "  # noqa: S608
    f"{serving.FROM_UNFINISHED} AND EXISTS (SELECT 1 FROM tracked_jobs t WHERE t.seq = jobs.seq) "
    "AND EXISTS (SELECT 1 FROM meta WHERE key = 'descent')"
)
# The second range of keys repeats the condition of the partial index, so that SQLite uses it.
_ENDED = (
    "SELECT seq, id FROM jobs WHERE unique_key > ?1 AND unique_key < ?1 || char(1114111) AND unique_key >= 'service:' "
    "AND unique_key < 'service;' AND max_attempts = ?2 AND finished_ms IS NOT NULL ORDER BY seq DESC LIMIT 10"
)
_IS_MAKER = "SELECT 1 FROM lineage WHERE name = ? AND version = ? AND job = ?"
_HAS_SAVED = (
    "SELECT 1 FROM jobs WHERE seq = ?1 AND checkpoint IS NOT NULL UNION ALL SELECT 1 FROM saved_files WHERE seq = ?1 "
    "UNION ALL SELECT 1 FROM snapshots WHERE seq = ?1 LIMIT 1"
)


class ServiceInstance(NamedTuple):
    """A service that has late inputs, publishes or belongs to a kind, or the stand-in of one."""

    seq: int
    id: str
    key: str
    state: str
    reason: str | None
    attempt: int
    failures: int  # since it last ran for a minute
    failed_on: str | None  # JSON
    worker: str | None
    error: str | None  # of the newest attempt that failed
    exit_code: int | None  # only until the next attempt
    spec: StoredSpec
    has_state: bool  # files that a second instance would lack, or write to concurrently
    newer: str  # such as ``policy@3``, if a restart would change a model; otherwise empty
    withdrawn: str  # likewise, a version that it has and that was withdrawn or dropped
    awaited: str  # a name whose first version it needs; otherwise empty

    @property
    def stands_in_for(self) -> str | None:
        return self.spec.get(serving.STANDS_IN_FOR)

    @property
    def models(self) -> str:
        """Such as ``policy@2``."""
        inputs = choosing.late_inputs(self.spec).values()
        return ", ".join(f"{given['name']}@{given['version']}" for given in inputs if given["version"])


class KindInstance(NamedTuple):
    """An unfinished instance of a service kind."""

    key: str
    kind: str
    state: str
    reason: str | None


def instances(run: RunStatement) -> list[ServiceInstance]:
    """None until the queue has the present rules for versions, because a restart would keep its versions."""
    found = []
    for *columns, stored in run(_TRACKED, (services.KEY_PREFIX, services.UNLIMITED)).fetchall():
        spec, (seq, id, *_) = specs.parsed(stored), columns
        has_state = bool(spec.get("output_paths") or is_on_host(spec.get("cwd") or ""))
        has_state = has_state or bool(run(_HAS_SAVED, (seq,)).fetchall())
        fixed = serving.fixed_inputs(spec)
        newer = ", ".join(filter(None, (_newer(run, id, given) for given in fixed))) or _missed(run, seq, spec)
        withdrawn = job_notes.of(run, seq).get("spoiled_by") or making.first_dropped(run, fixed)
        found.append(
            ServiceInstance._make([*columns, spec, has_state, newer, withdrawn, serving.awaited_name(run, spec)])
        )
    return found


def instances_of_kinds(run: RunStatement) -> list[KindInstance]:
    rows = run(f"SELECT unique_key, kind, state, reason {serving.FROM_UNFINISHED}", (PREFIX, services.UNLIMITED))
    return [KindInstance(*row) for row in rows.fetchall()]


def ended_in_place(run: RunStatement, place: str) -> list[tuple[str, bool]]:
    """The last instances that have had a place, the newest first, each with whether a roll-back has reached it."""
    rows = run(_ENDED, (place, services.UNLIMITED)).fetchall()
    return [(id, descent.first_cut(run, descent.of_job(run, seq)) is not None) for seq, id in rows]


def _newer(run: RunStatement, id: str, given: Input) -> str:
    """A window changes too often to restart a service for it, and a service has what it has published itself."""
    if choices.is_window(given["choice"]):
        return ""
    current = choices.as_ranges(choosing.select(run, given["name"], given["choice"], 0))
    for version, root, *_ in choosing.rows_in(run, given["name"], current):
        if root != given.get("root") and not run(_IS_MAKER, (given["name"], version, id)).fetchall():
            return f"{given['name']}@{version}"
    return ""


def _missed(run: RunStatement, seq: int, spec: StoredSpec) -> str:
    """The newest version of the name that a service continues, if it cannot publish until it has started from that.
    It may be one of its own, which a user has restored."""
    name = spec.get("publish", "")
    own = [given for given in serving.fixed_inputs(spec) if given["name"] == name]
    if own := [given for given in own if not choices.is_window(given["choice"])]:
        newest = FileTable(run).newest(name)
        if making.is_behind(run, seq, own, name, newest):
            return f"{name}@{newest.version}" if newest.version else f"no version of {name}"
    return ""
