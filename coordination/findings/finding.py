"""The result of a check."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum


class Level(StrEnum):
    """Severity. A warning marks a risk or a deliberate state, and does not affect the doctor's exit code."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a check. Programs decide by `code` and `lacks`, and only show the texts."""

    code: str
    level: Level
    says: str
    fix: str = ""  # what the user can do about it
    node: str | None = None  # None if it concerns a job, the whole cluster or the doctor's own machine
    lacks: frozenset[str] = frozenset()  # codes of what is missing, such as `pending.GPUS`
    details: tuple[str, ...] = ()  # the parts of `says` that a shorter message can quote, the most important first

    def with_details(self, *more: str) -> Finding:
        """The same finding, with further clauses at the end of its message."""
        return replace(self, says="; ".join([self.says, *more]), details=(*self.details, *more))

    def as_alert(self) -> str:
        """The message of an alert. Its first sentence is the problem, and the rest is the fix."""
        return f"{self.says}. {self.fix[:1].upper()}{self.fix[1:]}" if self.fix else self.says

    @classmethod
    def of_alert(cls, name: str, message: str) -> Finding:
        """The inverse of `as_alert`. Nodes of different releases exchange alerts, which have only this one text."""
        problem, _, fix = message.partition(". ")
        return cls(name, Level.PROBLEM, problem, fix)
