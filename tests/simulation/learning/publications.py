"""The oracle's rules for what the entry that completes a job publishes, and which versions it uses up."""

from __future__ import annotations

import json
from typing import NamedTuple

from coordination.queue import commands as c
from tests.simulation.learning.definitions import WIN_RATE
from tests.simulation.learning.ledger import Job, Ledger, Version
from tests.simulation.world import Violation


class Obstacle(NamedTuple):
    """Why a job must not publish. `rule` is what its publication would violate."""

    rule: str
    why: str
    uses_trigger: bool


def complete(ledger: Ledger, job: Job, done: c.AttemptDone, published: int | None, now_ms: int) -> str:
    """`published` is the version that the job's record names. Returns what has happened, for the statistics."""
    root = json.loads(done.outputs)["root"] if done.outputs else None
    obstacle = _stale_start(ledger, job) or _used_trigger(ledger, job) or _refusal(ledger, job, done, root)
    if published is not None and obstacle is not None:
        raise Violation(obstacle.rule, f"{job} has published {job.publish}@{published}, although {obstacle.why}")
    if job.publish and obstacle is None:
        if published is None:
            raise Violation("publication", f"{job} has completed without publishing {job.publish}")
        add_version(ledger, Version(job.publish, published, root, now_ms, job))
    if obstacle is None or obstacle.uses_trigger:
        _use_trigger(ledger, job)
    return f"withheld, because {obstacle.why}" if obstacle else "published" if job.publish else "completed"


def add_version(ledger: Ledger, new: Version) -> Version:
    """Equal content stays the same version, which is then returned."""
    newest = ledger.newest(new.name)
    if newest is not None and newest.root == new.root:
        if new.number != newest.number:
            raise Violation("number", f"{new} has the same content as {newest}")
        return newest
    if new.number <= ledger.highest[new.name]:
        raise Violation("number", f"{new} is new, but the number {ledger.highest[new.name]} was already given")
    ledger.versions[new.name][new.number], ledger.highest[new.name] = new, new.number
    return new


def _stale_start(ledger: Ledger, job: Job) -> Obstacle | None:
    latest = [job_input for job_input in job.inputs.values() if job_input.form == "latest"]
    own = next((job_input for job_input in latest if job_input.name == job.publish), None)
    if own is None:
        return None
    if any((job_input.name, number) in ledger.dropped for job_input in latest for number in job_input.numbers):
        return Obstacle("roll-back undone", "it has read a dropped version", uses_trigger=False)
    if max(own.numbers, default=0) != ledger.newest_number(own.name):
        return Obstacle("generation repeated", "it did not start from the newest version", uses_trigger=False)
    return None


def _used_trigger(ledger: Ledger, job: Job) -> Obstacle | None:
    if any(ledger.last_used(job.series, name) > used for name, (used, _) in job.saw.items()):
        return Obstacle("given twice", "its versions were already used", uses_trigger=False)
    return None


def _refusal(ledger: Ledger, job: Job, done: c.AttemptDone, root: str | None) -> Obstacle | None:
    if not job.publish:
        return None
    has_lost = isinstance(job.publish_if, dict) and json.loads(done.result or "{}").get("win_rate", 0) < WIN_RATE
    if has_lost or root is None:
        return Obstacle("publication", "it has not met publish_if", uses_trigger=True)
    newest = ledger.newest(job.publish)
    if job.trigger and root in ledger.dropped_roots[job.publish] and (newest is None or newest.root != root):
        return Obstacle("roll-back undone", "the same content was dropped", uses_trigger=True)
    return None


def _use_trigger(ledger: Ledger, job: Job) -> None:
    for name, (_, last) in job.saw.items():
        ledger.use(job.series, name, last)
    for job_input in job.inputs.values():
        for number in job_input.numbers if job.trigger and job_input.form == "new" else ():
            if (version := ledger.versions[job_input.name].get(number)) is None:
                continue
            if any(series == job.series or job.series.continues(series) for series in version.fed):
                raise Violation("given twice", f"{job} has used {version} again")
            version.fed.add(job.series)
