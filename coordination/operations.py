"""The operations on the queue, implemented once for both the HTTP API and the operators' Python API.

Each operation takes plain values, returns a JSON object and raises the errors of `coordination.errors`.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, cast

from config.settings import HealthSettings
from coordination import operation_results as results
from coordination.access.callers import CALLER
from coordination.alert_catalogue import FAILURE_RATE
from coordination.alerts import AlertBook
from coordination.causes import RETRY, in_words, not_counted
from coordination.daemon_manager import Daemon, DaemonRecord, DaemonSupervisor
from coordination.daemon_types import DaemonState, DaemonType
from coordination.errors import InvalidInput, Refused
from coordination.findings import pending
from coordination.findings.checks import PendingJobs
from coordination.findings.diagnosis import diagnosis_of
from coordination.health import QueueHealthInputs, judge, queue_health, with_dead_nodes
from coordination.job_warnings import FILES_MISSING
from coordination.jobs.field_types import WORD
from coordination.jobs.received import as_record
from coordination.jobs.records import (
    ArrayRecord,
    ArrayRow,
    ComponentRow,
    Found,
    HowFar,
    Ids,
    JobLookup,
    JobNotification,
    JobRecord,
    JobRecords,
    MemberToCome,
    RetentionFields,
    Rows,
    StateCounts,
    Submitted,
    SubmittedBatch,
    add_warnings,
)
from coordination.jobs.schedules import ScheduleRecord
from coordination.jobs.states import JobState
from coordination.jobs.values import services
from coordination.leader.attempts import stop_signals
from coordination.leader.auto_submit.health import PopulatorHealth
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.definitions.applying import DefinitionApplier
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.reports import missing_of_job, single_log_copies
from coordination.leader.monitoring import flow_graph, snapshot_warnings, stagnation, work_at_risk
from coordination.leader.monitoring.leader_events import LeaderEvents
from coordination.leader.monitoring.queue_stats import MINUTES, QueueStats, QueueStatsHistory, history
from coordination.leader.monitoring.recurring_work import unsubmitted
from coordination.leader.monitoring.stalls import Stalls
from coordination.leader.term.leases import Lease, LeaseVerdict
from coordination.queue.keys import new_key
from coordination.reads import component_rows, notifications
from coordination.reads.ended_jobs import EndedJobCursor
from coordination.reads.error_groups import MOST_NAMED, ErrorGroup, error_groups
from coordination.reads.failed_attempts import by_node
from coordination.reads.job_list import FIRST, Row, RowSortKey
from coordination.reads.job_names import NameSearch
from coordination.reads.masking import masked
from coordination.reads.progress import ProgressReport, how_far, seconds_left
from coordination.reads.reader import MAX_PAGE, NodeMark, QueueReader, WorkerAttemptCounts
from coordination.unified_queue_populator import Populator

DEFAULT_STUCK_SECONDS = 3600.0
FAILURES_LOOKED_AT, SHAPES_LOOKED_AT, MOST_REASONS = 2_000, 10, 20
FAILURES_NAMED = 200  # recent failures that are searched for the most common error
USER_SCANS = 10
STALE_BAR_MS = 90_000  # a worker repeats a current bar, but after a restart it cannot withdraw an earlier one
SHARE_SECONDS = 0.5  # how long an alert command waits for the other voters to get the change
MOST_RUNS_ESTIMATED = 200  # of one array, because each run's progress is parsed
SILENT_MS = 10_000  # without a heartbeat, after which a run's time left no longer counts for its array


class Depth:
    """Tracks how long the queue has been over its limit, and non-empty. Updated on each read of the status."""

    def __init__(self) -> None:
        self._deep_since: int | None = None
        self._pending_since: int | None = None

    def note(self, pending: int, limit: int, now: int) -> tuple[float, float | None]:
        """Returns (seconds over the limit, seconds with pending work or None). `now` is monotonic milliseconds."""
        self._deep_since = (self._deep_since or now) if pending > limit else None
        self._pending_since = (self._pending_since or now) if pending else None
        deep = (now - self._deep_since) / 1000 if self._deep_since else 0.0
        return deep, (now - self._pending_since) / 1000 if self._pending_since else None


def check_number(name: str, value: Any, *, least: float = 0.0, most: float = 1e9) -> float:
    """Returns `value` if it is a number in range, and raises InvalidInput otherwise."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
        raise InvalidInput(name, f"must be a number from {least:,.10g} to {most:,.10g}")
    return float(value)


def check_text(name: str, value: Any, *, most: int = 500) -> str:
    """Returns `value` if it is a short printable string, and raises InvalidInput otherwise."""
    if not isinstance(value, str) or not value or len(value) > most or not value.isprintable():
        raise InvalidInput(name, f"must be a printable string of 1 to {most} characters")
    return value


def check_flag(name: str, value: Any) -> bool:
    if not isinstance(value, bool):
        raise InvalidInput(name, "must be true or false")
    return value


class Operations:
    def __init__(
        self,
        dispatcher: Dispatcher,
        populator: Populator,
        supervisor: DaemonSupervisor,
        alerts: AlertBook,
        limits: HealthSettings,
        node_status: Callable[[], Awaitable[Mapping[str, Any]]],
        scheduler: Scheduler,
        *,
        queue_stats: QueueStats,
        leader_events: LeaderEvents | None = None,
        gpu_idle_seconds: float = 600.0,
        join_at: str | None = None,
    ) -> None:
        """`join_at` is the address at which other nodes reach this one."""
        self._dispatcher, self._populator, self._supervisor, self._alerts = dispatcher, populator, supervisor, alerts
        self._limits, self._join_at = limits, join_at or ""
        self._node_status = node_status
        self._scheduler = scheduler
        self.applier = DefinitionApplier(dispatcher, scheduler, populator)
        self._queue_stats, self._leader_events = queue_stats, leader_events
        self._depth = Depth()
        self.stalls = Stalls(dispatcher, gpu_idle_seconds=gpu_idle_seconds)

    # -- queries -------------------------------------------------------------------------------------------------------

    async def status(self) -> Mapping[str, Any]:
        """The body of ``/status``."""
        return await self._node_status()

    async def queue_status(self) -> results.QueueFigures:
        """The body of ``/work_queue_status``."""
        dispatcher = self._dispatcher
        now_ms, now = dispatcher.now_ms(), dispatcher.mono_ms()
        hour_ago = now_ms // 60_000 - 59
        counts, ends, oldest, last_done, totals, worker_rows = await dispatcher.ask(
            lambda reader: (
                reader.counts(),
                reader.ends_since(hour_ago),
                reader.oldest_pending_ms(),
                reader.last_completion_ms(),
                reader.totals(),
                reader.workers(),
            )
        )
        by_state: defaultdict[str, int] = defaultdict(int, {str(state): 0 for state in JobState})
        by_kind: defaultdict[str, dict[str, int]] = defaultdict(dict)
        by_group: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for state, kind, group, n in counts:
            by_state[state] += n
            by_kind[kind][state] = by_kind[kind].get(state, 0) + n
            by_group[group][state] = by_group[group].get(state, 0) + n
        hour: defaultdict[str, int] = defaultdict(int)
        for _minute, _kind, what, n in ends:
            hour[what] += n
        stuck = await self.stalls.now(int(DEFAULT_STUCK_SECONDS * 1000))
        active = self._active_workers(worker_rows, now)
        rounds = dispatcher.rounds
        held_back = min(rounds.planner.jobs_over_quota() + rounds.room.surplus(), by_state["pending"])
        deep_for, pending_for = self._depth.note(by_state["pending"] - held_back, self._limits.queue_depth, now)
        figures = QueueHealthInputs(
            pending=by_state["pending"],
            held_back=held_back,
            stuck=len(stuck),
            completed_hour=hour["completed"],
            failed_hour=hour["failed"],
            since_completion=(now_ms - last_done) / 1000 if last_done is not None else None,
            since_pending=pending_for,
            depth_over_for=deep_for,
            in_progress=by_state["claimed"] + by_state["running"],
            workers=len(active),
            join_at=self._join_at,
            watched_for=dispatcher.led_for_seconds(),
            stuck_seconds=DEFAULT_STUCK_SECONDS,
        )
        standing = self._alerts.standing()
        findings = judge(figures, self._limits, self._alerts.names(FAILURE_RATE.source))
        for index, finding in enumerate(findings):
            if finding.code == FAILURE_RATE.name:
                errors = await self._commonest_error(hour_ago * 60_000)
                findings[index] = finding.with_details(*errors, "list them with: p2pctl jobs failures")
        health = queue_health(findings, figures)
        return {
            "pending": by_state["pending"],
            "in_progress": by_state["claimed"] + by_state["running"],
            "waiting": by_state["waiting"],
            "array_members_to_come": dispatcher.state.array_backlog,
            "completed_hour": hour["completed"],
            "failed_hour": hour["failed"],
            "active_workers": len(active),
            "workers": active,
            "stalled": len(stuck),
            "oldest_item_age_seconds": max((now_ms - oldest) / 1000, 0.0) if oldest is not None else 0.0,
            "by_kind": dict(by_kind),
            "by_group": dict(by_group),
            "by_state": cast(StateCounts, dict(by_state)),  # the states are from SQL
            "totals": _nest(totals),
            "health": with_dead_nodes(health, standing, now_ms / 1000),
            "alerts": standing,
        }

    async def _commonest_error(self, since_ms: int) -> list[str]:
        """A clause for the alert's message that names the most common error of recent failures, if there is one."""
        failed = await self._dispatcher.ask(lambda reader: reader.failed_since(since_ms, FAILURES_NAMED))
        groups = error_groups(failed)
        if not groups or not groups[0].error:
            return []
        return [f"{'all' if len(groups) == 1 else 'most'} of them with: {groups[0].error}"]

    def _active_workers(self, worker_rows: list[WorkerAttemptCounts], now: int) -> list[results.ActiveWorker]:
        leases, rows = self._dispatcher.leases, {row.worker: row for row in worker_rows}
        return [
            {"node": worker, "last_heartbeat": leases.seen_ms.get(worker, 0) / 1000, **_counts(rows.get(worker))}
            for worker, at in sorted(leases.seen_at.copy().items())
            if now - at <= leases.lease_ms
        ]

    async def assignment_status(self) -> dict[str, results.Assignment]:
        """The body of ``/work_assignment_status``, by worker."""
        rows = {row.worker: row for row in await self._dispatcher.ask(lambda reader: reader.workers())}
        seen = self._dispatcher.leases.seen_ms.copy()
        return {
            worker: {**_counts(rows.get(worker)), "last_heartbeat": seen[worker] / 1000 if worker in seen else None}
            for worker in sorted({*seen, *rows})
        }

    async def history(self, minutes: Any = 60) -> QueueStatsHistory:
        """The body of ``/work_queue/history``: statistics per minute, oldest first, including the current minute.
        Waiting times, run times and depths cover only the time since this node started."""
        count, last = int(check_number("minutes", minutes, least=1, most=MINUTES)), self._dispatcher.now_ms() // 60_000
        ends = await self._dispatcher.ask(lambda reader: reader.ends_since(last - count + 1))
        return await asyncio.to_thread(history, ends, self._queue_stats, last, count)

    async def stuck(self, threshold_seconds: Any = None) -> results.Stuck:
        """The stuck jobs that have been in progress for at least the threshold. Without a threshold,
        returns the jobs that ``stalled`` counts."""
        if threshold_seconds is None:
            found = await self.stalls.now(int(DEFAULT_STUCK_SECONDS * 1000))
        else:
            found = self._dispatcher.attempts.stuck(int(check_number("threshold_seconds", threshold_seconds) * 1000))
        now_ms = self._dispatcher.steady_ms()
        names = (
            await self._dispatcher.ask(lambda reader: reader.names(verdict.lease.job for verdict in found))
            if found
            else {}
        )
        return {"jobs": [_stuck_row(verdict, now_ms, names.get(verdict.lease.job)) for verdict in found]}

    async def failures(self, limit: Any = 20) -> results.FailedJobList:
        """The failed jobs, newest first."""
        n = int(check_number("limit", limit, least=1, most=MAX_PAGE))
        return {"jobs": await self._dispatcher.ask(lambda reader: reader.recent_failures(n))}

    async def failed_attempts(
        self, node: str | None = None, hours: Any = 24, limit: Any = 20
    ) -> results.FailuresByNode:
        """The attempts that failed in the last `hours`, newest first, with counts per node. `node` filters them."""
        n = int(check_number("limit", limit, least=1, most=MAX_PAGE))
        since = self._dispatcher.now_ms() - round(check_number("hours", hours) * 3_600_000)
        found, whole = await self._dispatcher.ask(lambda reader: reader.failed_attempts(since))
        here = [attempt for attempt in found if node in (None, attempt["node"])]
        return {"nodes": by_node(here), "attempts": here[:n], "whole": whole}

    async def slow_nodes(self) -> results.SlowNodeList:
        """The nodes on which comparable runs were much slower in the last week."""
        now_ms = self._dispatcher.now_ms()
        return {"nodes": await self._dispatcher.ask(lambda reader: reader.timelines.slow_nodes(now_ms))}

    async def reasons(self, minutes: Any = 60) -> results.ReasonGroups:
        """The distinct reasons for failures in the last `minutes` and for pending jobs, with job counts. Only the
        newest failures and the most common requirements are examined."""
        span = int(check_number("minutes", minutes, least=1, most=MINUTES)) * 60_000
        since = self._dispatcher.now_ms() - span
        failed = await self._dispatcher.ask(lambda reader: reader.failed_since(since, FAILURES_LOOKED_AT))
        groups = await asyncio.to_thread(error_groups, failed)
        return {
            "failed": [_shown_error_group(group) for group in groups[:MOST_REASONS]],
            "failures_looked_at": len(failed),
            "pending": [_shown_pending(group) for group in await self.pending_jobs()],
        }

    async def pending_jobs(self) -> list[PendingJobs]:
        """The pending jobs grouped by their reason, the largest group first. Empty on a follower."""
        next_jobs = await self._dispatcher.ask(lambda reader: reader.next_in_line(SHAPES_LOOKED_AT))
        groups: dict[str, PendingJobs] = {}
        for jobs, record in next_jobs if self._dispatcher.leads else ():
            reason = self._dispatcher.waiting.diagnose(record)
            group = groups.get(reason.says) or PendingJobs(record["id"], 0, reason, record["created_at"])
            if record["created_at"] < group.since:
                group = group._replace(first=record["id"], since=record["created_at"])
            groups[reason.says] = group._replace(jobs=group.jobs + jobs)
            await asyncio.sleep(0)  # checking a thousand nodes takes a while, and other requests wait
        return sorted(groups.values(), key=lambda group: -group.jobs)

    async def job(self, id: str) -> Found:
        """The whole record of a job, with its history and, while it is pending, `why_pending`. Raises Refused (404)."""
        hours, now_ms = self._dispatcher.retention.policy.keep_finished_hours, self._dispatcher.now_ms()

        def read(reader: QueueReader) -> tuple[JobRecord | None, int | None, RetentionFields, list[JobNotification]]:
            job, ahead = reader.job(id), None
            if job is not None and job["state"] == "pending":
                ahead = reader.ahead(job["priority"], job["number"])
            if job is not None and (timeline := reader.timelines.of_job(job, now_ms)):
                job["timeline"] = timeline
            kept = reader.retention.fields(id)
            for finished in reader.retention.finished([id]) if hours else ():
                if hours and finished.has_unfetched and not finished.is_pinned:
                    kept["files_expire_at"] = finished.finished_ms / 1000 + hours * 3600
            sent = reader.notifications.of_job(id, notifications.MOST_OF_JOB)
            return job, ahead, kept, [notifications.shown(notification) for notification in sent]

        job, ahead, kept, sent = await self._dispatcher.ask(read)
        record = await self._array(id) if job is None else self._annotate({**job, **kept}, ahead)
        if "pinned" in kept:  # the only one of these that an array can have
            record["pinned"] = True
        if "warnings" not in record:  # a member to come
            return record
        if sent:
            record["notifications"] = sent
        if job is not None and "counts" not in record and (risk := await work_at_risk.of_job(self._dispatcher, job)):
            record["at_risk"] = risk
        for row in (await self._add_components(record))[1:]:
            with suppress(Refused):  # it has just been deleted
                row["warnings"] = as_record(await self.job(row["id"]))["warnings"]
        if missing := await missing_of_job(self._dispatcher, id):
            record["missing_files"] = [loss.as_json() for loss in missing]
            add_warnings(record, map(FILES_MISSING, dict.fromkeys(loss.warning() for loss in missing)))
        add_warnings(record, await single_log_copies(self._dispatcher, record, self._dispatcher.now_ms()))
        return record

    async def _add_components(self, record: Row) -> list[ComponentRow]:
        """Sets `components` in the record of a first component, and returns them."""
        if not record["component"] or record["component"]["job"] != record["id"]:
            return []
        found = await self._dispatcher.ask(lambda reader: list(component_rows.rows_of(reader, record["id"])))
        await self._annotate_all([copy for _, copy in found if copy])
        record["components"] = [component_rows.explained(row, copy) if copy else row for row, copy in found]
        return record["components"]

    async def _array(self, id: str) -> ArrayRecord | MemberToCome:
        """The summary of an array, or of an array member that has not been created yet."""
        record = await self._dispatcher.ask(lambda reader: reader.array(id) or reader.member_to_come(id))
        if record is None:
            limit = self._dispatcher.retention.policy.keep_finished
            hint = "" if limit is None else f"; only the newest {limit:,} finished jobs are kept (queue.keep_finished)"
            raise Refused(404, f"there is no job {id[:80]!r}{hint}", field="id")
        if "counts" in record and _has_in_progress(record):
            add_warnings(record, snapshot_warnings.of_array(self._dispatcher.leases, record["id"]))
            self._estimate_from_runs([record])
        has_pools = any(supply.may_add_nodes for supply in self._dispatcher.hooks.node_supplies)
        always = has_pools or ("counts" in record and record["component"])
        if (
            "counts" in record
            and record["counts"]["pending"]
            and (always or self._dispatcher.rounds.planner.has_limits)
        ):
            member = await self._dispatcher.ask(lambda reader: reader.next_member(id))
            reason = None if member is None else self._dispatcher.waiting.diagnose(member)
            if reason is not None and (always or reason.code == pending.OVER_QUOTA):
                record["why_pending"], record["diagnosis"] = reason.says, diagnosis_of(reason)
        return masked(record)

    async def ids(self, prefix: str, limit: int, user: str | None = None) -> Ids:
        """``{"ids": [{id, number, name, kind, state}], "more"}``: jobs and arrays by id prefix, newest first."""
        found, more = await self._dispatcher.ask(lambda reader: reader.ids(prefix, limit, user))
        return {"ids": found, "more": more}

    async def numbered(self, number: int, prefix: str = "", user: str | None = None) -> Ids:
        """Like `ids`, for the one job, array or member with this number."""
        found = await self._dispatcher.ask(lambda reader: reader.numbered(number, user))
        return {"ids": [job for job in found if job["id"].startswith(prefix)], "more": False}

    async def named(self, search: NameSearch) -> JobLookup:
        """Runs a search by name to its end."""
        while await self._dispatcher.ask(lambda reader: reader.search_names(search)):
            pass
        return search.result

    async def owners(self, ids: Iterable[str]) -> dict[str, str | None]:
        """See `QueueReader.owners`."""
        return await self._dispatcher.ask(lambda reader: reader.owners(ids))

    async def jobs(
        self,
        *,
        filters: dict[str, str],
        limit: int,
        before: int | None,
        array: str | None = None,
        text: str | None = None,
    ) -> JobRecords:
        """A page of jobs: ``{"jobs", "cursor"}``. The cursor is null on the last page."""
        found, cursor = await self._dispatcher.ask(
            lambda reader: reader.jobs(filters=filters, limit=limit, before=before, array=array, text=text)
        )
        await self._annotate_all(found)
        return {"jobs": found, "cursor": str(cursor) if cursor else None}

    async def list_jobs(
        self,
        limit: Any = 100,
        cursor: str | None = None,
        array: str | None = None,
        q: str | None = None,
        **filters: Any,
    ) -> JobRecords:
        """Like `jobs`, with the parameters of ``GET /jobs``."""
        columns = {"state": "state", "kind": "kind", "group": "grp", "worker": "worker", "user": "user"}
        for name in filters:
            if name not in columns:
                raise InvalidInput(name, f"there is no such filter; known filters: {', '.join(columns)}, array, q")
        wanted = {columns[name]: check_text(name, value) for name, value in filters.items()}
        if "kind" in wanted:
            wanted["kind"] = await self._dispatcher.definitions.kind_of_jobs(wanted["kind"])
        most = int(check_number("limit", limit, least=1, most=MAX_PAGE))
        return await self.jobs(
            filters=wanted, limit=most, before=int(cursor) if cursor is not None else None, array=array, text=q
        )

    async def ended(
        self, after: EndedJobCursor, limit: int, *, filters: dict[str, str], ids: Collection[str] | None = None
    ) -> JobRecords:
        """A page of the jobs that finished after the mark, with the next mark as its cursor. Raises Refused (404) for
        an unknown id."""
        try:
            found, mark = await self._dispatcher.ask(
                lambda reader: reader.ended(after, limit, filters=filters, ids=ids)
            )
        except KeyError as error:
            raise Refused(404, f"there is no job {str(error.args[0])[:80]!r}", field="jobs") from None
        await self._annotate_all(found)
        return {"jobs": found, "cursor": str(mark)}

    async def job_list(self, filters: dict[str, str], limit: int, after: RowSortKey = FIRST) -> Rows:
        """A page of `coordination.reads.job_list`: ``{"jobs", "cursor"}``. An array with no running member includes the
        reason why its next member is pending. One user's jobs may lie behind large sweeps of others, so a page of them
        takes up to USER_SCANS scans, between which other queries run."""
        found: list[Row] = []

        def read(reader: QueueReader) -> tuple[list[Row], RowSortKey | None, dict[str, JobRecord]]:
            rows, next_ = reader.list.page(filters, limit - len(found), after)
            still = [row["id"] for row in rows if "counts" in row and not _has_in_progress(row)]
            return rows, next_, {id: head for id in still if (head := reader.next_member(id)) is not None}

        heads: dict[str, JobRecord] = {}
        for _ in range(USER_SCANS if "user" in filters else 1):
            rows, next_, their_heads = await self._dispatcher.ask(read)
            listed = {row["id"] for row in found}  # a job may have changed its state between two scans
            found += [row for row in rows if row["id"] not in listed]
            heads |= their_heads
            if next_ is None or len(found) == limit:
                break
            after = next_
        await self._annotate_all([row for row in found if "counts" not in row] + list(heads.values()))
        self._estimate_from_runs([row for row in found if "counts" in row])
        for row in found:
            if "counts" in row:
                masked(row)
            await self._add_components(row)
            if row["id"] in heads:
                row["why_pending"] = heads[row["id"]]["why_pending"]
                if diagnosis := heads[row["id"]].get("diagnosis"):
                    row["diagnosis"] = diagnosis
        return {"jobs": found, "cursor": str(next_) if next_ else None}

    def _estimate_from_runs(self, arrays: list[ArrayRow]) -> None:
        """Gives each array whose unfinished runs all have a time left that of the slowest."""
        started = {array["id"]: array for array in arrays if _is_in_last_round(array)}
        if not started:
            return
        now = self._dispatcher.mono_ms()
        estimates: dict[str, list[float]] = {}
        for job, lease in self._dispatcher.leases.by_job.items():
            id = job.partition(".")[0]
            if id in started and now - lease.renewed_at < SILENT_MS:
                far = _how_far(lease, json.loads(lease.progress) if lease.progress else None, now)
                if far is not None and far["seconds_left"] is not None:
                    estimates.setdefault(id, []).append(far["seconds_left"])
        for id, seconds in estimates.items():
            if len(seconds) == started[id]["counts"]["running"]:
                started[id]["seconds_left"] = max(seconds)

    async def _annotate_all(self, found: list[JobRecord]) -> None:
        known_reasons: dict[str, list[Any]] = {}  # identical jobs wait for the same reasons
        for record in found:
            count = len(known_reasons)
            self._annotate(record, known_reasons=known_reasons)
            if len(known_reasons) > count:
                await asyncio.sleep(0)  # checking a thousand nodes takes a while, and other requests wait

    def _annotate(
        self, record: JobRecord, ahead: int | None = None, known_reasons: dict[str, list[Any]] | None = None
    ) -> JobRecord:
        """Adds the fields that only the leader's memory has: pending reason, progress and last activity."""
        masked(record)
        for step in record.get("history", ()):
            step["says"] = in_words(step["reason"]) if step["reason"] else None
            if step["reason"] and step["reason"].startswith(RETRY):
                step["says"] = f"{step['says']}{not_counted(record, step['attempt'])}"
        state = record["state"]
        if state == "pending":
            reason = self._dispatcher.waiting.diagnose(record, ahead, known_reasons)
            record["why_pending"], record["diagnosis"] = reason.says, diagnosis_of(reason)
        elif state == "waiting":
            record["why_pending"] = _why_waiting(record, self._dispatcher.now_ms())
        elif state in ("cancelled", "failed") and (nodes := self._dispatcher.rounds.endings.workers(record["number"])):
            record["stopping_on"] = nodes
        lease = self._dispatcher.leases.by_job.get(record["id"])
        if lease is not None and lease.attempt == record["attempt"]:
            record["progress"] = json.loads(lease.progress) if lease.progress else None
            record["how_far"] = _how_far(lease, record["progress"], self._dispatcher.mono_ms())
            record["last_sign_of_life_seconds"] = max((self._dispatcher.mono_ms() - lease.alive_at) / 1000, 0.0)
            if exits := self._dispatcher.rounds.exits_of(record["id"]):
                record["storing"] = [exited.shown(worker) for worker, exited in exits.items()]
            add_warnings(record, snapshot_warnings.of_job(self._dispatcher.leases, record["id"]))
        if record.get("service") and self._dispatcher.leads:
            port, problem, _ = (
                lease.readiness_now() if lease is not None and state == "running" else (None, f"it is {state}", 0)
            )
            is_worker = problem == services.NO_PORT and (
                record["publish"] or record["follow"] or record.get("recurring")
            )
            problem = None if is_worker and not (lease and lease.has_listened) else problem
            record |= {"ready": problem is None, "ready_port": port, "why_not_ready": problem}
        return record

    # -- changes -------------------------------------------------------------------------------------------------------

    async def submit(
        self,
        body: Any,
        *,
        key: str | None = None,
        digest: str = "",
        batch: bool = False,
        env: Mapping[str, str] | None = None,
        user: str | None = None,
        indirect: bool = False,
    ) -> Submitted | SubmittedBatch:
        """Submits one job, or several with `batch`. `user` is the default for jobs that name none. Returns ``{"id",
        "number", "created"}``, or ``{"ids", "created": [bool]}`` for a batch. Arrays add their size as ``"count"``,
        or as ``"counts"`` with null for a job that is not an array."""
        key = key or new_key()
        if not batch and isinstance(body, dict) and set(body) == {"jobs"}:  # as ``POST /jobs`` takes it
            batch, body = True, body["jobs"]
        bodies: Iterable[Any] = body if batch else [body]
        answer: SubmittedBatch = await self._dispatcher.submitter.submit(
            bodies, batch=batch, key=key, digest=digest, env=env, user=user, check_quota=True, indirect=indirect
        )
        if batch:
            return answer
        id = answer["ids"][0]
        result: Submitted = {
            "id": id,
            "number": await self._dispatcher.submitter.number_of(id),
            "created": answer["created"][0],
        }
        for name in ("notify_channels", "warnings"):
            if name in answer:
                result[name] = answer[name]
        if "cached" in answer:
            result["cached"] = answer["cached"][0]
        if "counts" in answer and (count := answer["counts"][0]) is not None:
            result["count"] = count
        return result

    async def cancel(self, id: str, reason: Any = "operator", *, key: str = "", signal: str | None = None) -> Found:
        signed = CALLER.get().signed(check_text("reason", reason))
        if signal is not None:
            await stop_signals.note(self._dispatcher, id, signal)
        await self._dispatcher.operator.cancel([id], signed, key=key)
        return await self.job(id)

    async def release(self, id: str, reason: Any = "operator", *, key: str = "") -> Found:
        await self._dispatcher.operator.release([id], CALLER.get().signed(check_text("reason", reason)), key=key)
        return await self.job(id)

    async def retry(self, id: str, *, key: str = "") -> Found:
        return await self._with_revived(id, await self._dispatcher.operator.retry(id, key=key))

    async def rerun(self, id: str, *, key: str = "") -> Found:
        """Like `retry`, but also for a job that has completed."""
        return await self._with_revived(id, await self._dispatcher.operator.retry(id, key=key, completed=True))

    async def _with_revived(self, id: str, revived: list[str]) -> Found:
        record = await self.job(id)
        return cast(Found, {**record, "revived": revived}) if revived else record

    async def retry_failed(
        self,
        kind: Any = None,
        group: Any = None,
        array: Any = None,
        error: Any = None,
        max_age_hours: Any = 24 * 365,
        limit: Any = 1_000_000,
        user: Any = None,
    ) -> results.Retried:
        """Requeues failed jobs with a fresh set of attempts, newest first. They can be filtered by kind, group, array,
        user, or by having the same error as `error`."""
        hours = check_number("max_age_hours", max_age_hours, most=1e6)
        retried, revived = await self._dispatcher.operator.retry_failed(
            kind=await self._dispatcher.definitions.kind_of_jobs(check_text("kind", kind))
            if kind is not None
            else None,
            group=check_text("group", group) if group is not None else None,
            array=check_text("array", array) if array is not None else None,
            error=check_text("error", error) if error is not None else None,
            user=check_text("user", user) if user is not None else None,
            max_age_ms=int(hours * 3_600_000),
            limit=int(check_number("limit", limit, least=1, most=1e6)),
        )
        return {"retried": retried, "revived": revived} if revived else {"retried": retried}

    async def schedules(self) -> results.Schedules:
        """All schedules by name, each with its next and its last run."""
        shown = []
        for row in await self._scheduler.rows():
            shown.append(_shown_schedule(row))
            await asyncio.sleep(0)  # each may have a large grid
        return {"schedules": shown}

    async def schedule(self, name: str) -> ScheduleRecord:
        return _shown_schedule(await self._scheduler.row(name))

    async def put_schedule(self, /, name: Any, **body: Any) -> ScheduleRecord:
        """Adds a schedule, or replaces the one of this name. Returns the schedule."""
        if not isinstance(name, str) or len(name) > 64 or not re.fullmatch(WORD, name):
            raise InvalidInput("name", "must be a word of at most 64 letters, digits and . _ : / -")
        return _shown_schedule(await self._scheduler.put(name, body))

    async def switch_schedule(self, name: str, enabled: bool) -> ScheduleRecord:
        return _shown_schedule(await self._scheduler.switch(name, enabled))

    async def drop_schedule(self, name: str) -> results.Dropped:
        await self._scheduler.drop(name)
        return {"dropped": name}

    async def clear(self, include_running: Any = False, user: Any = None) -> results.Cleared:
        cleared = await self._dispatcher.operator.clear(
            include_running=check_flag("include_running", include_running),
            user=check_text("user", user) if user is not None else None,
        )
        return {"cleared": cleared}

    async def purge_failed(self, max_age_hours: Any = 24) -> results.Purged:
        hours = check_number("max_age_hours", max_age_hours, most=1e6)
        before = self._dispatcher.now_ms() - int(hours * 3_600_000)
        purged = await self._dispatcher.operator.purge(("failed",), older_than_ms=int(hours * 3_600_000))
        pinned = await self._dispatcher.ask(lambda reader: reader.retention.pinned_failures(before))
        return {"purged": purged, "pinned": pinned} if pinned else {"purged": purged}

    async def clear_inactive_workers(self, threshold_seconds: Any = 300) -> results.Cleared:
        seconds = check_number("threshold_seconds", threshold_seconds)
        return {"cleared": await self._dispatcher.operator.clear_inactive_workers(int(seconds * 1000))}

    async def release_stuck(self, threshold_seconds: Any = DEFAULT_STUCK_SECONDS) -> results.Released:
        threshold = check_number("threshold_seconds", threshold_seconds)
        stuck = self._dispatcher.attempts.stuck(int(threshold * 1000))
        released: list[str] = []
        if stuck:
            released = await self._dispatcher.release_in_progress([verdict.lease.job for verdict in stuck], "stuck")
        return {"released": len(released), "ids": released}

    # -- nodes ----------------------------------------------------------------------------------------------------

    async def mark_node(self, node: str, verb: str, reason: str, deadline_seconds: float | None) -> results.Marks:
        """Cordons, uncordons, drains or undrains a node, by `verb`. Returns the node's marks afterwards."""
        deadline_ms = self._dispatcher.now_ms() + round(deadline_seconds * 1000) if deadline_seconds is not None else 0
        change = {"cordon": {"cordoned": True}, "uncordon": {"cordoned": False}, "drain": {"draining": True}}
        what = change.get(verb, {"draining": False})
        mark = await self._dispatcher.maintenance.mark(
            node, deadline_ms=deadline_ms, reason=check_text("reason", reason), **what
        )
        return _mark(mark, self._jobs_left(node))

    async def node_marks(self, names: Iterable[str]) -> dict[str, results.Marks]:
        """The marks of these nodes (cordoned, draining, …), from the leader's memory or the local queue."""
        if self._dispatcher.leads:
            known = {mark.node: mark for mark in self._dispatcher.maintenance.marks.values()}
            return {name: _mark(known.get(name), self._jobs_left(name)) for name in names}

        def read(reader: QueueReader) -> tuple[list[NodeMark], dict[str, int]]:
            return reader.nodes(), {book.worker: book.assigned for book in reader.workers()}

        marks, left = await self._dispatcher.ask(read)
        known = {mark.node: mark for mark in marks}
        return {name: _mark(known.get(name), left.get(name, 0)) for name in names}

    def _jobs_left(self, node: str) -> int:
        return len(self._dispatcher.leases.by_worker.get(node, {}))

    # -- the populator, the daemons, alerts -----------------------------------------------------------------------

    async def populator(self, *, with_targets: bool = True) -> PopulatorHealth:
        health = await self._populator.health(*self._populator_daemon(), with_targets=with_targets)
        health["details"]["problems"] += [*self._scheduler.problems, *unsubmitted(await self._scheduler.rows())]
        if with_targets:  # the health monitor omits them, and raises a separate alert for this work
            stagnation.add_to(health, await self.stagnations())
        return health

    async def stagnations(self) -> list[stagnation.Stagnation]:
        return await self._populator.stagnations()

    async def flows(self) -> flow_graph.Flows:
        return await flow_graph.gather(self._dispatcher, await self._populator.view(*self._populator_daemon()))

    def _populator_daemon(self) -> tuple[DaemonState, str | None]:
        """Its state and its last error."""
        daemon = self._supervisor.daemons.get(DaemonType.QUEUE_POPULATOR)
        return (daemon.state, daemon.last_error) if daemon is not None else (DaemonState.STOPPED, None)

    async def populate(self, force: Any = False) -> results.Added:
        return {"added": await self._populator.populate(force=check_flag("force", force))}

    async def daemons(self) -> dict[str, DaemonRecord]:
        return self._supervisor.as_json()

    async def daemon_restart(self, type: str) -> results.DaemonDone:
        daemon = self._supervisor.get(type)
        return await self._start_daemon(daemon, lambda: self._supervisor.restart(daemon))

    async def daemon_start(self, type: str) -> results.DaemonDone:
        daemon = self._supervisor.get(type)

        async def start() -> None:
            self._supervisor.start(daemon)

        return await self._start_daemon(daemon, start)

    async def _start_daemon(self, daemon: Daemon, start: Callable[[], Awaitable[None]]) -> results.DaemonDone:
        warnings: list[str] = []

        async def prepare_and_start() -> None:
            if daemon.type is DaemonType.QUEUE_POPULATOR:
                warnings.extend(await self.applier.read_file_again())
            await start()

        await self._supervisor.on_loop(prepare_and_start)
        return {"daemon": str(daemon.type), **daemon.as_json(), "warnings": warnings}

    async def daemon_stop(self, type: str) -> results.DaemonDone:
        daemon = self._supervisor.get(type)
        await self._supervisor.on_loop(lambda: self._supervisor.stop(daemon))
        return {"daemon": str(daemon.type), **daemon.as_json(), "warnings": []}

    async def raise_alert(self, name: Any, message: Any = "", severity: Any = "warning") -> results.AlertRaised:
        name = check_text("name", name, most=100)
        if severity not in ("info", "warning", "critical"):
            raise InvalidInput("severity", "must be one of info, warning, critical")
        text = check_text("message", message or name, most=2_000)
        raised = self._alerts.raise_alert(name, text, self._dispatcher.now_ms(), severity=severity)
        await self._share_alerts()
        return {"alert": name, "raised": raised}

    async def clear_alert(self, name: Any) -> results.AlertCleared:
        name = check_text("name", name, most=100)
        cleared = self._alerts.clear_alert(name, self._dispatcher.now_ms())
        await self._share_alerts()
        return {"alert": name, "cleared": cleared}

    async def _share_alerts(self) -> None:
        """Waits briefly until the other voters have the change, so that it survives a change of leader."""
        if self._leader_events is not None:
            await self._leader_events.is_shared(SHARE_SECONDS)


def _has_in_progress(array: ArrayRow) -> bool:
    return bool(array["counts"]["running"] or array["counts"]["claimed"])


def _is_in_last_round(array: ArrayRow) -> bool:
    counts = array["counts"]
    unstarted = array["to_come"] + counts["waiting"] + counts["pending"] + counts["claimed"]
    return not unstarted and 0 < counts["running"] <= MOST_RUNS_ESTIMATED


def _how_far(lease: Lease, progress: Any, now: int) -> HowFar | None:
    """The job's own reports take precedence over a bar in its log. Their rate is measured between the first and
    the latest report, because the job may have resumed from a checkpoint."""
    far = how_far(progress)
    if far is None:
        return _how_far_by_bar(lease, now)
    first = how_far(json.loads(lease.first_progress)) if lease.first_progress else None
    if first is None:  # the first report had no measurable progress
        lease.first_progress, lease.first_progress_at, first = lease.progress, lease.progress_at, far
    left = seconds_left(
        ProgressReport(lease.first_progress_at, first.share), ProgressReport(lease.progress_at, far.share), now
    )
    return {"share": far.share, "says": far.says, "seconds_left": left}


def _how_far_by_bar(lease: Lease, now: int) -> HowFar | None:
    if lease.bar is None or lease.moves_files:  # after the exit, its worker no longer reads the log
        return None
    if now - lease.bar_at > STALE_BAR_MS:
        return None
    left = (lease.bar.seconds_left or 0) - (now - lease.bar_at) / 1000
    return {"share": lease.bar.share, "says": lease.bar.says, "seconds_left": left if left > 0 else None}


def _shown_schedule(row: ScheduleRecord) -> ScheduleRecord:
    """The schedule, with the credentials of its job masked."""
    body = row["schedule"]
    return {**row, "schedule": {**body, "job": masked({**body["job"]})}}


def _counts(row: WorkerAttemptCounts | None) -> results.WorkerCounts:
    if row is None:
        return {"assigned": 0, "completed": 0, "failed": 0}
    return {"assigned": row.assigned, "completed": row.completed, "failed": row.failed}


def _nest(totals: dict[tuple[str, str], int]) -> dict[str, dict[str, int]]:
    nested: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for (kind, what), n in sorted(totals.items()):
        nested[kind][what] = n
    return dict(nested)


def _mark(mark: NodeMark | None, jobs_left: int) -> results.Marks:
    """The marks of a node, as JSON. They may come from an outdated copy of the queue. That is safe for `drained`,
    because the `jobs_left` of a draining node only decreases."""
    return {
        "cordoned": bool(mark and mark.cordoned),
        "draining": bool(mark and mark.draining),
        "drain_deadline": mark.deadline_ms / 1000 if mark and mark.draining and mark.deadline_ms else None,
        "marked_at": mark.since_ms / 1000 if mark else None,
        "mark_reason": mark.reason if mark else None,
        "jobs_left": jobs_left,
        "drained": bool(mark and mark.draining) and not jobs_left,
    }


def _shown_error_group(group: ErrorGroup) -> results.FailureReason:
    return {
        "error": group.error,
        "jobs": group.jobs,
        "kinds": [kind for kind, _ in group.kinds.most_common(MOST_NAMED)],
        "workers": [worker for worker, _ in group.workers.most_common(MOST_NAMED)],
        "worker_count": len(group.workers),
        "first_at": group.first_ms / 1000,
        "last_at": group.last_ms / 1000,
        "newest": group.newest,
    }


def _stuck_row(verdict: LeaseVerdict, now_ms: int, name: str | None) -> results.StuckJob:
    lease = verdict.lease
    return {
        "id": lease.job,
        "name": name,
        "kind": lease.kind,
        "worker": lease.worker,
        "attempt": lease.attempt,
        "claimed_at": lease.claimed_ms / 1000,
        "started_at": lease.started_ms / 1000 if lease.started_ms is not None else None,
        "seconds_in_progress": (now_ms - lease.claimed_ms) / 1000,
        "cause": verdict.cause,
        "reason": verdict.reason,
    }


def _shown_pending(group: PendingJobs) -> results.PendingReason:
    first, jobs, reason, since = group
    return {"why": reason.says, "diagnosis": diagnosis_of(reason), "jobs": jobs, "next": first, "since": since}


def _why_waiting(record: JobRecord, now_ms: int) -> str:
    if record["unfinished_dependencies"]:
        n = record["unfinished_dependencies"]
        return f"waits for {n} unfinished dependenc{'ies' if n > 1 else 'y'}"
    if record.get("awaits"):
        return f"waits for the files of {', '.join(record['awaits'][:3])}"
    left = max((record["not_before"] or 0) - now_ms / 1000, 0.0)
    why = in_words(record["reason"]) if record["reason"] else "scheduled for later"
    return f"{why}; due in {left:.0f} s"
