"""Follows each committed entry in the ledger, and checks that it has kept the promises to the user.

The oracle reads only what a user can see: the versions that exist, the records of jobs, the files that workers get, and
the responses. It never reads what the queue has recorded about descent, holds or the positions of readers.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from coordination.events import Event
from coordination.events import EventType as E
from coordination.jobs.provenance import DEFINITION_VERSION
from coordination.leader.term.rounds import for_worker
from coordination.queue import commands as c
from coordination.queue.tables.kept_jobs import PIN
from coordination.queue.versions.making import SaveOutcome
from tests.simulation.learning import choices, roll_backs
from tests.simulation.learning.batches import Batches
from tests.simulation.learning.definitions import CODE, REVISION, Series, first_name, revision_in
from tests.simulation.learning.instances import Contents
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.ledger import LIVE, WITHDRAWN, Job, Ledger, Version
from tests.simulation.learning.promotions import Promotions
from tests.simulation.learning.retention import Retention
from tests.simulation.learning.services import Services
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

OUTCOMES = {E.WORK_COMPLETED: "completed", E.WORK_FAILED: "failed", E.WORK_CANCELLED: "cancelled"}
_VERSIONS = (
    f"SELECT name, version, root, '{LIVE}' FROM files UNION ALL "
    f"SELECT name, version, root, '{WITHDRAWN}' FROM withdrawn_versions"
)


class Oracle:
    def __init__(self, world: World, journal: Journal, ledger: Ledger, contents: Contents) -> None:
        self._world, self._state, self._reader, self._ledger = world, journal.state, journal.reader, ledger
        self.batches = Batches(world, ledger)
        self.retention = Retention(world, ledger, self.batches)
        self._promotions = Promotions(world, ledger, self.batches)
        self._services = Services(world, ledger, self._promotions, contents)
        self._in_force = 0  # the version of the last definition whose apply has finished
        self.on_producing: Callable[[Job], None] = lambda job: None  # when it is submitted, or a service publishes
        self._handlers: dict[type, Callable[[Any, Any], None]] = {
            c.Claim: self._on_claim,
            c.Begin: self._on_begin,
            c.MoveWindow: self._on_move_window,
            c.PublishPaths: self._on_publish_paths,
            c.PutFiles: self._on_put,
            c.DropFiles: self._on_drop,
            c.MarkVersion: self._on_mark_version,
            c.MarkJobs: self._on_mark_jobs,
            c.ChangeAccess: self._on_definition,
            c.SetKeepRules: self._on_settled,
        }

    def observe(self, command: c.Command, result: Any, events: list[Event]) -> None:
        if handler := self._handlers.get(type(command)):
            handler(command, result)
        for event in events:
            for id in event.jobs if event.type is E.WORK_QUEUED or event.type in OUTCOMES else ():
                if event.type is E.WORK_QUEUED:
                    self._on_queued(id, is_retried="reason" in event.fields)
                else:
                    self._on_ended(self._ledger.jobs[id], OUTCOMES[event.type], command)
        moved = self._follow_versions(command)
        if isinstance(command, c.RollBack):
            self._on_roll_back(command, result, moved)
        if isinstance(command, c.TrimSeries | c.Prune):
            self._follow_records()

    def _on_definition(self, command: c.ChangeAccess, _: object) -> None:
        applied = json.loads(command.changes[0].body)
        requests = self._ledger.requests
        request = requests.get(applied.get("key")) or requests[revision_in(applied["text"])]
        self.retention.on_definition(request, applied["version"])
        self._world.note("definition applied", applied["version"], self._ledger.definition, *request[1:])
        self._world.disturbed_at = self._world.now

    def _on_settled(self, *_: object) -> None:
        self._in_force = max(self._ledger.applied, default=0)

    # -- jobs --------------------------------------------------------------------------------------------------------

    def _on_queued(self, id: str, *, is_retried: bool) -> None:
        ledger = self._ledger
        if id not in ledger.jobs:
            job = ledger.jobs[id] = ledger.recorded[id] = self._new_job(id)
            self._open(job, "submitted")
            self.on_producing(job)
        elif is_retried:
            self._open(ledger.jobs[id], "retried")

    def _new_job(self, id: str) -> Job:
        ((name, stored),) = self._reader.query("SELECT kind, spec FROM jobs WHERE id = ?", (id,))
        spec = json.loads(stored)
        by, wanted = spec["user"].split()[0], choices.as_submitted(self._ledger, spec.get("inputs", {}))
        job = Job(id, first_name(name), wanted, spec.get("publish"), spec.get("publish_if"))
        job.sources = tuple(source["job"] for source in spec.get("from", {}).values())
        job.inherit(job.read())
        job.is_service, job.has_seed = "service" in spec, by == "populator" and "seed" in spec["params"]
        if by != "operator" and job.is_service:
            job.series = Series(job.kind, (("size", spec["params"]["size"]),))
            job.code = int(spec["env"][CODE])
        elif by != "operator":
            kind = self._ledger.revisions[int(spec["env"][REVISION])].kinds[job.kind]
            job.series, job.definition = kind.series_of(spec.get("params", {})), spec[DEFINITION_VERSION]
            job.trigger = kind.trigger_of(job.series) if by == "populator" else {}
        return job

    def _open(self, job: Job, how: str) -> None:
        self._world.note(how, job)
        job.outcome = ""
        self._ledger.unfinished[job.id] = job

    def _on_claim(self, command: c.Claim, result: list[Any]) -> None:
        for claimed in result:
            job, sent = self._ledger.jobs[claimed.id], for_worker(claimed, ())
            if job.is_service:
                self._services.before_start(job)
            choices.follow_attempt(self._ledger, job, sent, self._state.now_ms)
            self._world.note("claimed", job, command.worker, *map(tuple, job.inputs.values()))
            if "from" in sent:
                self._world.note("files passed on", job, *(source["job"] for source in sent["from"].values()))
            if not job.started:
                self._services.check_seed(job, sent)
                job.started, job.newest_at_start = self._state.applied_index, self._ledger.newest(job.publish or "")
                if job.series and any(given.form for given in job.inputs.values()):
                    job.definition = self._in_force
                if job.trigger:
                    self.batches.on_start(job, sent["inputs"])

    def _on_move_window(self, command: c.MoveWindow, _: object) -> None:
        """What a job gets after a deploy may come from the new code, so it no longer speaks for the old."""
        job, record = self._ledger.jobs[command.id], self._reader.job(command.id, history=False)
        if record and record["attempt"] == command.attempt and record["state"] in ("claimed", "running"):
            self._services.on_window_moved(job, command.path, record["inputs"][command.path], self._state.now_ms)
            job.definition = self._in_force if job.series else None

    def _on_publish_paths(self, command: c.PublishPaths, outcomes: list[SaveOutcome]) -> None:
        job = self._ledger.jobs[command.id]
        self._services.on_offer(job, command.items, outcomes, self._state.now_ms)
        if any(outcome.version for outcome in outcomes):
            self.on_producing(job)

    def _on_begin(self, command: c.Begin, resumed: list[str]) -> None:
        for job in map(self._ledger.jobs.__getitem__, resumed):
            self._open(job, "resumed after its failure" if job.outcome else "resumed")

    def _on_ended(self, job: Job, outcome: str, command: c.Command) -> None:
        self._world.note(f"{outcome} by {type(command).__name__}", job)
        items = command.items if isinstance(command, c.Finish) and outcome != "cancelled" else ()
        if (done := next((item for item in reversed(items) if item.id == job.id), None)) and done.ok:
            record = self._reader.job(job.id)
            self._promotions.on_success(job, done, record, self._state.applied_index, self._state.now_ms)
        job.outcome = outcome
        del self._ledger.unfinished[job.id]

    def _on_mark_jobs(self, command: c.MarkJobs, found: list[str]) -> None:
        self._world.note(f"marked: {command.mark}", *found)
        (self._ledger.pinned.update if command.mark == PIN else self._ledger.pinned.difference_update)(found)

    def _follow_records(self) -> None:
        ledger = self._ledger
        stored = {id for (id,) in self._reader.query("SELECT id FROM jobs", ())}
        for job in [job for id, job in ledger.recorded.items() if id not in stored]:
            if not job.outcome or ledger.is_pinned(job):
                raise Violation("deleted", f"{job} is gone, although it is unfinished or pinned")
            del ledger.recorded[job.id]

    # -- versions ----------------------------------------------------------------------------------------------------

    def _on_put(self, command: c.PutFiles, result: dict[str, Any]) -> None:
        ledger, job = self._ledger, self._ledger.jobs.get(command.job)
        new = Version(command.name, result["version"], command.root, self._state.now_ms, job)
        if job is None:
            if result["created"] and new.number <= ledger.highest(new.name):
                raise Violation("number", f"{new} was uploaded, but that number was already given")
            if result["created"]:
                ledger.add(new)
            ledger.history[new.name][new.number].marks.update(command.tags)
            self._world.note("version put", new, *command.tags)
        elif result["created"]:
            self._promotions.on_published(job, new)
            self._world.note("state of a loop stored" if job.series else "reused step published")
        elif new.number:
            job.inherit([ledger.history[new.name][new.number]])

    def _on_drop(self, command: c.DropFiles, _: int) -> None:
        ledger = self._ledger
        live = ledger.live(command.name)
        if live and live[-1].number == command.version and not command.alone:
            ledger.taken_back.add(live[-1])
            self._services.on_taken_back(live[-1])
            versions = ledger.history[command.name].values()
            ledger.left_behind.update(later for later in versions if later.number >= command.version)

    def _on_mark_version(self, command: c.MarkVersion, _: object) -> None:
        version = self._ledger.history[command.name][command.version]
        version.marks = version.marks.union(command.add).difference(command.remove)
        self._world.note("version marked", version, sorted(version.marks))

    def _on_roll_back(self, command: c.RollBack, plan: dict[str, Any], moved: set[Version]) -> None:
        ledger = self._ledger
        target = ledger.history[command.name][command.version]
        self._world.note("roll-back undone" if plan["restored"] else "rolled back", target, plan)
        ledger.rolled_back, self._world.disturbed_at = self._state.applied_index, self._world.now
        roll_backs.check(ledger, target, roll_backs.record(ledger, target, moved))
        self.batches.on_roll_back(plan)
        self._services.on_roll_back(plan)

    def _follow_versions(self, command: c.Command) -> set[Version]:
        """Any entry might make, delete or withdraw a version. Returns those that it has withdrawn or restored."""
        known, now_ms = self._ledger.stored, self._state.now_ms
        found = {(name, number): (root, state) for name, number, root, state in self._reader.query(_VERSIONS, ())}
        gone = [version for key, version in known.items() if key not in found]
        shrunk = {version.name for version in gone if version.state == LIVE}
        self.retention.on_deleted(gone, command, now_ms)
        moved = set()
        for key, (root, state) in found.items():
            version = known.get(key)
            if version is None or version.root != root:
                raise Violation("versions", f"{type(command).__name__} has made {key}, which nobody has published")
            if version.state != state:
                if not isinstance(command, c.RollBack):
                    raise Violation("versions", f"{type(command).__name__} has made {version} {state}")
                version.state, version.withdrawn_ms = state, now_ms
                moved.add(version)
        self.retention.check_not_emptied(sorted(shrunk | {version.name for version in moved}), command)
        return moved
