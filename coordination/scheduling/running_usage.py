"""The leader's record of the attempts on each node, and of the resources that they leave free. Pure.

A worker's report and the leader's record differ briefly after each change. The report may miss a job that was just
assigned, and the record may include one that has just finished. Only resources that are free in both count as free.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from coordination.scheduling.fit import Need, Offer, PlannedNode

NEVER = 1 << 62


@dataclass(slots=True, kw_only=True, eq=False)
class RunningAttempt:
    """An attempt on one node. `ends_ms` is when its time limits expire, or NEVER."""

    job: str
    attempt: int
    node: str
    need: Need
    gpus: tuple[str, ...] = ()
    group: str = "default"
    user: str = ""
    seq: int = 0  # the number of its job
    kind: str = "command"
    priority: int = 0
    preemptible: bool = True
    spared_ms: int = 0  # the attempt is exempt from preemption until this time
    started_ms: int = 0
    ends_ms: int = NEVER
    grace_ms: int = 0  # between SIGTERM and SIGKILL
    stopping: bool = False  # it is being preempted
    part: float = 0.0  # its fraction of the cluster when it started


class StartedAttempt(NamedTuple):
    """The attempt that a decision has become on one node."""

    node: str
    job: str
    attempt: int
    ends_ms: int
    grace_ms: int
    preemptible: bool
    spared_ms: int = 0


class RunningUsage:
    """Attempts by node. Each member of a gang is a separate attempt of the same job."""

    def __init__(self) -> None:
        self.running: dict[str, dict[str, RunningAttempt]] = {}  # node -> job -> attempt
        self.components: dict[RunningAttempt, None] = {}  # the attempts of components, as an ordered set
        self._left: dict[str, tuple[Offer, PlannedNode]] = {}  # a node's total, and the remainder after `running`
        self._ending: dict[str, list[RunningAttempt]] = {}
        self._priorities: Counter[int] = Counter()  # the number of preemptible attempts by priority

    def attempts(self, node: str) -> Collection[RunningAttempt]:
        return self.running.get(node, {}).values()

    def __iter__(self) -> Iterator[RunningAttempt]:
        return (attempt for attempts in self.running.values() for attempt in attempts.values())

    def ending(self, node: str) -> list[RunningAttempt]:
        """The attempts on a node, sorted by `ends_ms`."""
        known = self._ending.get(node)
        if known is None:
            known = sorted(self.attempts(node), key=lambda attempt: (attempt.ends_ms, -attempt.started_ms, attempt.job))
            self._ending[node] = known
        return known

    def least_priority(self) -> int:
        """The lowest priority of a preemptible attempt."""
        return min(self._priorities, default=NEVER)

    def add(self, attempt: RunningAttempt) -> None:
        self.running.setdefault(attempt.node, {})[attempt.job] = attempt
        self._ending.pop(attempt.node, None)
        self._count(attempt, 1)
        if attempt.node in self._left:
            left = self._left[attempt.node][1]
            left.take(attempt.need, left.numbers(attempt.gpus))

    def remove(self, job: str, node: str) -> RunningAttempt | None:
        attempts = self.running.get(node, {})
        attempt = attempts.pop(job, None)
        if attempt is None:
            return None
        if not attempts:
            del self.running[node]
        self._ending.pop(node, None)
        self._count(attempt, -1)
        if node in self._left:
            left = self._left[node][1]
            left.give(attempt.need, left.numbers(attempt.gpus))
        return attempt

    def rename(self, placeholder: str, began: StartedAttempt, now: int) -> None:
        """Turns the placeholder of a decision into the attempt that it has become, which starts now."""
        attempts = self.running[began.node]
        attempt = attempts.pop(placeholder)
        self._count(attempt, -1)
        attempt.job, attempt.attempt, attempt.started_ms = began.job, began.attempt, now
        attempt.ends_ms, attempt.grace_ms = began.ends_ms, began.grace_ms
        attempt.preemptible, attempt.spared_ms = began.preemptible, began.spared_ms
        self._count(attempt, 1)
        attempts[attempt.job] = attempt
        self._ending.pop(attempt.node, None)

    def _count(self, attempt: RunningAttempt, n: int) -> None:
        if attempt.need.job and n > 0:
            self.components[attempt] = None
        elif attempt.need.job:
            del self.components[attempt]
        if attempt.preemptible:
            self._priorities[attempt.priority] += n
            if not self._priorities[attempt.priority]:
                del self._priorities[attempt.priority]

    def limit(self, node: PlannedNode, total: Offer | None) -> None:
        """Caps a node's reported free resources at `total` minus its recorded attempts, if `total` is known."""
        for attempt in self.attempts(node.name):
            for tag in attempt.need.tags:
                node.tags[tag] = node.tags.get(tag, 0) + 1
        if total is None:
            self._left.pop(node.name, None)
            return
        record = self._left.get(node.name)
        if record is None or record[0] != total:
            record = self._left[node.name] = (total, PlannedNode.of(total))
            for attempt in self.attempts(node.name):
                record[1].take(attempt.need, record[1].numbers(attempt.gpus))
        left = record[1]
        node.cpu_milli = min(node.cpu_milli, left.cpu_milli)
        node.memory_mb = min(node.memory_mb, left.memory_mb)
        node.disk_mb = min(node.disk_mb, left.disk_mb)
        node.unified_taken_mb = left.unified_taken_mb
        for mine, its in zip(node.gpus, left.gpus, strict=True):
            mine.share, mine.memory_mb = min(mine.share, its.share), min(mine.memory_mb, its.memory_mb)

    def forget(self, node: str) -> None:
        """Forgets a node's total resources, but keeps its attempts."""
        self._left.pop(node, None)
