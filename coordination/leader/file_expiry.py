"""Deletes the files of finished jobs when nodes need the space, and warns before unfetched outputs are deleted.

Each node reports how many bytes it lacks beyond what it can drop itself (`p2p.filestore.freeing.keeper`). The start
of a warning is stored in the queue, so a change of leader does not restart its day. For an explicit count limit, the
warning starts when jobs are close to the limit, and a second alert names those that were deleted unfetched.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from config.settings import QueueSettings
from coordination.alert_catalogue import OUTPUTS_DELETED
from coordination.alerts import AlertBook
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.retention import HOUR_MS, PAGE
from coordination.queue import commands as c
from coordination.queue.tables.kept_jobs import UNWARN, WARN, WARNING_MS, FinishedJob
from coordination.reads.reader import QueueReader
from coordination.wording import few

REPORT_SECONDS = 660.0  # every node has measured its space twice within this time
SHOWN = 20
PAUSE_MS_PER_JOB = 20  # after a run that has read many jobs, so that the runs take a fixed share of the time
ADVICE = "p2pctl job JOB shows when; p2pctl fetch JOB downloads them, and p2pctl jobs keep JOB prevents the deletion"
NEAR_LIMIT = 0.8  # the alert names a job once this share of queue.keep_finished has finished after it

_Page = tuple[list[FinishedJob], int | None]


class FileExpiry:
    """`copies` is the number of nodes that keep each output."""

    def __init__(self, dispatcher: Dispatcher, policy: QueueSettings, copies: int) -> None:
        self._dispatcher, self._policy, self._copies = dispatcher, policy, copies
        self._deleted_count, self._deleted_ids = 0, list[str]()  # since the alert was raised; only the last ids
        self._deleted_ms: int | None = None
        self._jobs_read = 0  # by the last run
        self._lacked_space = False  # in the last run, whose warnings the next one may have to withdraw

    def pause_seconds(self) -> float:
        """How long the next run can wait. A warning lasts for a day, but a node that lacks space cannot wait."""
        if self._lacked_space or any(size > 0 for size in self._dispatcher.files.lacking_bytes.values()):
            return 0.0
        return min(self._jobs_read * PAUSE_MS_PER_JOB, HOUR_MS) / 1000

    async def run(self, alive: Collection[str]) -> str | None:
        """Deletes what is due. Returns the message of the alert if unfetched outputs are to be deleted."""
        leader, hours, count = self._dispatcher, self._policy.keep_finished_hours, self._policy.keep_finished
        if leader.level() < c.KEEPING:
            return None
        lacking = {node: size for node in alive if (size := leader.files.lacking_bytes.get(node, 0)) > 0}
        if len(alive) - len(lacking) >= min(self._copies, len(alive)) or leader.files.awaits_archive:
            lacking = {}  # new files still find enough nodes
        self._jobs_read = 0
        self._lacked_space = bool(lacking)
        causes, now = [], leader.now_ms()
        expiring = await self._free(await self._read_all(_with_results), lacking) if lacking else []
        if expiring:
            causes.append(f"space is needed on {', '.join(sorted(lacking)[:SHOWN])}")
        if hours is not None:
            before = now + WARNING_MS - int(hours * HOUR_MS)
            if old := await self._unfetched_before(before):
                causes.append(f"queue.keep_finished_hours is {hours:g}")
                expiring += old
        if count is not None and (near := await self._near_count_limit(count)):
            causes.append(f"only the newest {count:,} finished jobs are kept (queue.keep_finished)")
            expiring += near
        warned = await self._read_all(_warned)
        if leader.led_for_seconds() < REPORT_SECONDS:  # the nodes may not have reported their space to this leader yet
            expiring += [job for job in warned if job.has_results and job.warned_ms is not None and not job.is_pinned]
        by_id = {job.id: job for job in sorted(expiring, key=lambda job: job.finished_ms)}
        await leader.retention.mark([job.id for job in warned if job.id not in by_id], UNWARN)
        await leader.retention.mark([job.id for job in by_id.values() if job.warned_ms is None], WARN)
        return f"{_after_a_day(list(by_id), causes)}. {ADVICE}" if by_id else None

    async def _near_count_limit(self, count: int) -> list[FinishedJob]:
        """The jobs with unfetched results that the count limit deletes next."""
        edge = await self._dispatcher.ask(lambda reader: reader.retention.behind_newest(int(count * NEAR_LIMIT)))
        if edge is None:
            return []
        return [job for job in await self._unfetched_before(edge[0] + 1) if (job.finished_ms, job.seq) <= edge]

    async def _unfetched_before(self, before_ms: int) -> list[FinishedJob]:
        """The unpinned jobs with unfetched results that finished before this time."""
        jobs: list[FinishedJob] = []
        after = (-1, 0)
        while page := await self._dispatcher.ask(partial(_oldest, after, before_ms)):
            jobs += [job for job in page if job.has_unfetched and not job.is_pinned]
            after = (page[-1].finished_ms, page[-1].seq)
            self._jobs_read += len(page)
        return jobs

    def report_deletions(self, alerts: AlertBook) -> None:
        """Raises the alert about results that the count limit has deleted, and clears it a day after the last one."""
        retention, now = self._dispatcher.retention, self._dispatcher.now_ms()
        new, retention.deleted_unfetched = retention.deleted_unfetched, []
        if OUTPUTS_DELETED.name not in alerts.names(OUTPUTS_DELETED.source):
            self._deleted_count, self._deleted_ids, self._deleted_ms = 0, [], None
        elif self._deleted_ms is None:  # an earlier leader has raised it
            self._deleted_ms = now
        if new:
            self._deleted_count, self._deleted_ms = self._deleted_count + len(new), now
            self._deleted_ids = [*self._deleted_ids, *new][-SHOWN:]
            alerts.update(OUTPUTS_DELETED.name, _deleted(self._deleted_count, self._deleted_ids), now)
        elif self._deleted_ms is not None and now - self._deleted_ms >= WARNING_MS:
            alerts.clear_alert(OUTPUTS_DELETED.name, now)

    async def _read_all(self, read: Callable[[int, QueueReader], _Page]) -> list[FinishedJob]:
        jobs: list[FinishedJob] = []
        after: int | None = 0
        while after is not None:
            page, after = await self._dispatcher.ask(partial(read, after))
            jobs += page
        self._jobs_read += len(jobs)
        return jobs

    async def _free(self, jobs: list[FinishedJob], lacking: dict[str, int]) -> list[FinishedJob]:
        """Chooses jobs until no node lacks space, and deletes their files. Returns those that need a warning first."""
        leader, now = self._dispatcher, self._dispatcher.now_ms()
        left, counted, waiting = dict(lacking), set[str](), []
        for job in sorted(jobs, key=lambda job: (not job.is_fetched, job.finished_ms, job.seq)):
            if max(left.values()) <= 0:
                break
            sizes = await leader.ask(partial(_sizes, job.seq))
            holders = {root: leader.files.holders(root) for root in sizes if root not in leader.files.archived}
            full = sorted({node for nodes in holders.values() for node in nodes if left.get(node, 0) > 0})
            if not full:
                continue
            freed = {
                node: sum(sizes[root] for root, nodes in holders.items() if node in nodes and root not in counted)
                for node in left
            }
            counted.update(holders)
            if job.needs_warning(now):
                waiting.append(job)
            else:
                command = c.DeleteFiles(now, (job.id,), f"space was needed on {', '.join(full)}")
                if not (await leader.propose(command)).ids:
                    continue  # it was pinned or retried meanwhile
                for node, size in freed.items():  # until the node measures again
                    leader.files.lacking_bytes[node] = leader.files.lacking_bytes.get(node, 0) - size
            left = {node: size - freed[node] for node, size in left.items()}
        return waiting


def _with_results(after: int, reader: QueueReader) -> _Page:
    return reader.retention.with_results(after, PAGE)


def _warned(after: int, reader: QueueReader) -> _Page:
    return reader.retention.warned(after, PAGE)


def _oldest(after: tuple[int, int], before_ms: int, reader: QueueReader) -> list[FinishedJob]:
    return reader.retention.oldest(after, before_ms, PAGE)


def _sizes(seq: int, reader: QueueReader) -> dict[str, int]:
    return reader.retention.sizes(seq)


def _after_a_day(ids: list[str], causes: list[str]) -> str:
    because = f", because {' and '.join(causes)}" if causes else ""
    return f"results that were never fetched will be deleted after a day's warning{because}: {few(ids, SHOWN)}"


def _deleted(count: int, last: list[str]) -> str:
    which = ", most recently" if count > len(last) else ""
    return (
        f"queue.keep_finished has deleted {count:,} job{'s' * (count != 1)} whose results were never fetched{which}: "
        f"{', '.join(last)}. To keep results, raise or remove that setting, or pin jobs with p2pctl jobs keep JOB"
    )
