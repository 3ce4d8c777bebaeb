"""Decides whether a node or its jobs are to blame for the failures on that node. Pure.

A failure counts against a node only if *the same work* succeeded on another node *while it failed on this one*:

- The same work is the job itself, or a job with the same code and data and an equal command. The command may differ in
  arguments such as a seed, which no two of the failed jobs share, if the job has no retry left or the retry of a
  related job has succeeded.
- The success must have begun after that work first failed here, because something that we cannot see, such as a shared
  folder, may have broken in between. If other nodes have had failures too, it may also have been repaired, so the node
  must have failed again after the success.

Which arguments are like a seed is a guess, so it can only excuse a node. The jobs that it is asked about would count
without it: their array, kind or sweep has *completed* a job on another node.

Related jobs count as one *piece* of work: an array, jobs submitted together, or commands that differ only in numbers.
Five pieces that fail in a row are enough, and so are twenty related jobs. A job that could run only on this node never
counts. `failing_nodes` finds the suspects, and `node_maintenance` acts on the verdict.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Set
from functools import cache
from typing import NamedTuple

from coordination.causes import OWN_ERROR, RETRY
from coordination.reads.error_groups import error_key, without_numbers
from coordination.reads.tries import AttemptRun, Transition, TriedJob, WorkIdentity
from coordination.scheduling.failing_nodes import JOBS
from coordination.scheduling.fit import Need, need_of

MOST_LOOKED_AT = 40  # jobs that failed on a node
MOST_DONE = 1_000  # recently completed jobs, on any node
JOBS_OF_ONE = 20  # this many failures of a single piece of work are enough to blame the node
# A running attempt counts as a success after this long, and three times as long as it ran when it failed. It leaves
# time for a program to start with cold caches and to reach the same error.
WELL_MS = 60_000
FAULTS = ("exit", "spawn_failed")  # causes that may be the node's fault
_WORD = re.compile(r"[\w.+-]+")

Piece = tuple[str | int | WorkIdentity, ...]


class BlameEvidence(NamedTuple):
    """A job that failed on a node, and would have succeeded on another."""

    job: TriedJob
    piece: Piece
    counts_individually: bool


def is_the_nodes_fault(evidence: Iterable[BlameEvidence], fits_another: Callable[[Need], bool]) -> bool:
    """Whether there is enough evidence from jobs that could run on another node."""
    pieces: set[Piece] = set()
    individual_jobs = 0
    for failure in evidence:
        need = need_of(failure.job.requires)
        if need.node is None and fits_another(need):
            pieces.add(failure.piece)
            if failure.counts_individually:
                individual_jobs += 1
    return len(pieces) >= JOBS or individual_jobs >= JOBS_OF_ONE


class FailureComparison:
    """Compares the jobs that failed consecutively on a node with the attempts on other nodes."""

    def __init__(
        self, node: str, tried: Sequence[TriedJob], *, made_of_kinds: Collection[str], others_fail: bool, now_ms: int
    ) -> None:
        """`made_of_kinds` are the kinds that define their command. `others_fail` is whether any attempt has recently
        failed on another node."""
        self._node = node
        self._made_of_kinds = made_of_kinds
        self._now_ms = now_ms
        self._tried = [job for job in tried if _faults_on(node, job)]
        self._others_fail = others_fail or any(_failed_elsewhere(node, job) for job in tried)
        self._words = cache(_words)

    def evidence(self, runs: Iterable[AttemptRun]) -> Iterator[BlameEvidence]:
        failed: defaultdict[Piece, list[TriedJob]] = defaultdict(list)
        elsewhere: defaultdict[Piece, list[AttemptRun]] = defaultdict(list)
        completed: set[Piece] = set()
        for job in self._tried:
            failed[self._family(job.id, job.work)].append(job)
        for run in runs:
            if run.worker != self._node:
                elsewhere[self._family(run.id, run.work)].append(run)
                if run.completed_ms is not None:
                    completed.add(self._piece(run.id, run.work))
                    completed.add(("kind", run.work.kind))
        for family, jobs in failed.items():
            yield from self._evidence_of(family, jobs, self._successes(jobs, elsewhere[family]), completed)

    def _evidence_of(
        self, family: Piece, jobs: Sequence[TriedJob], successes: Set[str], completed: Set[Piece]
    ) -> Iterator[BlameEvidence]:
        deadline_ms = self._deadline_ms()
        recovered = {job.id for job in jobs if _goes_well_elsewhere(self._node, job, deadline_ms)}
        uses = Counter(word for job in jobs for word in self._words(job.work.command))
        for job in jobs:
            if job.id not in recovered and _failed_elsewhere(self._node, job):
                continue
            lacks = bool(_not_found(self._node, job))
            if job.id in recovered and not lacks:
                yield BlameEvidence(job, ("job", job.id), True)
            elif job.id in recovered or job.work.command in successes:
                together = ("together", job.created_ms, job.work, error_key(job.error))
                yield BlameEvidence(job, family if job.array else together, not lacks)
            elif (recovered or job.steps[-1].state == "failed") and self._resembles(job, uses, successes):
                piece = self._piece(job.id, job.work)
                if piece in completed:
                    yield BlameEvidence(job, piece, not lacks)
                elif job.work.kind in self._made_of_kinds and ("kind", job.work.kind) in completed:
                    yield BlameEvidence(job, piece, False)

    def _piece(self, id: str, work: WorkIdentity) -> Piece:
        """The piece of a job that only resembles a success. A bad argument counts once, in however many folders."""
        if array := id.rpartition(".")[0]:
            return ("array", array)
        if work.kind in self._made_of_kinds:
            return ("command", _arguments(work))
        return ("sweep", without_numbers(_arguments(work)))

    def _family(self, id: str, work: WorkIdentity) -> Piece:
        """Equal for jobs that run one program, with the same code and data."""
        if array := id.rpartition(".")[0]:
            return ("array", array)
        if work.kind in self._made_of_kinds:
            return ("kind", work.kind, work.sources)
        return ("sweep", without_numbers(work.command), work.sources)

    def _successes(self, jobs: Sequence[TriedJob], runs: Iterable[AttemptRun]) -> set[str]:
        """The commands of the runs that began after the first of these jobs failed, and succeeded in time."""
        first_ms = min(step.at_ms for job in jobs for step in _faults_on(self._node, job))
        deadline_ms = self._deadline_ms()
        long_ms = max(_long_ms(self._node, job) for job in jobs)
        commands = set()
        for run in runs:
            started_ms = run.started_ms or run.claimed_ms
            succeeded_ms = run.completed_ms or started_ms + long_ms
            if run.claimed_ms >= first_ms and succeeded_ms <= deadline_ms:
                commands.add(run.work.command)
        return commands

    def _deadline_ms(self) -> int:
        """The time after which a success elsewhere may be due to a repair that would have helped this node too."""
        if not self._others_fail:
            return self._now_ms
        return max((_claimed_ms(job, _faults_on(self._node, job)[-1]) for job in self._tried), default=0)

    def _resembles(self, job: TriedJob, uses: Counter[tuple[int, str]], commands: Iterable[str]) -> bool:
        """Whether a command has every word that the job shares with another failed job, and so might be the cause."""
        shared = {word for word in self._words(job.work.command) if uses[word] > 1}
        return any(shared <= self._words(command) for command in commands)


def _arguments(work: WorkIdentity) -> str:
    """The command without its variables and standard input."""
    if not work.command.startswith("["):
        return work.command  # the id of a job that is too large to compare
    return json.dumps(json.loads(work.command)[0])


def _words(command: str) -> frozenset[tuple[int, str]]:
    """The words with their positions. An empty word marks the end, so that an added argument is a difference."""
    return frozenset(enumerate([*_WORD.findall(command), ""]))


def _faults_on(node: str, job: TriedJob) -> list[Transition]:
    return [step for step in job.steps if step.worker == node and _is_fault(step)]


def _claimed_ms(job: TriedJob, end: Transition) -> int:
    """When the attempt with this last step was claimed."""
    return next(step.at_ms for step in job.steps if step.attempt == end.attempt)


def _not_found(node: str, job: TriedJob) -> list[str]:
    """The programs and modules that the job did not find on the node (see `retry_decision`). Their absence may be
    intended, so such jobs do not count individually."""
    causes = (_cause(step) for step in _faults_on(node, job))
    return [cause.partition(": ")[2] for cause in causes if ": " in cause and not cause.startswith(OWN_ERROR)]


def lacking(node: str, tried: Sequence[TriedJob], *, now_ms: int) -> str:
    """The program or module that many jobs lacked on this node before they succeeded elsewhere, or "". It causes an
    alert but no cordon, because its absence may be intended."""
    lacks = [what for job in tried if _goes_well_elsewhere(node, job, now_ms) for what in _not_found(node, job)]
    if len(lacks) < JOBS:
        return ""
    return max(set(lacks), key=lambda name: (lacks.count(name), name))


def _failed_elsewhere(node: str, job: TriedJob) -> bool:
    return any(step.worker not in (node, None) and _is_fault(step) for step in job.steps)


def _is_fault(step: Transition) -> bool:
    failed = step.state == "failed" or (step.reason or "").startswith(RETRY)
    return failed and _cause(step).startswith(FAULTS)


def _cause(step: Transition) -> str:
    return (step.reason or "").removeprefix(RETRY)


def _goes_well_elsewhere(node: str, job: TriedJob, at_ms: int) -> bool:
    """Whether by then the job had completed on another node, or run there much longer than here (it may take days)."""
    last = job.steps[-1] if job.steps else None
    if last is None or last.worker in (node, None):
        return False
    if last.state == "completed":
        return last.at_ms <= at_ms
    return last.state == "running" and at_ms - last.at_ms >= _long_ms(node, job)


def _long_ms(node: str, job: TriedJob) -> int:
    """How long an attempt must run to have passed the point at which the job failed on the node."""
    return max(WELL_MS, 3 * _lasted(node, job))


def _lasted(node: str, job: TriedJob) -> int:
    """The duration of the job's longest failed attempt on the node, in milliseconds."""
    began = {step.attempt: step.at_ms for step in job.steps if step.state == "running" and step.worker == node}
    return max((step.at_ms - began[step.attempt] for step in job.steps if step.attempt in began), default=0)
