"""Follows each committed entry in the ledger, and checks what the queue has made of it.

The oracle decides only by its ledger. It reads the queue to see what a user would see, such as versions and records.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from coordination.events import Event
from coordination.events import EventType as E
from coordination.jobs.series import JobSeries as StoredSeries
from coordination.leader.rounds import for_worker
from coordination.queue import commands as c
from coordination.queue.tables.kept_jobs import PIN
from tests.simulation.learning import inputs, publications
from tests.simulation.learning.definitions import REVISION, revision_in
from tests.simulation.learning.deletions import Deletions
from tests.simulation.learning.inputs import LOOP_STATES
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.ledger import Job, Ledger, Version
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

OUTCOMES = {E.WORK_COMPLETED: "completed", E.WORK_FAILED: "failed", E.WORK_CANCELLED: "cancelled"}


class Oracle:
    def __init__(self, world: World, journal: Journal, ledger: Ledger) -> None:
        self._world, self._state, self._reader, self._ledger = world, journal.state, journal.reader, ledger
        self._deletions = Deletions(world, journal.reader, ledger)
        self.on_submitted: Callable[[Job], None] = lambda job: None
        self.on_ended: Callable[[Job], None] = lambda job: None
        self._handlers: dict[type, Callable[[Any, Any], None]] = {
            c.Claim: self._on_claim,
            c.Begin: self._on_begin,
            c.PutFiles: self._on_put,
            c.DropFiles: self._on_drop,
            c.MarkJobs: self._on_mark,
            c.ChangeAccess: self._on_definition,
            c.Trim: lambda *_: self._deletions.follow_trim(),
            c.Prune: lambda _, number: number and self._deletions.follow_prune(),
        }

    def observe(self, command: c.Command, result: Any, events: list[Event]) -> None:
        if handler := self._handlers.get(type(command)):
            handler(command, result)
        ended = []
        for event in events:
            for id in event.jobs if event.type is E.WORK_QUEUED or event.type in OUTCOMES else ():
                if event.type is E.WORK_QUEUED:
                    self._on_queued(id, is_retried="reason" in event.fields)
                else:
                    ended.append(job := self._ledger.jobs[id])
                    self._on_ended(job, OUTCOMES[event.type], command)
        for job in ended:
            self._compare_effects(job)
            self.on_ended(job)

    def _on_definition(self, command: c.ChangeAccess, _: object) -> None:
        ledger = self._ledger
        ledger.replaced = [*ledger.replaced[-5:], (self._world.now, ledger.definition)]
        ledger.definition = ledger.revisions[revision_in(json.loads(command.changes[0].body)["text"])]
        self._world.note("definition applied", ledger.definition)
        self._world.disturbed_at = self._world.now

    # -- jobs --------------------------------------------------------------------------------------------------------

    def _spec(self, id: str) -> tuple[int, str, dict[str, Any]]:
        ((seq, kind, spec),) = self._reader.query("SELECT seq, kind, spec FROM jobs WHERE id = ?", (id,))
        return seq, kind, json.loads(spec)

    def _on_queued(self, id: str, *, is_retried: bool) -> None:
        if id not in self._ledger.jobs:
            job = self._ledger.jobs[id] = self._new_job(id)
            self._open(job, "submitted")
            self.on_submitted(job)
        elif is_retried:
            self._open(self._ledger.jobs[id], "retried")

    def _new_job(self, id: str) -> Job:
        seq, name, spec = self._spec(id)
        by, wanted = spec["user"].split()[0], inputs.as_submitted(spec.get("inputs", {}))
        job = Job(id, seq, name, wanted, spec.get("publish"), spec.get("publish_if"), is_of_loop=by == "loop")
        if name != "command":
            kind = self._ledger.revisions[int(spec["env"][REVISION])].kinds[name]
            job.reader = kind.series_of(spec.get("params", {}))
            job.series = job.reader if by != "operator" else None
            job.trigger = kind.trigger_of(job.reader) if by == "populator" else {}
        if original := self._ledger.jobs.get(spec.get("rerun_of")):
            inputs.check_rerun(job, original)
        return job

    def _open(self, job: Job, how: str) -> None:
        self._world.note(how, job)
        for other in self._ledger.unfinished.values() if job.trigger else ():
            if other is not job and other.trigger and other.series == job.series:
                raise Violation("two triggered jobs", f"{job} was {how} beside {other}")
        job.outcome = ""
        self._ledger.unfinished[job.id] = job

    def _on_claim(self, command: c.Claim, result: list[Any]) -> None:
        for claimed in result:
            job = self._ledger.jobs[claimed.id]
            inputs.check_attempt(self._ledger, job, for_worker(claimed, ()).get("inputs", {}), self._state.now_ms)
            self._world.note("claimed", job, command.worker, *job.inputs.values())

    def _on_begin(self, command: c.Begin, resumed: list[str]) -> None:
        for job in map(self._ledger.jobs.__getitem__, resumed):
            self._open(job, "resumed after its failure" if job.outcome else "resumed")

    def _on_ended(self, job: Job, outcome: str, command: c.Command) -> None:
        ledger, what = self._ledger, outcome
        if isinstance(command, c.Claim) and job.seq in (pick.seq for pick in command.picks):
            inputs.check_ended_at_claim(ledger, job, outcome)
            what = f"{outcome} at its claim"
        if outcome == "completed":
            done = next(item for item in reversed(command.items) if item.id == job.id)
            published = self._reader.job(job.id, history=False).get("published") if job.publish else None
            what = publications.complete(ledger, job, done, published, self._state.now_ms)
            ledger.failing -= {job.series} if job.trigger else set()
        elif outcome == "failed" and job.trigger:
            ledger.failing.add(job.series)
        job.outcome, job.finished = outcome, self._state.applied_index
        del ledger.unfinished[job.id]
        self._world.note(what, job, ledger.newest(job.publish) if what == "published" else "")

    def _compare_effects(self, job: Job) -> None:
        """The entry that has ended a job contains its publication, with its lineage, and its trigger's progress."""
        if job.publish:
            self._compare_versions(job.publish)
            if (newest := self._ledger.newest(job.publish)) is not None:
                self._compare_lineage(newest)
        for name in job.saw:
            stored = StoredSeries(job.kind, tuple((param, str(value)) for param, value in job.series.params))
            found, expected = self._reader.series.last_used(stored, name), self._ledger.last_used(job.series, name)
            if found != expected:
                raise Violation("progress", f"after {job}, {name} is used up to {found} instead of {expected}")

    def _on_mark(self, command: c.MarkJobs, found: list[str]) -> None:
        self._world.note(f"marked: {command.mark}", *found)
        (self._ledger.pinned.update if command.mark == PIN else self._ledger.pinned.difference_update)(found)

    # -- versions ----------------------------------------------------------------------------------------------------

    def _on_put(self, command: c.PutFiles, result: dict[str, Any]) -> None:
        if not command.name.startswith(LOOP_STATES):
            new = Version(command.name, result["version"], command.root, self._state.now_ms)
            publications.add_version(self._ledger, new).tags = command.tags
            self._world.note("version put", new, *command.tags)
            if command.keep:
                self._deletions.follow_put(command.name, command.keep)
            self._compare_versions(command.name)

    def _on_drop(self, command: c.DropFiles, _: int) -> None:
        if not command.name.startswith(LOOP_STATES):
            for number in [command.version] if command.version else list(self._ledger.versions[command.name]):
                self._world.note("version dropped", f"{command.name}@{number}")
                self._ledger.drop(command.name, number)
            self._compare_versions(command.name)

    def _stored_versions(self, name: str) -> set[tuple[int, str, int]]:
        return set(self._reader.query("SELECT version, root, at_ms FROM files WHERE name = ?", (name,)))

    def _compare_versions(self, name: str) -> None:
        expected = {(version.number, version.root, version.at_ms) for version in self._ledger.versions[name].values()}
        if different := self._stored_versions(name) ^ expected:
            raise Violation("versions", f"the queue and the ledger differ in {name}: {sorted(different)[:2]}")

    def _compare_lineage(self, version: Version) -> None:
        stored = self._reader.files.find(version.name, version.number)
        found = self._reader.files.lineage_of([stored]).get((version.name, version.number))
        job, read = version.job, found["made_from"] if found else ()
        got = {
            recorded["path"]: (recorded["name"], inputs.numbers_in(recorded["versions"]))
            for recorded in read
            if recorded["path"] != "state"
        }
        expected = {path: (job_input.name, job_input.numbers) for path, job_input in job.inputs.items()} if job else {}
        if (found and found["job"], got) != (job and job.id, expected):
            raise Violation("lineage", f"{version} was made by {job} from {expected}, but the queue has {found}")

    def compare_all_versions(self) -> None:
        for name, versions in self._ledger.versions.items():
            self._compare_versions(name)
            for version in versions.values():
                self._compare_lineage(version)
