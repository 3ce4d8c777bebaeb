"""The promises about services: each save is published once, a roll-back reaches all that was made from its versions,
and no start repeats a seed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from coordination.queue import commands as c
from coordination.queue.versions.making import SaveOutcome
from tests.simulation.learning import choices
from tests.simulation.learning.instances import Contents
from tests.simulation.learning.ledger import LIVE, TRIMMED, Job, Ledger, Version
from tests.simulation.learning.promotions import Promotions
from tests.simulation.learning.scenario import HOUR
from tests.simulation.learning.world import World
from tests.simulation.world import Violation

PATIENCE_SECONDS = HOUR / 2  # for the restart of a service that cannot publish


class Services:
    def __init__(self, world: World, ledger: Ledger, promotions: Promotions, contents: Contents) -> None:
        self._world, self._ledger, self._promotions, self._contents = world, ledger, promotions, contents
        self._settled: defaultdict[Job, dict[str, Version | None]] = defaultdict(dict)  # by root; None if withheld
        self._spoiled: set[Job] = set()  # their next attempts start without their files
        self._withheld_since: dict[Job, float] = {}
        self._seeds: dict[tuple[str, int], Job] = {}  # by kind and seed

    # -- starts --------------------------------------------------------------------------------------------------------

    def before_start(self, job: Job) -> None:
        """Each attempt chooses its versions again. One that starts afresh may repeat the work that was taken back."""
        job.inputs = {
            path: given._replace(versions=None) if given.form else given for path, given in job.inputs.items()
        }
        job.started = 0
        self._withheld_since.pop(job, None)
        if job in self._spoiled or self._ledger.rejected_among(job.ancestry):
            self._world.note("started afresh", job)
            self._spoiled.discard(job)
            job.ancestry, job.saved_last = set(), None
            settled = self._settled[job].items()
            self._settled[job] = {root: made for root, made in settled if made and made.state in (LIVE, TRIMMED)}

    def check_seed(self, job: Job, sent: Mapping[str, Any]) -> None:
        """For each start of an instance, and for the first of the populator's other jobs.

        An instance whose kind now runs as jobs is about to be cancelled, and may share its last seed with one."""
        kind = self._ledger.definition.kinds.get(job.kind)
        if job.has_seed and not (job.is_service and kind and not kind.code):
            seed = int(sent["command"][-1])
            if earlier := self._seeds.get((job.kind, seed)):
                raise Violation("seed", f"{job} has started with the seed {seed}, which {earlier} has had")
            self._seeds[job.kind, seed] = job

    # -- following and publishing --------------------------------------------------------------------------------------

    def on_window_moved(self, job: Job, path: str, recorded: Mapping[str, Any], now_ms: int) -> None:
        choices.follow_window(self._ledger, job, path, recorded, now_ms)
        self._world.note("window moved", job, tuple(job.inputs[path]))

    def on_offer(self, job: Job, saves: Sequence[c.SavedPath], outcomes: Sequence[SaveOutcome], now_ms: int) -> None:
        for saved, outcome in zip(saves, outcomes, strict=True):
            if outcome.version:
                self._on_published(job, saved, Version(job.publish, outcome.version, saved.root, now_ms, job))
            elif saved.root in self._settled[job]:
                self._world.note("repeated save ignored", job, saved.path)
            else:
                self._check_withheld(job, saved, outcome)
                self._settled[job][saved.root] = None

    def _on_published(self, job: Job, saved: c.SavedPath, new: Version) -> None:
        ledger = self._ledger
        if earlier := self._settled[job].get(saved.root):
            raise Violation("published twice", f"{job} has published {saved.path} as {earlier} and as {new}")
        sources = {ledger.history[name][number] for name, number in self._contents.sources[saved.mtime_us]}
        if bad := ledger.rejected_among(sources):
            raise Violation("roll-back undone", f"{job} has published {new}, which was made from {bad}")
        if unknown := sources - job.ancestry:
            raise Violation("descent", f"{new} was made from {min(unknown, key=repr)}, but does not descend from it")
        job.saved_last = self._settled[job][saved.root] = self._promotions.on_published(job, new)
        self._withheld_since.pop(job, None)
        self._world.note("save published", job, saved.path, new)

    def _check_withheld(self, job: Job, saved: c.SavedPath, outcome: SaveOutcome) -> None:
        if not outcome.problem and saved.root in (read.root for read in job.read()):
            return
        if not (outcome.problem and (why := self._promotions.obstacle(job, saved.root))):
            raise Violation("save lost", f"{job} has not published {saved.path}: {outcome.problem or 'no reason'}")
        since = max(self._withheld_since.setdefault(job, self._world.now), self._world.disturbed_at)
        if self._world.now - since > PATIENCE_SECONDS:
            raise Violation("not restarted", f"{job} keeps running, although {outcome.problem}")
        self._world.note(f"save withheld, because {why}", job, outcome.problem)

    # -- roll-backs and drops ------------------------------------------------------------------------------------------

    def on_roll_back(self, plan: Mapping[str, Any]) -> None:
        ledger = self._ledger
        for job in (job for job in ledger.unfinished.values() if job.is_service):
            bad, restarts = ledger.rejected_among(job.ancestry), job.id in plan["restarted"]
            if bad and not (restarts or job in self._spoiled):
                raise Violation("not restarted", f"{job} descends from {bad}")
            if restarts and not (bad or job in self._spoiled) and ledger.left_behind.isdisjoint(job.ancestry):
                raise Violation("restarted without cause", f"{job} has nothing that was withdrawn")
            if restarts:
                self._spoiled.add(job)

    def on_taken_back(self, dropped: Version) -> None:
        """Like a roll-back, the drop of a newest version goes to a point in the history of its name."""
        for job in (job for job in self._ledger.recorded.values() if job.is_service):
            if any(version.name == dropped.name and version.number >= dropped.number for version in job.ancestry):
                self._spoiled.add(job)
