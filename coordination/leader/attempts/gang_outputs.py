"""Fails a gang if none of its ranks has written a declared output.

Any rank may be the one that writes an output, so each reports those that it lacks, and the last report decides. Only
rank 0 keeps its warning, which is all that a gang gets if the leader has changed between its reports.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coordination import causes, job_warnings
from coordination.job_warnings import OUTPUT_ABSENT
from coordination.jobs import error_text
from coordination.queue import commands as c

REMEMBERED = 1_000  # gangs; one that has failed never sends its remaining reports


@dataclass
class _Reports:
    absent: set[str]  # on all ranks so far
    ranks: set[int] = field(default_factory=set)


class GangOutputs:
    def __init__(self) -> None:
        self._by_attempt: dict[tuple[str, int], _Reports] = {}

    def judged(self, done: c.AttemptDone) -> c.AttemptDone:
        """The result of an attempt as it is to be recorded."""
        if not done.ok or done.details is None:
            return done
        details, warnings = done.details, done.details["warnings"]
        match next((warning["fields"] for warning in warnings if OUTPUT_ABSENT.matches(warning)), None):
            case {"absent": list(absent), "rank": int(rank), "nodes": int(nodes)}:
                lacking = self._lacking_everywhere((done.id, done.attempt), absent, rank, nodes)
            case _:
                return done
        if rank or lacking:
            warnings = [warning for warning in warnings if not OUTPUT_ABSENT.matches(warning)]
        failure = None
        if lacking:
            problem = OUTPUT_ABSENT.prefix + job_warnings.first_of([*map(repr, sorted(lacking))])
            failure = causes.incomplete([problem])
            done = done._replace(ok=False, retryable=False, cause=causes.INCOMPLETE)
        error = error_text.joined([failure, *job_warnings.messages(warnings)])
        return done._replace(error=error, details=details | {"warnings": warnings} if error else None)

    def _lacking_everywhere(self, attempt: tuple[str, int], absent: list[str], rank: int, nodes: int) -> set[str]:
        reports = self._by_attempt.setdefault(attempt, _Reports(set(absent)))
        reports.absent.intersection_update(absent)
        reports.ranks.add(rank)
        if len(self._by_attempt) > REMEMBERED:
            del self._by_attempt[next(iter(self._by_attempt))]
        return reports.absent if len(reports.ranks) == nodes else set()
