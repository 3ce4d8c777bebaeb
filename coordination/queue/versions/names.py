"""What the state machine calls to change named files.

The present rules start with the first entry that has `descent`, or that only this release writes. They then apply to
all later entries, because a new leader may omit that flag until it has heard from every voter, and an old rule would
ignore the holds. Earlier entries get the rules of `coordination.migrations.versions_35`. The same entry moves the
notes about jobs out of their specs (`coordination.migrations.notes_in_specs`).
"""

from __future__ import annotations

from collections.abc import Callable

from coordination.errors import Refused
from coordination.migrations import notes_in_specs, versions_35
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.arrays import ArrayTable
from coordination.queue.rows import RunStatement
from coordination.queue.tables.files import FileTable, PutAnswer
from coordination.queue.versions import descent, keeping, making, rolling_back
from coordination.queue.versions.keeping import Trimmed

MOST_TAGS = 100  # of one version


class Names:
    """On the state machine's connection."""

    def __init__(self, run: RunStatement, files: FileTable, arrays: ArrayTable) -> None:
        self._run, self._files, self._arrays = run, files, arrays
        self.is_upgraded = bool(run("SELECT 1 FROM meta WHERE key = 'descent'").fetchall())

    def upgrade(self, *, if_asked: bool = True) -> None:
        if if_asked and not self.is_upgraded:
            self.is_upgraded = True
            self._run("INSERT INTO meta VALUES ('descent', 1)")
            notes_in_specs.move(self._run, self._arrays)
            versions_35.upgrade(self._run)

    def note_sources(self, seq: int, spec: bytes) -> None:
        """For a job or an array that has got files."""
        if self.is_upgraded and (b'"inputs":{' in spec or b'"from":{' in spec):
            descent.note_job(self._run, seq, specs.parsed(spec))

    def publish(self, seq: int, item: c.AttemptDone, command: c.Finish, now_ms: int) -> c.AttemptDone:
        """See `making.publish`."""
        self.upgrade(if_asked=command.descent)
        if self.is_upgraded:
            return making.publish(self._run, self._files, seq, item, now_ms)
        return versions_35.publish(self._run, self._files, seq, item, now_ms, has_lineage=command.lineage)

    def publish_paths(self, seq: int, command: c.PublishPaths, now_ms: int) -> list[making.SaveOutcome]:
        self.upgrade()
        return making.publish_saves(self._run, self._files, seq, command, now_ms)

    def put(self, command: c.PutFiles, now_ms: int) -> PutAnswer | Refused:
        self.upgrade(if_asked=command.descent)
        return (making.put if self.is_upgraded else versions_35.put)(self._run, self._files, command, now_ms)

    def drop(self, command: c.DropFiles) -> int | Refused:
        self.upgrade(if_asked=command.descent)
        return rolling_back.drop(self._run, self._files, command) if self.is_upgraded else self._files.drop(command)

    def roll_back(self, command: c.RollBack, now_ms: int) -> tuple[rolling_back.RollBackPlan, list[str]]:
        """Also returns the ids of the jobs and arrays to cancel. Raises Refused."""
        self.upgrade()
        roll_back = rolling_back.RollBack(self._run, command)
        plan = roll_back.plan()
        roll_back.carry_out(self._files, now_ms)
        return plan, [job.id for job in roll_back.cancelled]

    def mark(self, command: c.MarkVersion) -> Refused | None:
        self.upgrade()
        name, version = command.name, command.version
        if not self._files.has(name, version):
            return Refused(404, f"there are no files '{name}@{version}'", field="name")
        if refused := self._files.refusal(name, command.user, only_own=command.only_own):
            return refused
        query = "SELECT tag FROM version_holds WHERE name = ? AND version = ?"
        if len({*command.add, *(tag for (tag,) in self._run(query, (name, version)))} - {*command.remove}) > MOST_TAGS:
            return Refused(409, f"a version can have {MOST_TAGS} tags; remove some first", field="tags")
        keeping.change_marks(self._run, name, version, add=command.add, remove=command.remove)
        return None

    def set_rules(self, command: c.SetKeepRules) -> None:
        self.upgrade()
        keeping.store_rules(self._run, command.rules)

    def trim(self, command: c.Trim | c.TrimSeries, delete_jobs: Callable[[list[int]], None]) -> Trimmed:
        if isinstance(command, c.Trim):
            return versions_35.trim(self._run, command, delete_jobs)
        return keeping.trim_series(self._run, command.kind, command.series, delete_jobs)

    def expire(self, now_ms: int) -> Trimmed:
        expired = keeping.expired(self._run, now_ms)
        trimmed = keeping.delete_versions(self._run, expired)
        for name in dict(expired):
            self._files.free_name(name)
        return trimmed
