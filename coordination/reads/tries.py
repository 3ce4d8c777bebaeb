"""Records of attempts, for the code that decides whether a node or a job is at fault."""

from __future__ import annotations

import json
from typing import NamedTuple

from coordination.jobs.cache_keys import TRACE_VARIABLE

# The keys of a spec that select a job's code and data.
SOURCES = ("working_dir", "cwd", "environment", "setup", "image", "inputs", "links", "secrets", "depends_on")


class WorkIdentity(NamedTuple):
    """What a job runs."""

    kind: str
    sources: str  # JSON: its code and data
    command: str  # JSON: its arguments, variables and standard input

    @classmethod
    def of(cls, id: str, kind: str, stored: bytes | None) -> WorkIdentity:
        """`stored` is the job's spec, or None if it is too large to compare."""
        if stored is None:
            return cls(kind, id.rpartition(".")[0] or id, id)
        spec = json.loads(stored)
        variables = sorted(item for item in (spec.get("env") or {}).items() if item[0] != TRACE_VARIABLE)
        sources = json.dumps([spec.get(key) for key in SOURCES], sort_keys=True)
        return cls(kind, sources, json.dumps([spec.get("command"), variables, spec.get("stdin")]))


class Transition(NamedTuple):
    """One line of a job's history."""

    at_ms: int
    state: str
    attempt: int
    worker: str | None
    reason: str | None


class TriedJob(NamedTuple):
    """A failed job with its history."""

    id: str
    work: WorkIdentity
    created_ms: int
    error: str
    requires: str  # JSON, as its author wrote it
    steps: tuple[Transition, ...] = ()

    @property
    def array(self) -> str:
        """The array it is a member of, or ""."""
        return self.id.rpartition(".")[0]


class AttemptRun(NamedTuple):
    """An attempt that has completed or is running."""

    id: str
    worker: str
    work: WorkIdentity
    claimed_ms: int
    started_ms: int | None
    completed_ms: int | None
