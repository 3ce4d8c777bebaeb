"""Compares the versions that unfinished services have with those that they would get now."""

from __future__ import annotations

from typing import NamedTuple

from coordination.jobs.records import Input
from coordination.jobs.values import choices, services
from coordination.jobs.values.output_paths import is_on_host
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.versions import choosing, stale_starts
from coordination.queue.versions.serving import STANDS_IN_FOR

_WITH_LATE_INPUTS = (
    "SELECT seq, id, state, attempt, failures, worker, error, exit_code, spec "
    "FROM jobs INDEXED BY jobs_unique "
    "WHERE unique_key IS NOT NULL AND state IN ('waiting', 'pending', 'claimed', 'running') AND max_attempts = ?2 "
    'AND unique_key >= ?1 AND unique_key < ?1 || char(1114111) AND instr(spec, CAST(\'"choice":"\' AS BLOB)) '
    "AND EXISTS (SELECT 1 FROM meta WHERE key = 'descent')"
)
_HAS_SAVED = (
    "SELECT 1 FROM jobs WHERE seq = ?1 AND checkpoint IS NOT NULL UNION ALL SELECT 1 FROM saved_files WHERE seq = ?1 "
    "UNION ALL SELECT 1 FROM snapshots WHERE seq = ?1 LIMIT 1"
)


class ServiceInstance(NamedTuple):
    """A service with late inputs, or its stand-in."""

    seq: int
    id: str
    state: str
    attempt: int
    failures: int  # since it last ran for a minute
    worker: str | None
    error: str | None  # of the newest attempt that failed
    exit_code: int | None  # only until the next attempt
    spec: StoredSpec
    has_state: bool  # files that a second instance would lack, or write to concurrently
    newer: str  # such as ``policy@3``, if a restart would change a model; otherwise empty
    withdrawn: str  # likewise, a version that it has and that was withdrawn or dropped

    @property
    def stands_in_for(self) -> str | None:
        return self.spec.get(STANDS_IN_FOR)

    @property
    def models(self) -> str:
        """Such as ``policy@2``."""
        return ", ".join(f"{given['name']}@{given['version']}" for given in _chosen(self.spec) if given["version"])


def instances(run: RunStatement) -> list[ServiceInstance]:
    """None until the queue has the present rules for versions, because a restart would keep its versions."""
    found = []
    rows = run(_WITH_LATE_INPUTS, (services.KEY_PREFIX, services.UNLIMITED)).fetchall()
    for seq, id, state, attempt, failures, worker, error, code, stored in rows:
        spec = specs.parsed(stored)
        has_state = bool(spec.get("output_paths") or is_on_host(spec.get("cwd") or ""))
        has_state = has_state or bool(run(_HAS_SAVED, (seq,)).fetchall())
        newer = ", ".join(filter(None, (_newer(run, given) for given in _chosen(spec))))
        withdrawn = stale_starts.first_dropped(run, _chosen(spec))
        found.append(
            ServiceInstance(seq, id, state, attempt, failures, worker, error, code, spec, has_state, newer, withdrawn)
        )
    return found


def _chosen(spec: StoredSpec) -> list[Input]:
    return [given for given in choosing.late_inputs(spec).values() if "count" in given]


def _newer(run: RunStatement, given: Input) -> str:
    """A window changes too often to restart a service for it."""
    if choices.is_window(given["choice"]):
        return ""
    current = choices.as_ranges(choosing.select(run, given["name"], given["choice"], 0))
    for version, root, *_ in choosing.rows_in(run, given["name"], current):
        if root != given.get("root"):
            return f"{given['name']}@{version}"
    return ""
