"""Submits the jobs of schedules when they are due. Runs on the leader.

The schedules and their next due times are in the queue. Each run names its due time, and
`coordination.queue.tables.schedules` accepts it only if that time is current, so a run happens only once.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any, TypeVar

from pydantic import ValidationError

from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, Refused
from coordination.jobs import due_times, sealing
from coordination.jobs.kinds import Kinds
from coordination.jobs.provenance import TEMPLATE, TEXTS
from coordination.jobs.schedules import UNSUBMITTED, Schedule, ScheduleRecord, zone_named
from coordination.jobs.validation import join, validated
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.permissions import quota_rules
from coordination.leader.submitting import job_credentials
from coordination.leader.submitting.steps import PublishingUser
from coordination.leader.submitting.submission import Submission
from coordination.leader.submitting.user_names import check_shares
from coordination.leader.submitting.validator import check_size
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from coordination.wording import span

log = logging.getLogger(__name__)

T = TypeVar("T")
FILE, API = "file", "api"
LATE_MS = 60_000  # a run that is this late was missed, not merely slow
CORRECTED = "the clock has gone back, so the next run is earlier"


class Scheduler:
    """Used only on the event loop."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        # The definition that the schedules match, in which term, and whether the voters were upgraded.
        self._followed: tuple[Kinds, int, bool] | None = None
        self._following = asyncio.Lock()
        self._skipped: dict[str, str] = {}  # messages about the schedules of jobs.yaml that could not be stored
        self._waiting: dict[str, str] = {}  # likewise, about any schedule that is due and must wait
        self._checked_minute = 0  # when the due times were last compared with the clock

    @property
    def leads(self) -> bool:
        return self._dispatcher.leads

    @property
    def problems(self) -> list[str]:
        """Why schedules do not run as written, beyond what their notes in the queue say."""
        return [*self._skipped.values(), *self._waiting.values()]

    async def rows(self) -> list[ScheduleRecord]:
        """Every schedule with its next and its last run."""
        return await self._dispatcher.ask(lambda reader: reader.schedules())

    async def row(self, name: str) -> ScheduleRecord:
        """Raises Refused (404)."""
        found = next((row for row in await self.rows() if row["name"] == name), None)
        if found is None:
            raise Refused(404, f"there is no schedule {name[:80]!r}", field="name")
        return found

    async def put(self, name: str, body: dict[str, Any], *, origin: str = API, field: str = "") -> ScheduleRecord:
        """Adds a schedule, or replaces the one of this name. Raises InvalidInput or Refused."""
        schedule = await self._validate(body, field)
        if origin == API and schedule.job.secrets and schedule.job.user is None and (user := CALLER.get().name):
            # The runs must find the secrets of the user who sets the schedule.
            schedule = schedule.model_copy(update={"job": schedule.job.model_copy(update={"user": user})})
        warnings = await self._check(name, schedule) if origin == API and schedule.enabled else []
        text = json.dumps(await self._to_store(name, schedule))  # a grid needs its keys unsorted
        now = self._dispatcher.now_ms()
        await self._dispatcher.propose(c.PutSchedule(now, name, text, origin, schedule.due_after(now)))
        row = await self.row(name)
        return {**row, "warnings": warnings} if warnings else row

    async def _to_store(self, name: str, schedule: Schedule) -> dict[str, Any]:
        """The schedule with its credentials sealed for the user of its runs. Raises InvalidInput or Refused."""
        body = await self._aside(partial(schedule.model_dump, mode="json", exclude_unset=True))
        kinds, job = self._dispatcher.kinds, body["job"]
        if schedule.job.params and schedule.job.kind in kinds.names:  # a param may fill a credential of the kind
            job = job | {TEMPLATE: {TEXTS: {"env": kinds.by_name[kinds.canonical(schedule.job.kind)].env}}}
        if not await self._aside(partial(sealing.has_clear_credentials, job)):
            return body
        if (sealer := await self._dispatcher.sealer()) is not None:
            seal = sealer.for_user(schedule.job.user or _user_of(name))
            sealed = await self._aside(partial(sealing.sealed_fields, job, seal, is_checked=False))
            body["job"] |= {field: value for field, value in sealed.items() if field != TEMPLATE}
            await self._aside(partial(validated, Schedule, body))  # sealed values are longer
        return body

    async def _check(self, name: str, schedule: Schedule) -> list[str]:
        """Checks the job like a submission, and returns the warnings. Raises InvalidInput or Refused."""
        dispatcher, submission = self._dispatcher, await self._submission(name, schedule)
        jobs, _ = submission.finish()
        if submission.steps:
            await dispatcher.ask(submission.steps.check)
        await dispatcher.secrets().check({key: join("job", at) for key, at in submission.secrets.items()})
        warnings = [*submission.warnings, *submission.steps.warnings]
        if submission.shares:
            warnings += await dispatcher.ask(partial(check_shares, submission.shares))
        try:
            quota_rules.check_jobs(dispatcher.rounds.planner.quotas, jobs, batch=False)
        except InvalidInput as error:  # the quota may be raised before the schedule is due
            warnings.append(f"its jobs will wait until the quota is raised: {error.detail}")
        return warnings

    async def switch(self, name: str, enabled: bool) -> ScheduleRecord:
        """Pauses or resumes a schedule, and returns it. It uses the stored text, because responses mask credentials.
        Raises Refused: 404 if the schedule is unknown, and 409 if it comes from jobs.yaml."""
        body = (await self.row(name))["schedule"]
        return await self.put(name, {**body, "enabled": enabled})

    async def drop(self, name: str, *, origin: str = API) -> None:
        """Raises Refused: 404 if the schedule is unknown, and 409 if it comes from jobs.yaml."""
        await self._dispatcher.propose(c.DropSchedule(self._dispatcher.now_ms(), name, origin))

    async def _aside(self, work: Callable[[], T]) -> T:
        return await self._dispatcher.submitter.validator.run(work)

    async def _validate(self, body: dict[str, Any], field: str = "") -> Schedule:
        await self._aside(partial(check_size, body.get("job"), join(field, "job")))
        schedule = await self._aside(partial(validated, Schedule, body, prefix=field))
        try:
            (await self._submission("", schedule)).finish()
        except InvalidInput as error:
            raise InvalidInput(join(field, "job", error.field), error.detail) from None
        return schedule

    async def _submission(self, name: str, schedule: Schedule) -> Submission:
        submission = Submission(
            self._dispatcher.kinds,
            self._dispatcher.now_ms(),
            batch=False,
            nodes=list(self._dispatcher.nodes()),
            user=_user_of(name),
            indirect=True,
            by="user" if self._is_users_own(name, schedule) else "recurring",
            definition_version=self._dispatcher.definition_version,
            voters=self._dispatcher.voters(),
            publisher=PublishingUser(schedule.job.user or "", only_own=schedule.job.user is not None),
        )
        await self._aside(lambda: submission.add(schedule.job.model_dump(exclude_unset=True)))
        return submission

    def _is_users_own(self, name: str, schedule: Schedule) -> bool:
        """Whether a user has created it with a program or a name of their own, so that no `keep` covers it."""
        job = schedule.job
        return name not in self._dispatcher.kinds.schedules and bool(
            job.command or job.working_dir or job.cwd or job.publish
        )

    async def _job(self, name: str, schedule: Schedule) -> c.NewJob:
        submission = await self._submission(name, schedule)
        ((job,), _) = submission.finish(files=await self._dispatcher.submitter.versions_of(submission))
        if job.unique_key is None and not schedule.overlap:
            job = job._replace(unique_key=f"schedule:{name}")
        return (await job_credentials.sealed(self._dispatcher, self._dispatcher.submitter.validator, (job,)))[0]

    async def follow_definition(self) -> None:
        """Calls `sync` once for each definition and term, and after an upgrade. A follower only updates its kinds."""
        dispatcher = self._dispatcher
        async with self._following:
            await dispatcher.definitions.refresh_if_changed()
            await dispatcher.declare_work()
            current = (dispatcher.kinds, dispatcher.terms_begun, dispatcher.voters().are_upgraded)
            if self.leads and current != self._followed and not dispatcher.definitions.unreadable:
                await self.sync(dispatcher.kinds.schedules)
                self._followed = current

    async def sync(self, from_file: Mapping[str, Schedule]) -> None:
        """Synchronizes the queue's schedules of origin `FILE` with those of a jobs.yaml. A schedule whose timing is
        unchanged keeps its next due time."""
        existing = {row["name"]: row for row in await self.rows()}
        self._skipped.clear()
        for name, schedule in from_file.items():
            body = schedule.model_dump(mode="json", exclude_unset=True)
            known = existing.get(name)
            try:
                stored = await self._to_store(name, schedule)
                if known is None or known["origin"] != FILE or not _is_same(known["schedule"], stored):
                    await self.put(name, body, origin=FILE)
            except (InvalidInput, Refused) as error:
                if isinstance(error, Refused) and error.status >= 500:
                    raise  # no leader accepted it; the next iteration retries
                self._skipped[name] = f"schedule {name} of jobs.yaml is skipped: {error}"
                log.error("%s", self._skipped[name])  # the others continue
        for name, row in existing.items():
            if row["origin"] == FILE and (name not in from_file or name in self._skipped):
                await self.drop(name, origin=FILE)

    async def run_due(self) -> int:
        """Submits the jobs that are due, and returns their number."""
        first = await self._dispatcher.ask_again(QueueReader.next_schedule_ms)
        now = self._dispatcher.now_ms()
        if first is not None and now // 60_000 != self._checked_minute:
            await self._correct_due_times(now)
            self._checked_minute = now // 60_000
        if first is None or first > now:
            self._waiting.clear()
            return 0
        due = await self._dispatcher.ask(lambda reader: reader.due_schedules(now))
        self._waiting = {name: self._waiting[name] for name, _, _ in due if name in self._waiting}
        n = 0
        for name, due_ms, body in due:
            n += await self._run(name, due_ms, body, now)
        return n

    async def _correct_due_times(self, now: int) -> None:
        """Brings forward the due times that were chosen while a leader's clock was ahead."""
        for command in await self._dispatcher.ask(partial(_corrections, now)):
            log.warning("schedule %s: %s", command.name, command.note)
            await self._dispatcher.propose(command)

    async def _run(self, name: str, due_ms: int, body: str, now: int) -> int:
        jobs: tuple[c.NewJob, ...] = ()
        note, next_ms = "", 0
        try:
            schedule = await self._aside(partial(Schedule.model_validate_json, body))
            next_ms = schedule.due_after(now)
            if why := self._dispatcher.trimmer.why_job_waits(schedule.job):
                self._waiting[name] = f"schedule {name} waits, because {why}"
                return 0  # it stays due
            self._waiting.pop(name, None)
            if now - due_ms >= LATE_MS and not schedule.catch_up:
                note = f"missed by {span((now - due_ms) / 1000)} and not made up for (catch_up: false)"
            else:
                jobs = (await self._job(name, schedule),)
        except (InvalidInput, ValidationError, Refused) as error:
            if isinstance(error, Refused) and error.status != HTTPStatus.CONFLICT:
                raise  # the run stays due, unless it conflicts with the state of the cluster
            # Its kind was removed or changed. The schedule stays active, so that it runs once that is fixed.
            note = f"{UNSUBMITTED}{error}"
            next_ms = next_ms or now + LATE_MS
            log.error("schedule %s %s", name, note)
        submitted = await self._dispatcher.propose(
            c.RunSchedule(now, name, due_ms, next_ms, jobs, note, is_counted=True)
        )
        return int(submitted)


def _corrections(now: int, reader: QueueReader) -> list[c.RunSchedule]:
    commands = []
    for name, due_ms, cron, zone, has_run in reader.schedule_times():
        with suppress(ValueError):  # this node lacks the time zone, which the schedule's next run reports
            if (next_ms := due_times.corrected(cron, zone_named(zone), due_ms, now, has_run=has_run)) != due_ms:
                commands.append(c.RunSchedule(now, name, due_ms, next_ms, (), CORRECTED, corrects=True))
    return commands


def _user_of(name: str) -> str:
    """The user of a schedule's runs, unless its job names one."""
    return f"schedule {name}"


def _is_same(stored: Mapping[str, Any], body: Mapping[str, Any]) -> bool:
    """Whether two schedules are equal, including the order of the names of their grids."""
    return stored == body and json.dumps(stored["job"].get("grid")) == json.dumps(body["job"].get("grid"))
