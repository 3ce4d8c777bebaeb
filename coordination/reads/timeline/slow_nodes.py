"""Finds nodes on which comparable runs are much slower. Pure.

Runs are comparable if they do the same work on whole GPUs of the same model, each on one node. Even then a program may
slow down over time, or get more data, so one slow run names no node.

The same work means attempts of one job, members of a grid that differ only by a seed, or jobs with the same code,
command, inputs and environment. The slow runs must be of different work, or alternate or overlap with the fast ones.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median
from typing import Annotated, Any, NamedTuple

from typing_extensions import TypedDict

from coordination.jobs.cache_keys import NOT_IN_KEY, TRACE_VARIABLE
from coordination.queue.specs import StoredSpec
from coordination.queue.tables.attempt_notes import Facts
from coordination.reads.timeline.attempts import AttemptPeriod
from coordination.responses import says
from coordination.wording import figure, span

SLOWER = 1.5  # than three quarters of the runs on other nodes
LEAST_SLOW, SLOW_SHARE, NEWEST = 2, 0.75, 8  # of a node's comparable runs
LEAST_MS = 60_000  # of a run that is compared by its duration
_SEED = re.compile(r"(?:\w+[_.])?seed|rep|repeat|repetition|replicate", re.IGNORECASE)


class SlowNode(TypedDict):
    """A node on which comparable runs were much slower than on other nodes."""

    node: str
    slowdown: Annotated[float, says("median ratio of the speed elsewhere to the speed on this node")]
    slow_runs: int
    compared_runs: int
    says: Annotated[str, says("human-readable evidence")]


class ComparableRun(NamedTuple):
    """An attempt. Those with equal `work` are comparable. With `is_whole`, so are their durations."""

    job: str
    attempt: int
    work: str
    facts: Facts
    is_whole: bool = False

    @property
    def node(self) -> str:
        return self.facts["nodes"][0]

    def speeds(self) -> dict[str, float]:
        """By metric. The key of whole runs per second is empty."""
        ms = self.facts.get("ended", 0) - self.facts.get("started", 0)
        return self.facts.get("paces") or ({"": 1000 / ms} if self.is_whole and ms >= LEAST_MS else {})


class SpeedComparison(NamedTuple):
    """`others` are the runs on other nodes, and `elsewhere` their median speed."""

    run: ComparableRun
    metric: str
    others: Sequence[ComparableRun]
    elsewhere: float
    is_slow: bool

    @property
    def slowdown(self) -> float:
        return self.elsewhere / self.run.speeds()[self.metric]

    def in_words(self) -> str:
        here, there = self.run.speeds()[self.metric], self.elsewhere
        if self.metric:
            return f"made {figure(here)} steps/s on {self.run.node}, and {figure(there)} elsewhere"
        return f"took {span(1 / here)} on {self.run.node}, and {span(1 / there)} elsewhere"


def work_of(id: str, spec: StoredSpec, requires: Mapping[str, Any], *, in_grid: bool) -> str | None:
    """What a job's attempts compute, or None if they are not comparable even with each other. Any parameter but a seed
    may change the speed, and so may the index of an array, or code that is not uploaded."""
    if "service" in spec or "interactive" in spec:
        return None
    if in_grid:
        params = {name: value for name, value in spec.get("params", {}).items() if not _SEED.fullmatch(name)}
        return json.dumps([id.partition(".")[0], params], sort_keys=True)
    if "array" in spec or not spec.get("working_dir"):
        return id
    same = {key: value for key, value in spec.items() if key not in NOT_IN_KEY}
    same["env"] = {name: text for name, text in spec.get("env", {}).items() if name != TRACE_VARIABLE}
    return json.dumps([same, requires.get("cpus")], sort_keys=True)


def among(runs: Iterable[ComparableRun]) -> list[SlowNode]:
    """The slowest first."""
    by_node = defaultdict(list)
    for comparison in _comparisons(runs):
        by_node[comparison.run.node].append(comparison)
    found = (
        _judge(sorted(some, key=lambda comparison: comparison.run.facts["noted"])[-NEWEST:])
        for some in by_node.values()
    )
    return sorted(filter(None, found), key=lambda row: -row["slowdown"])


def within_job(attempts: Sequence[AttemptPeriod]) -> list[str]:
    """Describes the newest attempt of a job that was much slower than those on other nodes."""
    runs = (ComparableRun("", attempt.number, "", attempt.facts) for attempt in attempts)
    slow = sorted(
        (comparison for comparison in _comparisons(runs) if comparison.is_slow),
        key=lambda comparison: comparison.run.attempt,
    )
    return [
        f"attempt {comparison.run.attempt}: the job {comparison.in_words()} with the same GPU model"
        for comparison in slow[-1:]
    ]


def _comparisons(runs: Iterable[ComparableRun]) -> Iterator[SpeedComparison]:
    groups = defaultdict(list)
    for run in runs:
        if "gpu" in run.facts and "nodes" in run.facts and run.speeds():
            groups[run.work, run.facts["gpu"]].append(run)
    for group in groups.values():
        counts = Counter(name for run in group for name in run.speeds())
        metric = max(sorted(counts), key=counts.__getitem__)
        by_speed = sorted((run for run in group if metric in run.speeds()), key=lambda run: run.speeds()[metric])
        for node in {run.node for run in by_speed}:
            yield from _of_node(node, by_speed, metric)


def _of_node(node: str, by_speed: Sequence[ComparableRun], metric: str) -> Iterator[SpeedComparison]:
    """The slowest quarter of the other runs is ignored, so that two slow nodes do not hide each other."""
    if others := [run for run in by_speed if run.node != node]:
        slowest, usual = (others[at].speeds()[metric] for at in (len(others) // 4, (len(others) - 1) // 2))
        for run in by_speed:
            if run.node == node:
                yield SpeedComparison(run, metric, others, usual, run.speeds()[metric] * SLOWER <= slowest)


def _judge(compared: Sequence[SpeedComparison]) -> SlowNode | None:
    slow = [comparison for comparison in compared if comparison.is_slow]
    if len(slow) < max(LEAST_SLOW, SLOW_SHARE * len(compared)):
        return None
    if len({comparison.run.work for comparison in slow}) == 1 and not _alternate(
        [comparison.run for comparison in slow], slow[0].others
    ):
        return None
    last, slowdown = slow[-1], round(median(comparison.slowdown for comparison in slow), 1)
    text = (
        f"{len(slow)} of {len(compared)} comparable runs were about {slowdown:g} times slower on {last.run.node} than "
        f"on other nodes with {last.run.facts['gpu']}; for example, job {last.run.job} {last.in_words()}"
    )
    return SlowNode(node=last.run.node, slowdown=slowdown, slow_runs=len(slow), compared_runs=len(compared), says=text)


def _alternate(slow: Sequence[ComparableRun], fast: Sequence[ComparableRun]) -> bool:
    """Whether neither kind came wholly before the other, as it would if the work had changed."""

    def starts_before_end(some: Sequence[ComparableRun], others: Sequence[ComparableRun]) -> bool:
        return min(run.facts.get("started", 0) for run in some) < max(run.facts["noted"] for run in others)

    return len(fast) >= LEAST_SLOW and starts_before_end(slow, fast) and starts_before_end(fast, slow)
