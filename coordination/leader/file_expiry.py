"""Deletes the files of finished jobs when nodes need the space, and warns before unfetched outputs are deleted.

Each node reports its space (`p2p.filestore.freeing.keeper`), and `coordination.space.fleet_plan` decides. The start of
a warning is stored in the queue, so a change of leader does not restart its day. For an explicit count limit, the
warning starts when jobs are close to the limit, and a second alert names those that were deleted unfetched.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter

from config.settings import QueueSettings
from coordination.alert_catalogue import OUTPUTS_DELETED
from coordination.alerts import AlertBook
from coordination.leader import space_survey
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.proposals import entry_slices
from coordination.leader.retention import HOUR_MS, PAGE
from coordination.queue import commands as c
from coordination.queue.state_machine import CLOCK_STEP_MS
from coordination.queue.tables.kept_jobs import UNWARN, WARN, WARNING_MS, FinishedJob
from coordination.queue.versions.keeping import Trimmed
from coordination.reads.reader import QueueReader
from coordination.space import fleet_plan
from coordination.space.fleet_plan import Deletion, FleetPlan
from coordination.wording import few

REPORT_SECONDS = 660.0  # every node has measured its space twice within this time
SHOWN = 20
# After a run that has read many jobs, so that the runs take a fixed share of the time.
PAUSE_MS_PER_JOB, URGENT_PAUSE_MS_PER_JOB = 20, 2
DELETED_AT_ONCE = 200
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
        self._calm_since: float = -math.inf  # monotonic ms; the first run since space was last a concern
        self.shortage: str | None = None  # the message of ``space_running_out``, as of the last run

    def pause_seconds(self) -> float:
        """How long the next run can wait. A warning lasts for a day, but a node that lacks space cannot wait long."""
        is_urgent = self._lacked_space or any(store.lacking for store in self._dispatcher.files.space.values())
        return min(self._jobs_read * (URGENT_PAUSE_MS_PER_JOB if is_urgent else PAUSE_MS_PER_JOB), HOUR_MS) // 1000

    def knows_space(self, alive: Collection[str]) -> bool:
        """Whether the nodes have reported their space to this leader. It does not wait long for a silent one."""
        leader = self._dispatcher
        return leader.files.space.keys() >= set(alive) or leader.led_for_seconds() >= REPORT_SECONDS

    async def run(self, alive: Collection[str]) -> str | None:
        """Deletes what is due. Returns the message of the alert if unfetched outputs are to be deleted."""
        leader, hours, count = self._dispatcher, self._policy.keep_finished_hours, self._policy.keep_finished
        plan = await self._plan(alive)
        await self._delete(plan.delete)
        self._lacked_space, self.shortage = bool(plan.short), space_survey.shortage_in_words(plan)
        causes, expiring, now = [], list(plan.warn), leader.now_ms()
        if expiring and plan.filling is not None:
            causes.append(space_survey.forecast_in_words(plan.filling))
        if expiring and plan.short:
            causes.append(f"space is needed on {', '.join(plan.short[:SHOWN])}")
        advice = f"{ADVICE}. {space_survey.SUGGESTION}" if expiring else ADVICE
        if hours is not None:
            before = now + WARNING_MS - int(hours * HOUR_MS)
            if old := await self._unfetched_before(before):
                causes.append(f"queue.keep_finished_hours is {hours:g}")
                expiring += old
        if count is not None and (near := await self._near_count_limit(count)):
            causes.append(f"only the newest {count:,} finished jobs are kept (queue.keep_finished)")
            expiring += near
        warned = await self._warned()
        if self._keeps_warnings(is_pressed=bool(plan.short or plan.filling or self._awaits_node())):
            expiring += [job for job in warned if job.has_results and job.warned_ms is not None and not job.is_pinned]
        by_id = {job.id: job for job in sorted(expiring, key=lambda job: job.finished_ms)}
        await leader.retention.mark([job.id for job in warned if job.id not in by_id], UNWARN)
        await leader.retention.mark([job.id for job in by_id.values() if _lacks_warning(job, now)], WARN)
        leader.retention.warning_ages.keep_only(by_id.values())
        return f"{_after_a_day(list(by_id), causes)}. {advice}" if by_id else None

    def _awaits_node(self) -> bool:
        """Whether an absent node is filling up. The plan leaves it out, but it needs the warnings when it returns."""
        files = self._dispatcher.files
        return fleet_plan.is_worth_planning([files.space[node] for node in files.away if node in files.space])

    def _keeps_warnings(self, *, is_pressed: bool) -> bool:
        """Warnings are withdrawn only once space has not been a concern for a while. Their day would otherwise start
        again whenever the forecast wavers, a node restarts, or a new leader has no reports yet."""
        now = self._dispatcher.mono_ms()
        self._calm_since = math.inf if is_pressed else min(self._calm_since, now)
        return now - self._calm_since < REPORT_SECONDS * 1000 or self._dispatcher.led_for_seconds() < REPORT_SECONDS

    async def _plan(self, alive: Collection[str]) -> FleetPlan:
        leader = self._dispatcher
        is_filling = fleet_plan.is_worth_planning(space_survey.stores(leader, alive).values())
        results = await space_survey.results(leader) if is_filling else []
        needs_names = is_filling or fleet_plan.are_many(await leader.ask(lambda reader: reader.growth.version_count()))
        named = await space_survey.named(leader) if needs_names else []
        self._jobs_read = len(results) + len(named)
        stores = space_survey.stores(leader, alive)  # again, because reading takes a while
        results = [result._replace(job=leader.retention.warning_ages.corrected(result.job)) for result in results]
        work = partial(fleet_plan.plan, stores, results, named, copies=self._copies, now_ms=leader.now_ms())
        return await leader.submitter.validator.run(work, is_quick=self._jobs_read <= PAGE)

    async def _delete(self, deletions: Sequence[Deletion]) -> None:
        leader, space = self._dispatcher, self._dispatcher.files.space
        its_nodes = attrgetter("nodes")
        for nodes, group in groupby(sorted(deletions, key=its_nodes), its_nodes):
            freed = {deletion.job: deletion.freed for deletion in group}
            for ids in entry_slices(tuple(freed), DELETED_AT_ONCE):
                command = c.DeleteFiles(leader.now_ms(), ids, f"space was needed on {', '.join(nodes)}")
                deleted = await leader.propose(command)
                for hook in leader.hooks.trimmed:  # a node would keep a tree for an hour after its last use
                    hook(Trimmed(0, {}, deleted.roots))
                for id in deleted.ids:  # the others were pinned or retried meanwhile
                    for node in freed[id].keys() & space.keys():  # until the node measures again
                        space[node] = space[node].after_freeing(freed[id][node])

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

    async def _warned(self) -> list[FinishedJob]:
        jobs: list[FinishedJob] = []
        after: int | None = 0
        while after is not None:
            page, after = await self._dispatcher.ask(partial(_warned, after))
            jobs += page
        self._jobs_read += len(jobs)
        return jobs


def _lacks_warning(job: FinishedJob, now_ms: int) -> bool:
    """A warning that is dated in the future gets a new date, unless the job's end is in the future too."""
    return job.warned_ms is None or (job.warned_ms > now_ms + CLOCK_STEP_MS and job.finished_ms <= now_ms)


def _warned(after: int, reader: QueueReader) -> _Page:
    return reader.retention.warned(after, PAGE)


def _oldest(after: tuple[int, int], before_ms: int, reader: QueueReader) -> list[FinishedJob]:
    return reader.retention.oldest(after, before_ms, PAGE)


def _after_a_day(ids: list[str], causes: list[str]) -> str:
    because = f", because {' and '.join(causes)}" if causes else ""
    return f"results that were never fetched will be deleted after a day's warning{because}: {few(ids, SHOWN)}"


def _deleted(count: int, last: list[str]) -> str:
    which = ", most recently" if count > len(last) else ""
    return (
        f"queue.keep_finished has deleted {count:,} job{'s' * (count != 1)} whose results were never fetched{which}: "
        f"{', '.join(last)}. To keep results, raise or remove that setting, or pin jobs with p2pctl jobs keep JOB"
    )
