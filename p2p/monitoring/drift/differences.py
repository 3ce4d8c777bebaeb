"""Compares the nodes' reports with the configuration in force, and words the result. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.alert_catalogue import (
    JOBS_FILE_DIFFERS,
    JOBS_FILE_INVALID,
    TIMEOUT_IGNORED,
    VOTERS_DIFFER,
    AlertName,
)
from coordination.alerts import MAX_MESSAGE
from coordination.jobs.kinds import Kinds, timeout_variable
from coordination.responses import says
from coordination.wording import few
from p2p.monitoring.drift.report import ConfigurationReport
from p2p.monitoring.drift.scopes import POOL_SETTINGS
from p2p.monitoring.drift.values import DEFINED, UNSET, ComparedValue, Outline, differ, value_of

MAX_NAMED = 3  # values in the description of a file, and differences in an alert
_APPLY = "p2pctl jobs apply FILE"
_REREAD = "p2pctl nodes daemons restart queue_populator"
_ALIGN = "Give every voter the same value, and restart the nodes that you change"
_COPY = f"Copy the right file to every voter and run there: {_REREAD}; or use one for the whole cluster: {_APPLY}"


class Difference(TypedDict):
    """Configuration that is not in force."""

    alert: Annotated[str | None, says("the alert that reports it; null if it is only for information")]
    nodes: list[str]
    says: str
    fix: str


class DriftCause(NamedTuple):
    """A difference without its nodes. Nodes with the same cause share a message."""

    alert: AlertName | None
    says: str
    fix: str

    def on(self, nodes: Sequence[str]) -> str:
        return f"on {few(nodes)}, {self.says}"


@dataclass(frozen=True, kw_only=True)
class DriftComparison:
    """The configuration in force, with which `causes` compares reports."""

    leader: ConfigurationReport
    voters: Collection[str]
    kinds: Kinds
    outline: Outline
    applied_ms: int | None  # None while the leader's file is in force
    has_pools: bool = False
    _described: dict[tuple[str, str, str], str] = field(default_factory=dict)  # most nodes have the same file

    def causes(self, reports: Iterable[ConfigurationReport]) -> dict[DriftCause, list[str]]:
        """The nodes of each cause."""
        found: dict[DriftCause, list[str]] = {}
        for report in sorted(reports, key=lambda report: report.node):
            of_file = self._file(report) if self.applied_ms is None else self._replaced_file(report, self.applied_ms)
            of_voter = (*self._settings(report), *self._packages(report)) if report.node in self.voters else ()
            for cause in (*self._invalid(report), *of_file, *self._timeouts(report), *of_voter):
                found.setdefault(cause, []).append(report.node)
        return found

    @property
    def _at_leader(self) -> str:
        return f"on the leader {self.leader.node}"

    def _invalid(self, report: ConfigurationReport) -> Iterator[DriftCause]:
        if report.file.error:
            is_unneeded = report.file.is_missing and self.applied_ms is not None
            when = "the node restarts" if self.applied_ms is None else "you reset the applied definition"
            fix = f"Correct the file before {when}; to see the error: {_APPLY} --dry-run"
            yield DriftCause(None if is_unneeded else JOBS_FILE_INVALID.name, report.file.error, fix)

    def _file(self, report: ConfigurationReport) -> Iterator[DriftCause]:
        """Judges a jobs.yaml while files are in force."""
        on_disk, votes = report.file.outline or report.read, report.node in self.voters
        if unread := self._changes(on_disk, report.read, "before"):
            fix = f"Run there: {_REREAD}; or use the file for the whole cluster: {_APPLY}"
            yield DriftCause(JOBS_FILE_DIFFERS.name, f"jobs.yaml has changed since the node read it: {unread}", fix)
        changes = self._changes(report.read, self.outline, self._at_leader)
        needs_copy = self._changes(on_disk, self.leader.file.outline or self.outline, self._at_leader)
        if not changes or not needs_copy:  # with equal files, the cause is the node that has not read its own
            return
        if votes:
            text = f"the node has read a different jobs.yaml, which takes effect if it becomes the leader: {changes}"
            yield DriftCause(VOTERS_DIFFER.name, text, _COPY)
        elif not unread:
            alert = JOBS_FILE_DIFFERS.name if report.file.edited_ms > self.leader.file.edited_ms else None
            yield DriftCause(alert, f"jobs.yaml has no effect, because only the leader's counts: {changes}", _COPY)

    def _replaced_file(self, report: ConfigurationReport, applied_ms: int) -> Iterator[DriftCause]:
        """Judges a jobs.yaml while a definition is applied."""
        if report.file.outline is None or not (changes := self._changes(report.file.outline, self.outline, "in force")):
            return
        fix = f"Put it in force: {_APPLY}; or replace it with the output of: p2pctl jobs apply --show"
        if report.file.edited_ms > applied_ms:
            text = f"jobs.yaml was edited after a definition was applied, and has no effect: {changes}"
            yield DriftCause(JOBS_FILE_DIFFERS.name, text, fix)
        else:
            yield DriftCause(
                None,
                "jobs.yaml differs from the applied definition, and is not used",
                "None is needed; to see the definition: p2pctl jobs apply --show",
            )

    def _timeouts(self, report: ConfigurationReport) -> Iterator[DriftCause]:
        """Compares the effect of RINGRIFT_*_TIMEOUT, so that its unit does not matter."""
        may_lead = self.applied_ms is None and report.node in self.voters
        if not report.timeouts and not may_lead:
            return
        for name, kind in self.kinds.by_name.items():
            variable, in_force = timeout_variable(name), self.kinds.timeout_seconds(name)
            is_set = variable in report.timeouts
            seconds = report.timeouts.get(variable, kind.timeout_seconds)
            if seconds == in_force or not (is_set or may_lead):
                continue
            stated = f"{variable} is {value_of(seconds if is_set else None).shown}"
            actual = f"the timeout of {name} is {value_of(in_force).shown}"
            if self.applied_ms is not None:
                fix = f"Set kinds.{name}.timeout_seconds and run: {_APPLY}; or restart the node without the variable"
                yield DriftCause(
                    TIMEOUT_IGNORED.name, f"{stated}, but the applied definition ignores it: {actual}", fix
                )
            else:
                yield DriftCause(
                    VOTERS_DIFFER.name if may_lead else None, f"{stated}, but {actual} {self._at_leader}", _ALIGN
                )

    def _settings(self, report: ConfigurationReport) -> Iterator[DriftCause]:
        for name in sorted(report.settings.keys() & self.leader.settings.keys()):  # a release may lack a setting
            own, leaders = report.settings[name], self.leader.settings[name]
            if differ(own, leaders) and (self.has_pools or name not in POOL_SETTINGS):
                text = f"{_contrast(name, own, leaders, self._at_leader)}, so it would change with the leader"
                yield DriftCause(VOTERS_DIFFER.name, text, _ALIGN)

    def _packages(self, report: ConfigurationReport) -> Iterator[DriftCause]:
        is_needed = any(kind.populate and kind.runs_example for kind in self.kinds.by_name.values())
        if is_needed and {report.can_run_example, self.leader.can_run_example} == {True, False}:
            verb = "add" if report.can_run_example else "leave out"
            kinds = "the example's kinds, which need NumPy"
            text = f"the populator would {verb} {kinds}, unlike {self._at_leader}"
            yield DriftCause(
                VOTERS_DIFFER.name, text, "Run `scripts/setup examples` on the voters that lack it, and restart them"
            )

    def _changes(self, first: Outline, other: Outline, where: str) -> str:
        key = (first.digest, other.digest, where)
        if key not in self._described:
            self._described[key] = _describe(first, other, where)
        return self._described[key]


def _describe(first: Outline, other: Outline, where: str) -> str:
    """The first values in which two files differ, or "". `where` says where `other` is."""
    if first.digest == other.digest:
        return ""
    if first.values is None or other.values is None:
        return "it is too large to list the differences"
    pairs = {
        name: (first.values.get(name, UNSET), other.values.get(name, UNSET)) for name in first.values | other.values
    }
    names = sorted(name for name, pair in pairs.items() if differ(*pair))
    added_or_removed = tuple(f"{name}." for name in names if any(value.digest == DEFINED for value in pairs[name]))
    return few(
        [_contrast(name, *pairs[name], where) for name in names if not name.startswith(added_or_removed)], MAX_NAMED
    )


def _contrast(name: str, first: ComparedValue, other: ComparedValue, where: str) -> str:
    if first.shown == other.shown or (
        None in (first.shown, other.shown) and UNSET.shown not in (first.shown, other.shown)
    ):
        return f"{name} differs from its value {where}"
    return f"{name} is {first.shown or 'set'} ({other.shown or 'set'} {where})"


def listed(causes: Mapping[DriftCause, list[str]]) -> list[Difference]:
    """The differences, first those that have an alert."""
    return [
        {"alert": cause.alert, "nodes": nodes, "says": cause.on(nodes), "fix": cause.fix}
        for cause, nodes in sorted(causes.items(), key=lambda pair: pair[0].alert is None)
    ]


def alerts(causes: Mapping[DriftCause, list[str]]) -> dict[AlertName, str]:
    """One message for each alert, however many nodes it concerns."""
    messages = {}
    for alert in sorted({cause.alert for cause in causes if cause.alert is not None}):
        own = [cause for cause in causes if cause.alert == alert]
        fixes = list(dict.fromkeys(cause.fix for cause in own[:MAX_NAMED]))
        if len(own) > MAX_NAMED:
            fixes.append("For the other differences: p2pctl cluster doctor")
        remedy = "".join(f". {fix}" for fix in fixes)
        text = "; ".join(cause.on(causes[cause]) for cause in own[:MAX_NAMED])
        messages[alert] = text[: MAX_MESSAGE - len(remedy)] + remedy
    return messages
