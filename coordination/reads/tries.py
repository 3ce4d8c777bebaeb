"""Records of finished attempts, for the code that decides whether a node or a job is at fault."""

from __future__ import annotations

from typing import NamedTuple


class HistoryStep(NamedTuple):
    """One line of a job's history."""

    at_ms: int
    state: str
    attempt: int
    worker: str | None
    reason: str | None


class TriedJob(NamedTuple):
    """A failed job with its history."""

    id: str
    kind: str
    created_ms: int
    command: str  # JSON
    error: str
    requires: str  # JSON, as its author wrote it
    steps: tuple[HistoryStep, ...] = ()

    @property
    def array(self) -> str:
        """The array it is a member of, or ""."""
        return self.id.rpartition(".")[0]


class CompletedJob(NamedTuple):
    """A job that completed lately."""

    id: str
    worker: str
    kind: str
    command: str  # JSON
