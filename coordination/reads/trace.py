"""Derives the trace spans of a job from its record. Pure. `p2p.monitoring.tracing` exports them.

Span ids are hashes of the job's id, so no state has to be stored. Every node derives the same spans, and a job's
process knows its span before the trace is exported.

A W3C ``traceparent`` (https://www.w3.org/TR/trace-context/) that is submitted as a header or as the job's ``env:
{TRACEPARENT: …}`` becomes the parent of the job's trace.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from coordination.causes import RETRY
from coordination.jobs.ids import id_time_ms

if TYPE_CHECKING:
    from coordination.jobs.records import JobRecord, Transition

VARIABLE = "TRACEPARENT"
ENDS = frozenset({"completed", "failed", "cancelled"})
_TRACEPARENT = re.compile(r"(?!ff)([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_ATTEMPT = frozenset({"claimed", "running"})


@dataclass(frozen=True, slots=True)
class TraceContext:
    """A position in a trace. `span` is empty at the root."""

    trace: str
    span: str
    sampled: bool = True

    def traceparent(self) -> str:
        return f"00-{self.trace}-{self.span}-{'01' if self.sampled else '00'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceSpan:
    """`begin` and `end` are unix seconds from the journal. `failed` is the reason of a failure, or None."""

    name: str
    id: str
    parent: str
    begin: float
    end: float
    failed: str | None = None
    attributes: Mapping[str, str | int | float] = field(default_factory=dict)


def parse_traceparent(traceparent: str) -> TraceContext | None:
    """The context in a ``traceparent``. None if it is malformed: the standard demands that it is then ignored."""
    match = _TRACEPARENT.fullmatch(traceparent.strip())
    if match is None or (match[1] == "00" and match[5]) or set(match[2]) == {"0"} or set(match[3]) == {"0"}:
        return None
    return TraceContext(match[2], match[3], bool(int(match[4], 16) & 1))


def context_of(job: str, env: Mapping[str, str]) -> TraceContext:
    """The parent of a job's trace: the one that was given with the job, or a trace of its own."""
    return parse_traceparent(env.get(VARIABLE, "")) or TraceContext(_hash(16, "trace", job), "")


def for_process(job: str, attempt: int, env: Mapping[str, str]) -> str:
    """The ``TRACEPARENT`` of an attempt's processes, which makes their spans children of its run span."""
    start = context_of(job, env)
    return TraceContext(start.trace, _run_id(job, attempt), start.sampled).traceparent()


def spans_of(record: JobRecord) -> list[TraceSpan]:
    """The spans of a finished job since its submission or last manual retry. They never contain its command,
    environment or output."""
    story = record["history"]
    lives = [0, *(n + 1 for n, row in enumerate(story[:-1]) if row["state"] in ENDS)]
    rows = story[lives[-1] :]
    if not rows or rows[-1]["state"] not in ENDS:
        return []
    job, life = record["id"], len(lives) - 1
    submitted = id_time_ms(job) if life == 0 else None
    begin = min(submitted / 1000, rows[0]["at"]) if submitted is not None else rows[0]["at"]
    root = _hash(8, "life", job, life)
    attributes: dict[str, Any] = {
        "p2p.job.id": job,
        "p2p.job.kind": record["kind"],
        "p2p.job.group": record["group"],
        "p2p.job.priority": record["priority"],
        "p2p.job.state": record["state"],
        "p2p.job.attempts": record["attempt"],
        "p2p.job.failed_attempts": record["failed_attempts"],
        "p2p.job.name": record.get("name"),
        "p2p.worker": record["worker"],
        "process.exit.code": record["exit_code"],
    }
    end = rows[-1]
    spans = [
        TraceSpan(
            name=f"job {record['kind']}",
            id=root,
            parent=context_of(job, record["env"]).span,
            begin=begin,
            end=end["at"],
            failed=_why(end) if end["state"] == "failed" else None,
            attributes={name: value for name, value in attributes.items() if value is not None},
        )
    ]
    if submitted is not None:
        spans.append(TraceSpan(name="submit", id=_hash(8, "submit", job), parent=root, begin=begin, end=rows[0]["at"]))
    return spans + _steps(job, root, rows)


def _steps(job: str, root: str, rows: Sequence[Transition]) -> list[TraceSpan]:
    """Waiting, queueing and attempts, one after the other."""
    spans: list[TraceSpan] = []
    n = 0
    while n < len(rows) - 1:
        row, following = rows[n], rows[n + 1]
        if row["state"] in _ATTEMPT:
            last = n + 1 if following["state"] in _ATTEMPT and following["attempt"] == row["attempt"] else n
            spans += _attempt(job, root, rows[n : last + 2])
            n = last + 1
            continue
        n += 1
        if following["attempt"] - row["attempt"] > 1:
            continue  # the middle of a very long history is not kept
        name = "queue" if row["state"] == "pending" else "waiting"
        why = {"p2p.reason": row["reason"]} if row["reason"] else {}
        at = row["at"]
        spans.append(
            TraceSpan(name=name, id=_hash(8, name, job, at), parent=root, begin=at, end=following["at"], attributes=why)
        )
    return spans


def _attempt(job: str, root: str, rows: Sequence[Transition]) -> list[TraceSpan]:
    """The spans of one attempt. `rows`: claimed, running (or either alone), and the state that followed."""
    first, after = rows[0], rows[-1]
    attempt = first["attempt"]
    failed = _why(after) if after["state"] == "failed" or str(after["reason"]).startswith(RETRY) else None
    outcome = after["state"] if after["state"] in ENDS else after["reason"] or after["state"]
    worker = first["worker"] or ""
    attributes: dict[str, str | int] = {
        "p2p.job.id": job,
        "p2p.attempt": attempt,
        "p2p.worker": worker,
        "p2p.outcome": outcome,
    }
    own = _hash(8, "attempt", job, attempt)
    spans = [
        TraceSpan(
            name=f"attempt {attempt}",
            id=own,
            parent=root,
            begin=first["at"],
            end=after["at"],
            failed=failed,
            attributes=attributes,
        )
    ]
    started = next((row["at"] for row in rows[:-1] if row["state"] == "running"), None)
    if first["state"] == "claimed":
        end = started if started is not None else after["at"]
        spans.append(
            TraceSpan(name="start", id=_hash(8, "start", job, attempt), parent=own, begin=first["at"], end=end)
        )
    if started is not None:
        run = _run_id(job, attempt)
        spans.append(TraceSpan(name="run", id=run, parent=own, begin=started, end=after["at"], failed=failed))
    return spans


def _why(row: Transition) -> str:
    return str(row["reason"] or "failed").removeprefix(RETRY)


def _run_id(job: str, attempt: int) -> str:
    return _hash(8, "run", job, attempt)


def _hash(size: int, *parts: object) -> str:
    """A hexadecimal id. It is never all zeros, which is invalid."""
    digest = hashlib.blake2b("\0".join(map(str, parts)).encode("utf-8", "surrogatepass"), digest_size=size).hexdigest()
    return digest if digest.strip("0") else "1" * (2 * size)
