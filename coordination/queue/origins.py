"""Records in a job's spec that it may run code of an untrusted node or of a member. `leader.trust_rules` acts on that.

The leader writes `INPUT` and `AUTHOR` when it pins a job's files. The queue writes `ATTEMPTS` in the entry that claims
an attempt, so the mark precedes whatever that attempt leaves, and outlasts the node. A published version gets `TAG`,
which outlasts the job.

The components of a job exchange files and data while they run. Once one of them is marked, `COMPONENT` in the first one
marks all attempts from then on, with those that are in progress. An array has that mark in its template.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, Literal

from coordination.queue import specs, traits
from coordination.queue.arrays import ArrayTable
from coordination.queue.claimed import Claimed
from coordination.queue.components import spec_of
from coordination.queue.rows import RunStatement
from coordination.queue.specs import UntrustedAttempts, UntrustedComponent
from coordination.queue.tables.access import UNTRUSTED_NODE, AccessReads

ATTEMPTS: Final = "untrusted_attempts"
INPUT: Final = "untrusted_input"
AUTHOR: Final = "untrusted_author"
COMPONENT: Final = "untrusted_component"
ANY = b'"untrusted_'  # searching for it saves parsing the specs of other jobs
TAG = "from-untrusted-node"

# For attempts that were claimed without `Claim.origins`.
_FIRST_UNTRUSTED = (
    "SELECT attempt, worker FROM (SELECT attempt, worker FROM history WHERE seq = ?1 "
    "UNION SELECT attempt, worker FROM members WHERE seq = ?1 "
    "UNION SELECT attempt, worker FROM stored_logs WHERE seq = ?1) "
    "JOIN access ON kind = ?3 AND name = worker WHERE attempt <= ?2 ORDER BY attempt, worker LIMIT 1"
)
_EARLIER_COPIES = (
    "SELECT seq FROM jobs WHERE (id = ?1 OR (id > ?1 || '.' AND id < ?1 || '/')) "
    "AND state IN ('claimed', 'running') AND token < ?2 ORDER BY seq"
)


def note_claims(
    run: RunStatement, arrays: ArrayTable, jobs: Sequence[Claimed], workers: Sequence[str]
) -> list[Claimed]:
    """Marks the attempts that were just claimed on these workers. Returns them with their new specs."""
    untrusted = [name for name in workers if AccessReads(run).body(UNTRUSTED_NODE, name)]
    noted = [
        _noted(run, job, untrusted, len(workers)) if untrusted or job.attempt > 1 or ANY in job.spec else job
        for job in jobs
    ]
    parts = {n: specs.parsed(job.spec) for n, job in enumerate(noted) if traits.is_component(job.requires)}
    for n, spec in parts.items():
        if (mark := spec.get(ATTEMPTS)) and mark["last"] == noted[n].attempt:
            _mark_components(run, arrays, spec["component"]["job"], mark["node"], noted[n].token)
    for n, spec in parts.items():
        if whole := specs.parsed(spec_of(run, spec["component"]["job"])).get(COMPONENT):
            marked = mark_attempt(
                run, noted[n].seq, whole["node"], "components" if len(untrusted) < len(workers) else ""
            )
            noted[n] = noted[n]._replace(spec=marked)
    return noted


def _mark_components(run: RunStatement, arrays: ArrayTable, id: str, node: str, token: int) -> None:
    """A process cannot be confined later, so the attempts in progress become outdated if the cluster demands that."""
    if COMPONENT not in (first := specs.parsed(spec_of(run, id))) and first:
        mark = UntrustedComponent(node=node, confined_at=token if confines_untrusted_code(run) else 0)
        marked = specs.changed(spec_of(run, id), {COMPONENT: mark})
        if array := arrays.by_id(id):
            arrays.set_spec(array, marked)
        else:
            run("UPDATE jobs SET spec = ? WHERE id = ?", (marked, id))
        for component_id in first["component"]["ids"].values():
            for (seq,) in run(_EARLIER_COPIES, (component_id, token)).fetchall():
                mark_attempt(run, seq, node, "components")


def confines_untrusted_code(run: RunStatement) -> bool:
    rules = json.loads(AccessReads(run).body("confinement", "members") or "{}")
    return bool(rules.get("enabled") and rules.get("untrusted_code"))


def mark_attempt(run: RunStatement, seq: int, node: str, cause: Literal["", "components"]) -> bytes:
    """Marks the newest attempt of a job, and returns its new spec."""
    spec, attempt = run("SELECT spec, attempt FROM jobs WHERE seq = ?", (seq,)).fetchone()
    mark = specs.parsed(spec).get(ATTEMPTS) or UntrustedAttempts(first=attempt, last=0, node="", seen=0, cause="")
    mark |= {"last": attempt, "seen": attempt, "node": mark["node"] or node, "cause": mark["cause"] or cause}
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (marked := specs.changed(spec, {ATTEMPTS: mark}), seq))
    return marked


def _noted(run: RunStatement, job: Claimed, untrusted: Sequence[str], nodes: int) -> Claimed:
    before = _up_to(run, job.seq, job.spec, job.attempt - 1)
    has_input = ANY in job.spec and INPUT in specs.parsed(job.spec)
    if not (before or untrusted or has_input):
        return job
    mark = before or UntrustedAttempts(first=job.attempt, last=job.attempt, node="", seen=0, cause="")
    mark |= {"node": mark["node"] or next(iter(untrusted), ""), "seen": job.attempt, "cause": ""}
    if before and _restores(job, before):
        mark["cause"] = "files"
    elif 0 < len(untrusted) < nodes:  # the members of a gang load what the others send
        mark |= {"cause": "gang", "node": untrusted[0]}
    if mark["cause"] or untrusted or has_input:
        mark["last"] = job.attempt
    spec = specs.changed(job.spec, {ATTEMPTS: mark})
    run("UPDATE jobs SET spec = ? WHERE seq = ?", (spec, job.seq))
    return job._replace(spec=spec)


def _restores(job: Claimed, mark: UntrustedAttempts) -> bool:
    """Checkpoints do not name their attempt. If the previous one is unmarked, it got none, so it wrote these."""
    if (job.checkpoint is not None or job.saved) and mark["last"] == job.attempt - 1:
        return True
    return any(mark["first"] <= snapshot.attempt <= mark["last"] for snapshot in job.snapshots)


def _up_to(run: RunStatement, seq: int, spec: bytes, attempt: int) -> UntrustedAttempts | None:
    """The job's mark. Attempts that were claimed without `Claim.origins` count as descendants of untrusted ones."""
    if ANY in spec and (mark := specs.parsed(spec).get(ATTEMPTS)):
        return mark if mark["seen"] >= attempt else mark | {"last": attempt}
    for first, node in run(_FIRST_UNTRUSTED, (seq, attempt, UNTRUSTED_NODE)).fetchall() if attempt else ():
        return UntrustedAttempts(first=first, last=attempt, node=node, seen=attempt, cause="")
    return None


def left_untrusted_files(run: RunStatement, id: str) -> bool:
    """For a finished job. One that did not complete may pass on the files of any attempt."""
    for seq, spec, attempt, state in run("SELECT seq, spec, attempt, state FROM jobs WHERE id = ?", (id,)).fetchall():
        if mark := _up_to(run, seq, spec, attempt):
            return bool(state != "completed" or mark["last"] == attempt)
    return False
