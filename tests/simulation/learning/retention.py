"""The promises about deleting: what is needed stays, and a new definition deletes only what its request allowed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace

from coordination.jobs.training_loops import KEPT_VERSIONS as KEPT_STATES
from coordination.queue import commands as c
from coordination.queue.tables.definition import KEPT_VERSIONS as KEPT_DEFINITIONS
from tests.simulation.learning.batches import Batches
from tests.simulation.learning.definitions import KEEPERS, Definition, Series
from tests.simulation.learning.ledger import DROPPED, EXPIRED, LIVE, TRIMMED, WITHDRAWN, Ledger, Request, Version
from tests.simulation.learning.scenario import DAY
from tests.simulation.learning.world import World
from tests.simulation.world import Violation


class Retention:
    def __init__(self, world: World, ledger: Ledger, batches: Batches) -> None:
        self._world, self._ledger, self._batches = world, ledger, batches
        self._spared: dict[Version, Definition] = {}  # by a change without permission, with the definition before it

    # -- what must stay ------------------------------------------------------------------------------------------------

    def beyond_keep(self, definition: Definition) -> list[Version]:
        groups: defaultdict[tuple[Series, str], list[Version]] = defaultdict(list)
        for version in self._ledger.stored.values():
            if version.state == LIVE and version.series and version.series.kind in definition.kinds:
                groups[version.series, version.name].append(version)
        return [
            version
            for (series, name), group in groups.items()
            for version in group[: -(KEPT_STATES if name.startswith("loops/") else definition.kinds[series.kind].keep)]
        ]

    def unread(self, definition: Definition) -> set[Version]:
        return {batch for series, name in definition.readers_of_new for batch in self._batches.unread(series, name)}

    def _unwanted(self, definition: Definition) -> set[Version]:
        return set(self.beyond_keep(definition)) - self.unread(definition)

    def hold_on(self, version: Version, *, every_tag: bool = True) -> str:
        """What needs a version under any definition, or ""."""
        ledger = self._ledger
        later = [other for other in ledger.live(version.name) if other.number > version.number]
        if version.marks if every_tag else version.marks - {tag for other in later for tag in other.marks if tag}:
            return "it is tagged or pinned"
        if version.job and version.job.id in ledger.recorded and ledger.is_pinned(version.job):
            return "its job is pinned"
        if reader := next((job for job in ledger.unfinished.values() if version in job.read()), None):
            return f"{reader} reads it"
        stored = dict(list(ledger.applied.items())[-KEPT_DEFINITIONS:])
        if any(definition.baseline == repr(version) for definition in stored.values()):
            return "a definition names it"
        made_under = version.definition if version.state == LIVE else None
        if made_under in stored and not any(other.definition == made_under for other in later):
            return f"a revert to definition {made_under} would return to it"
        return ""

    # -- changes of the definition -------------------------------------------------------------------------------------

    def endangered_by(self, definition: Definition, *, is_revert: bool) -> set[Version]:
        lost = self._unwanted(self._as_meant(definition, is_revert)) - self._unwanted(self._ledger.definition)
        return {version for version in lost if not self.hold_on(version)}

    def _as_meant(self, definition: Definition, is_revert: bool) -> Definition:
        """A revert never lowers a `keep`."""
        present = self._ledger.definition.kinds if is_revert else {}
        keeps = zip(KEEPERS, definition.keeps, strict=True)
        return replace(
            definition, keeps=tuple(max(n, present[kind].keep) if kind in present else n for kind, n in keeps)
        )

    def on_definition(self, request: Request, number: int) -> None:
        ledger = self._ledger
        endangered = request.endangered & self.endangered_by(request.definition, is_revert=request.is_revert)
        self._spared = {} if request.may_delete else self._spared | dict.fromkeys(endangered, ledger.definition)
        ledger.replaced = [*ledger.replaced[-5:], (self._world.now, ledger.definition)]
        ledger.definition = ledger.applied[number] = self._as_meant(request.definition, request.is_revert)
        if endangered and request.may_delete:
            self._world.note("deletion allowed")

    # -- deletions -----------------------------------------------------------------------------------------------------

    def on_deleted(self, versions: list[Version], command: c.Command, now_ms: int) -> None:
        for version in versions:
            if why := self._why_it_stays(version, command, now_ms):
                raise Violation("deleted", f"{version} went with {type(command).__name__}, although {why}")
            self._world.note(f"version deleted by {type(command).__name__}", version)
        state = DROPPED if isinstance(command, c.DropFiles) else TRIMMED
        for version in versions:
            version.state = EXPIRED if version.state == WITHDRAWN else state
            del self._ledger.stored[version.name, version.number]

    def _why_it_stays(self, version: Version, command: c.Command, now_ms: int) -> str:
        recent = self._ledger.recent_definitions(self._world.now)
        match command:
            case c.DropFiles(name=version.name) if command.version in (0, version.number):
                return ""
            case c.ExpireVersions() if version.state == WITHDRAWN:
                is_early = now_ms - version.withdrawn_ms < DAY * 1000
                return "it was withdrawn less than a day ago" if is_early else self.hold_on(version)
            case c.PutFiles(name=version.name) if command.keep:
                is_old = version in self._ledger.live(version.name)[: -command.keep]
            case c.TrimSeries():
                is_old = any(version in self.beyond_keep(definition) for definition in recent)
            case _:
                return "nobody has asked for that"
        if not is_old:
            return "it is within `keep`"
        if all(version in self.unread(definition) for definition in recent):
            return "a reader of @new has not read it"
        if isinstance(command, c.PutFiles):
            return self.hold_on(version, every_tag=bool(command.job))
        if version in self._spared and version not in self._unwanted(self._spared[version]):
            return "the change of the definition was not allowed to delete it"
        return self.hold_on(version)

    def check_not_emptied(self, names: Iterable[str], command: c.Command) -> None:
        """For the names that have just lost versions."""
        recent = self._ledger.recent_definitions(self._world.now)
        for name in names:
            if not self._ledger.live(name) and all(name in definition.continued for definition in recent):
                if not getattr(command, "may_empty", False):
                    raise Violation("emptied", f"after {type(command).__name__}, {name} starts from nothing")
                self._world.note("emptied on request", name)
