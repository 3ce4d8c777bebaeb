"""The promises about publishing: no loser is promoted, no winner is lost, and no generation replaces a newer one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination import job_warnings
from coordination.queue import commands as c
from tests.simulation.learning.batches import Batches
from tests.simulation.learning.ledger import DROPPED, EXPIRED, Job, Ledger, Version
from tests.simulation.learning.programs import ENDINGS, LOSES, UNCLEAR, WINS, Ending
from tests.simulation.learning.world import World
from tests.simulation.world import Violation


class Promotions:
    def __init__(self, world: World, ledger: Ledger, batches: Batches) -> None:
        self._world, self._ledger, self._batches = world, ledger, batches

    def on_success(self, job: Job, done: c.AttemptDone, record: Mapping[str, Any], entry: int, now_ms: int) -> None:
        """For a job whose program has succeeded. `record` is what a user sees of it afterwards."""
        root = json.loads(done.outputs)["root"] if done.outputs else None
        verdict, made = _verdict(job, done, root), None
        is_completed = record["state"] == "completed"
        number = record.get("published") if is_completed and job.publish else None
        warnings = {warning["code"]: warning["fields"] for warning in record["warning_details"]}
        if job.has_missed and is_completed and job_warnings.VERSIONS_MISSED.code not in warnings:
            raise Violation("missed in silence", f"{job} has no warning")
        if verdict == UNCLEAR and is_completed:
            raise Violation("loser promoted" if number else "unclear result", f"{job} ended with {done.result}")
        if number and verdict != WINS:
            raise Violation("loser promoted", f"{job} has published {job.publish}@{number}")
        if number:
            made = self.on_published(job, Version(job.publish, number, root, now_ms, job))
        elif job.publish:
            self._check_withheld(job, verdict, root, is_explained=bool(record["error"] or record.get("not_published")))
        is_stale = warnings.get(job_warnings.NOT_PUBLISHED.code, {}).get("reason") == "stale"
        if is_completed and not is_stale and (made or not self._batches.has_moved_since(job) or not job.publish):
            self._batches.on_used(job, made, entry)

    def on_published(self, job: Job, new: Version) -> Version:
        """Returns the version that the job's outputs have become. It may have existed."""
        ledger = self._ledger
        if bad := ledger.rejected_among(job.ancestry):
            raise Violation("roll-back undone", f"{job} has published {new}, which descends from {bad}")
        if bad := ledger.taken_back.intersection(job.read()):
            raise Violation("drop undone", f"{job} has published {new} after reading {min(bad, key=repr)}")
        if (known := ledger.history[new.name].get(new.number)) is None:
            if self._is_outdated(job, new.name):
                raise Violation("generation replaced", f"{job} has replaced {ledger.newest(new.name)} with {new}")
            ledger.add(known := new)
            self._batches.check_used_once(new)
            self._world.note("published", job, new)
        elif known.root != new.root or not (known.job is job or known.root in (read.root for read in job.read())):
            raise Violation("number", f"{job} has published {new}, but that number was already given")
        job.inherit([known])
        return known

    def _is_outdated(self, job: Job, name: str) -> bool:
        """Whether another job or a user has changed the model from which this job has continued."""
        given, newest = job.predecessor(name), self._ledger.newest(name)
        is_own = newest is not None and (newest is job.saved_last if job.is_service else newest.job is job)
        if given is None or is_own:
            return False
        if given.form == "milestone":
            return newest is not job.newest_at_start
        return [read.root for read in given.versions] != ([newest.root] if newest else [])

    def _check_withheld(self, job: Job, verdict: str, root: str | None, *, is_explained: bool) -> None:
        why = verdict if verdict != WINS else self.obstacle(job, root)
        if not (why and is_explained):
            raise Violation("winner lost", f"{job} has not published {job.publish}")
        self._world.note(f"withheld, because {why}", job)

    def obstacle(self, job: Job, root: str | None) -> str:
        """What entitles the queue to withhold a winner, or ""."""
        ledger = self._ledger
        if ledger.rejected_among(job.ancestry):
            return "it descends from a withdrawn version"
        if any(read.state in (DROPPED, EXPIRED) for read in job.read()) or not ledger.left_behind.isdisjoint(
            job.ancestry
        ):
            return "it descends from a dropped version"
        if self._is_outdated(job, job.publish):
            return "it did not start from the newest version"
        if self._batches.has_moved_since(job):
            return "its versions were already used"
        if job.trigger and any(
            old.state == DROPPED and old.root == root for old in ledger.history[job.publish].values()
        ):
            return "the same content was dropped"
        return ""


def _verdict(job: Job, done: c.AttemptDone, root: str | None) -> str:
    if isinstance(job.publish_if, dict):
        return ENDINGS[Ending(done.result, done.metrics)]
    return WINS if root else LOSES
