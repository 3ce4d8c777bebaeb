"""Finds the jobs and arrays that were cancelled because of a dependency, so that its retry can revive them."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import NamedTuple

from coordination.causes import broken_dependency_in
from coordination.queue import specs
from coordination.queue.rows import RunStatement

SCAN_LIMIT = 500
_CANCELLED = (
    "SELECT seq, id, reason, spec, 0 FROM jobs INDEXED BY jobs_by_state WHERE state = 'cancelled' AND seq > ?1 "
    "UNION ALL SELECT seq, id, reason, template, 1 FROM arrays WHERE state = 'cancelled' AND seq > ?1 "
    "ORDER BY seq LIMIT ?2"
)
_FIRST_NUMBER = "SELECT min(seq) FROM jobs WHERE id IN (SELECT value FROM json_each(?))"


class CancelledStep(NamedTuple):
    id: str
    job: str  # the same, except for a component other than the first
    user: str | None
    needs: frozenset[str]  # its dependencies, with their conditions


def first_number(run: RunStatement, ids: Collection[str]) -> int:
    """The lowest number of these jobs, or 0. Their dependents have higher ones."""
    return run(_FIRST_NUMBER, (json.dumps(list(ids)),)).fetchall()[0][0] or 0


def cancelled_steps(run: RunStatement, after: int) -> tuple[list[CancelledStep], int | None]:
    """One slice of them in the order of submission, and the `after` of the next slice if there may be one."""
    rows, steps = run(_CANCELLED, (after, SCAN_LIMIT)).fetchall(), []
    lists: dict[int, frozenset[str]] = {}
    for _, id, reason, stored, is_array in rows:
        if broken_dependency_in(reason or ""):
            spec = specs.of_template(stored) if is_array else specs.parsed(stored)
            number = spec.get("depends_on_list")
            if number is not None and number not in lists:
                lists[number] = _listed(run, number)
            needs = frozenset(spec.get("depends_on", ())) if number is None else lists[number]
            job = part["job"] if (part := spec.get("component")) else id
            steps.append(CancelledStep(id, job, spec.get("user"), needs))
    return steps, rows[-1][0] if len(rows) == SCAN_LIMIT else None


def _listed(run: RunStatement, number: int) -> frozenset[str]:
    return frozenset(json.loads(run("SELECT ids FROM lists WHERE list = ?", (number,)).fetchall()[0][0]))
