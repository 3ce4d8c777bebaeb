"""Finds nodes on which many different jobs fail in a row while other nodes do better. Pure.

A bad driver or a full disk fails every job within seconds, so such a node requests work most often and can consume the
whole queue (the "black hole node" of Condor pools). This module only counts results, which is cheap. `blame` then
checks whether the jobs are at fault, and `node_maintenance` cordons the node if they are not.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field

JOBS = 5  # consecutive failures of different jobs that make a node suspect
WINDOW_MS = 600_000
REMEMBERED = 200  # results per node
FIRST_KEPT = 20  # failures at the start of a series, whose jobs are the first to be retried elsewhere
SAMPLE_MS = 10_000  # between later ones that are kept, because their work may succeed elsewhere only minutes later
OTHERS_FAIL_AT_MOST = 0.5  # maximum failure rate of the other nodes in the window


@dataclass(slots=True)
class _Ends:
    """The recent results on one node, as (time, job, succeeded)."""

    ends: deque[tuple[int, str, bool]] = field(default_factory=deque)
    bad: int = 0  # failures in `ends`
    sample: deque[tuple[int, str]] = field(default_factory=deque)  # of the failures since the last success

    def add(self, at: int, job: str, ok: bool) -> None:
        if len(self.ends) == REMEMBERED:
            self._drop()
        self.ends.append((at, job, ok))
        self.bad += not ok
        if ok:
            self.sample.clear()
        elif len(self.sample) < FIRST_KEPT or at - self.sample[-1][0] >= SAMPLE_MS:
            self.sample.append((at, job))

    def _drop(self) -> None:
        self.bad -= not self.ends.popleft()[2]

    def forget_before(self, at: int) -> None:
        while self.ends and self.ends[0][0] < at:
            self._drop()
        while self.sample and self.sample[0][0] < at:
            self.sample.popleft()

    def failed_last(self, most: int) -> list[str]:
        """The different jobs that failed since the last one that succeeded, the newest first."""
        jobs: dict[str, None] = {}
        for _, job, ok in reversed(self.ends):
            if ok or len(jobs) == most:
                break
            jobs[job] = None
        return list(jobs)


class FailingNodes:
    """Counts the results of attempts by node."""

    def __init__(self) -> None:
        self._nodes: defaultdict[str, _Ends] = defaultdict(_Ends)

    def note(self, node: str, job: str, ok: bool, now: int) -> bool:
        """Records the result of an attempt that exited on its own. Returns whether the node is now suspect."""
        ends = self._nodes[node]
        ends.add(now, job, ok)
        ends.forget_before(now - WINDOW_MS)
        return not ok and self._is_black_hole(node, now)

    def note_successes(self, node: str, jobs: Sequence[str], now: int) -> None:
        """As `note`, for attempts that completed together."""
        ends = self._nodes[node]
        for job in jobs[-REMEMBERED:]:
            ends.add(now, job, True)
        ends.forget_before(now - WINDOW_MS)

    def _is_black_hole(self, node: str, now: int) -> bool:
        return len(self._nodes[node].failed_last(JOBS)) == JOBS and self._others_do_better(node, now)

    def _others_do_better(self, node: str, now: int) -> bool:
        """Whether the other nodes have a low failure rate. False if no job has finished on them."""
        total = bad = 0
        for name, others in self._nodes.items():
            if name != node:
                others.forget_before(now - WINDOW_MS)
                total += len(others.ends)
                bad += others.bad
        return total > 0 and bad <= OTHERS_FAIL_AT_MOST * total

    def black_holes(self, now: int) -> list[str]:
        """All suspect nodes. This also finds a bad node that took every job before any other node had a result."""
        return [name for name in self._nodes if self._is_black_hole(name, now)]

    def failed_last(self, node: str, most: int) -> list[str]:
        """The different jobs that failed there since the last one that succeeded, the newest first."""
        ends = self._nodes.get(node)
        return ends.failed_last(most) if ends is not None else []

    def failed_earlier(self, node: str) -> list[str]:
        """A sample of the jobs that failed there since the last one that succeeded, however many have followed."""
        ends = self._nodes.get(node)
        return [job for _, job in ends.sample] if ends is not None else []

    def others_fail(self, node: str) -> bool:
        """Whether an attempt has recently failed on any other node."""
        return any(ends.bad for name, ends in self._nodes.items() if name != node)

    def forget(self, node: str) -> None:
        """Forgets the failures of a node, to give it another chance."""
        self._nodes.pop(node, None)

    def forget_old(self, now: int) -> None:
        for ends in self._nodes.values():
            ends.forget_before(now - WINDOW_MS)
        for name in [name for name, ends in self._nodes.items() if not ends.ends]:
            del self._nodes[name]
