"""Records that a job may run code of an untrusted node or of a member. `leader.permissions.trust_rules` acts on that.

`INPUT` and `AUTHOR` describe a job's files, and are written into its spec together with them. The queue adds the note
`untrusted_attempts` in the entry that claims an attempt, so the mark precedes whatever that attempt leaves, and
outlasts the node. A published version gets `TAG`, which outlasts the job.

The components of a job exchange files and data while they run. Once one of them is marked, the first one gets the note
`untrusted_component`, which marks all attempts from then on, with those that are in progress.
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
from coordination.queue.tables import job_notes
from coordination.queue.tables.access import UNTRUSTED_NODE, AccessReads
from coordination.queue.tables.job_notes import UntrustedAttempts, UntrustedComponent

INPUT: Final = "untrusted_input"
AUTHOR: Final = "untrusted_author"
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
    """Marks the attempts that were just claimed on these workers. Returns them with their marks."""
    untrusted = [name for name in workers if AccessReads(run).body(UNTRUSTED_NODE, name)]
    noted = [
        _noted(run, job, untrusted, len(workers)) if untrusted or job.attempt > 1 or ANY in job.spec else job
        for job in jobs
    ]
    parts = {n: specs.parsed(job.spec) for n, job in enumerate(noted) if traits.is_component(job.requires)}
    for n, spec in parts.items():
        if (mark := noted[n].untrusted) and mark["last"] == noted[n].attempt:
            _mark_components(run, arrays, spec["component"]["job"], mark["node"], noted[n].token)
    for n, spec in parts.items():
        if whole := job_notes.of_id(run, spec["component"]["job"]).get("untrusted_component"):
            marked = mark_attempt(
                run, noted[n].seq, whole["node"], "components" if len(untrusted) < len(workers) else ""
            )
            noted[n] = noted[n]._replace(untrusted=marked)
    return noted


def _mark_components(run: RunStatement, arrays: ArrayTable, id: str, node: str, token: int) -> None:
    """A process cannot be confined later, so the attempts in progress become outdated if the cluster demands that."""
    first = specs.parsed(spec_of(run, id))
    if first and "untrusted_component" not in job_notes.of_id(run, id):
        mark = UntrustedComponent(node=node, confined_at=token if confines_untrusted_code(run) else 0)
        if array := arrays.by_id(id):
            job_notes.change_array(run, arrays, array, untrusted_component=mark)
        else:
            (first_seq,) = run("SELECT seq FROM jobs WHERE id = ?", (id,)).fetchone()
            job_notes.change(run, first_seq, untrusted_component=mark)
        for component_id in first["component"]["ids"].values():
            for (seq,) in run(_EARLIER_COPIES, (component_id, token)).fetchall():
                mark_attempt(run, seq, node, "components")


def confines_untrusted_code(run: RunStatement) -> bool:
    rules = json.loads(AccessReads(run).body("confinement", "members") or "{}")
    return bool(rules.get("enabled") and rules.get("untrusted_code"))


def mark_attempt(run: RunStatement, seq: int, node: str, cause: Literal["", "components"]) -> UntrustedAttempts:
    """Marks the newest attempt of a job, and returns the job's new mark."""
    (attempt,) = run("SELECT attempt FROM jobs WHERE seq = ?", (seq,)).fetchone()
    earlier = job_notes.of(run, seq).get("untrusted_attempts")
    mark = earlier or UntrustedAttempts(first=attempt, last=0, node="", seen=0, cause="")
    mark |= {"last": attempt, "seen": attempt, "node": mark["node"] or node, "cause": mark["cause"] or cause}
    job_notes.change(run, seq, untrusted_attempts=mark)
    return mark


def _noted(run: RunStatement, job: Claimed, untrusted: Sequence[str], nodes: int) -> Claimed:
    before = _up_to(run, job.seq, job.attempt - 1)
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
    job_notes.change(run, job.seq, untrusted_attempts=mark)
    return job._replace(untrusted=mark)


def _restores(job: Claimed, mark: UntrustedAttempts) -> bool:
    """Checkpoints do not name their attempt. If the previous one is unmarked, it got none, so it wrote these."""
    if (job.checkpoint is not None or job.saved) and mark["last"] == job.attempt - 1:
        return True
    return any(mark["first"] <= snapshot.attempt <= mark["last"] for snapshot in job.snapshots)


def _up_to(run: RunStatement, seq: int, attempt: int) -> UntrustedAttempts | None:
    """The job's mark. Attempts that were claimed without `Claim.origins` count as descendants of untrusted ones."""
    if mark := job_notes.of(run, seq).get("untrusted_attempts"):
        return mark if mark["seen"] >= attempt else mark | {"last": attempt}
    for first, node in run(_FIRST_UNTRUSTED, (seq, attempt, UNTRUSTED_NODE)).fetchall() if attempt else ():
        return UntrustedAttempts(first=first, last=attempt, node=node, seen=attempt, cause="")
    return None


def left_untrusted_files(run: RunStatement, id: str) -> bool:
    """For a finished job. One that did not complete may pass on the files of any attempt."""
    for seq, attempt, state in run("SELECT seq, attempt, state FROM jobs WHERE id = ?", (id,)).fetchall():
        if mark := _up_to(run, seq, attempt):
            return bool(state != "completed" or mark["last"] == attempt)
    return False
