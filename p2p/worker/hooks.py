"""How features take part in an attempt. Each adds itself to `WorkerPullLoop.hooks`, in its ``node.py``.

`p2p.worker.lifecycle.preparing` and `p2p.worker.lifecycle.finishing` list an attempt's steps, and show where each hook
is called among the built-in ones. Between the two lists, the process starts with the `AttemptHook.variables`, and
`AttemptHook.watch` is called. A hook that prepares a job returns its warnings in a `Preparation`.

Before all that, the `prefetch` methods may be called for a job that is likely to move to this node. Such a job has no
secrets and no folder, and may never come.

The methods here do nothing, which is what a node without the feature needs.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple, Protocol

from coordination.job_warnings import JobWarning
from coordination.jobs.experiments import metric_summary
from coordination.jobs.experiments.metric_summary import Extent, FinalValue
from coordination.queue.commands import SETUP_FAILED
from coordination.reads.experiments.metrics import result_numbers
from p2p.snapshots.received import ReceivedPieces
from p2p.transfer.tree import Tree
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.records import Preparation
from p2p.worker.snapshots.metrics import SnapshotMetrics


class CannotStart(Exception):
    """Fails an attempt that is being prepared. The message is for the job's author."""

    def __init__(self, message: str, cause: str) -> None:
        super().__init__(message)
        self.cause = cause


class Denied(CannotStart):
    """A confined job has asked for something that it could not do itself. As after a failed setup, the node is not at
    fault, and the job tries only one other node."""

    def __init__(self, message: str) -> None:
        super().__init__(message, SETUP_FAILED)


class Ahead(Protocol):
    """The means of a prefetch (`p2p.worker.prefetching.prefetch`). Both methods raise OSError if space is short."""

    @property
    def is_spare(self) -> bool:
        """Whether only a second copy of the job's environment and models is wanted."""

    async def bring(self, root: str) -> None:
        """Downloads a tree. Raises Unavailable."""

    async def copy(self, tree: Tree) -> None:
        """Makes the private copies that the job will get of these files."""


class AttemptHook:
    """A subclass keeps its own state for each attempt. Its methods are called on the event loop, except `variables`."""

    def node_features(self) -> frozenset[str]:
        """What the node advertises for this hook. Call `WorkerPullLoop.report_features` when that changes."""
        return frozenset()

    async def prefetch(self, job: LocalJob) -> None:
        """Downloads what `prepare` will need. Raises CannotStart."""

    async def prepare(self, job: LocalJob) -> Preparation | None:
        """Called only for a job that `needs_preparation`. Raises CannotStart."""

    async def add_files(self, job: LocalJob) -> Preparation | None:
        """Called only for a job that has files or may be restored. Raises CannotStart and OSError."""

    async def before_start(self, job: LocalJob) -> Preparation | None:
        """Called only for a component, as the last step of its preparation. May wait for hours. Raises CannotStart."""

    def variables(self, job: LocalJob) -> dict[str, str]:
        """Defaults, which the node's and the job's own variables override."""
        return {}

    def watch(self, job: LocalJob) -> None:
        """The attempt has started, or has been adopted."""

    async def after_completion(self, job: LocalJob) -> None:
        """Called only for a component that has exited with 0, before its files are stored."""

    async def after_service(self, job: LocalJob, *, is_successful: bool) -> None:
        """Called only for a publishing service that has exited, before its files are stored."""

    async def run(self) -> None:
        """Runs while the worker is connected to the runner, and again after each reconnect."""


class Setup:
    """Puts a job's packages, and the result of its `setup`, into its working directory."""

    async def install(self, job: LocalJob, inputs: Mapping[str, str], stop: threading.Event) -> None:
        """`inputs` are roots by path, and are in the store. Raises CannotStart, NotPrepared and Missing."""

    async def prefetch(self, job: LocalJob, ahead: Ahead) -> None:
        """Copies what `install` will need from other nodes. The job's working directory is in the store."""

    def release(self, job: LocalJob) -> None:
        """The job's directory is complete, or has been given up."""

    def roots_in_use(self) -> set[str]:
        """The trees that must stay in the store. Thread-safe."""
        return set()

    async def stop(self) -> None:
        """Cancels the work that continues after a job's start."""

    def tidy(self) -> None:
        """Deletes what is no longer needed. Blocks."""


class CollectedMetrics(NamedTuple):
    """The metrics of a finished attempt, and the warnings about them."""

    extents: Mapping[str, Extent] = {}
    warnings: Sequence[JobWarning] = ()
    may_have_reports: bool = True  # False saves looking for its report files again
    names: Collection[str] = ()  # the entries of its folder, if the reader has listed it and added nothing
    finals: Mapping[str, FinalValue] = {}  # of each of the `extents`

    def summary(self, result: bytes | None) -> bytes | None:
        """The value of `AttemptDone.metrics`."""
        if result is None or len(result) <= metric_summary.READ_RESULT_BYTES:
            return metric_summary.packed(self.extents, self.finals)
        extents = dict(self.extents)
        metric_summary.add_result(extents, result_numbers(result))
        return metric_summary.packed(extents, self.finals)


NOTHING = CollectedMetrics()


class MetricReader(SnapshotMetrics):
    """Reads the metrics of attempts. All methods but `forget` may block."""

    def collect(
        self, ended: Sequence[tuple[LocalJob, bool]], with_outputs: Collection[Key]
    ) -> tuple[dict[Key, CollectedMetrics], list[Key]]:
        """Takes finished attempts, each with whether it ran to its end. Returns the metrics of those that could be read
        in one slice of time, and the other attempts in the order in which to continue."""
        return {job.key: NOTHING for job, _ in ended}, []

    def forget(self, key: Key) -> None:
        """The attempt's result has been reported."""


@dataclass
class WorkerHooks:
    attempts: list[AttemptHook] = field(default_factory=list)
    setup: Setup = field(default_factory=Setup)
    metrics: MetricReader = field(default_factory=MetricReader)
    received: Callable[[LocalJob], ReceivedPieces] = field(default=lambda job: ReceivedPieces())

    def overriding(self, method: str) -> Sequence[AttemptHook]:
        """The attempt hooks that define this method. Most do not, and it is called for every short job."""
        return _overriding(tuple(self.attempts), method)


@lru_cache(maxsize=2)
def _overriding(hooks: tuple[AttemptHook, ...], method: str) -> Sequence[AttemptHook]:
    return [hook for hook in hooks if getattr(type(hook), method) is not getattr(AttemptHook, method)]
