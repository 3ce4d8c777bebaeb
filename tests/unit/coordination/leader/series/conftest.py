"""A leader whose jobs feed each other through named files. The tests play its workers and its operator."""

import hashlib
import json

import pytest

from coordination import causes
from coordination.leader.term.rounds import for_worker
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from tests.unit.coordination.leader.definitions.conftest import Fleet

LEARNING = """
kinds:
  selfplay:
    command: [./play, "{size}"]
    inputs: {best: "best-{size}@latest"}
    outputs: [games]
    publish: "games-{size}"
    keep: 6
    populate: {pending: 3, vary: {size: [9, 9, 13]}}
  training:
    command: [./train]
    inputs: {games: "games-{size}@last4", previous: "net-{size}@latest"}
    outputs: [net]
    publish: "net-{size}"
    keep: 2
    populate: {after: {"games-{size}": 3}, vary: {size: [9, 13]}}
  gauntlet:
    command: [./gauntlet]
    inputs: {candidate: "net-{size}@latest", best: "best-{size}@latest"}
    outputs: [net]
    publish: "best-{size}"
    publish_if: {win_rate: 0.55}
    keep: 5
    populate: {after: {"net-{size}": 1}, vary: {size: [9, 13]}}
"""
INFERENCE = """
kinds:
  infer:
    command: [./infer]
    inputs: {batch: uploads@new}
    populate: {after: {uploads: 1}}
"""


def root_of(content):
    return hashlib.sha256(str(content).encode()).hexdigest()


class LearningFleet(Fleet):
    def put(self, name, *contents, tags=(), keep=0, user=""):
        """Returns the number of the last version."""
        for content in contents:
            made = self.apply(
                c.PutFiles(
                    self.clock.now,
                    name,
                    root_of(content),
                    1,
                    1,
                    "data",
                    tags,
                    0,
                    keep,
                    user,
                    numbers_once=True,
                    descent=True,
                )
            )
        return made["version"]

    def drop(self, name, version=0, **allowed):
        assert self.apply(c.DropFiles(self.clock.now, name, version, by_hand=True, descent=True, **allowed)) >= 1

    def roll_back(self, name, version, **more):
        """Returns the plan or the rejection."""
        return self.apply(c.RollBack(self.clock.now, name, version, **more))

    def versions(self, name):
        return sorted(found.version for found in self.reader.files.versions(name))

    def ids(self, kind, state="pending"):
        rows = self.state._db.execute("SELECT id FROM jobs WHERE kind = ? AND state = ? ORDER BY seq", (kind, state))
        return [id for (id,) in rows]

    def start(self, id, worker="w"):
        """Returns the job as its worker gets it, or None if it cannot start."""
        claimed = self.apply(c.Claim(self.clock.now, worker, (c.Pick(self.reader.job(id)["number"], None),), True))
        return for_worker(claimed[0], ()) if claimed else None

    def finish(self, id, content=None, *, ok=True, retryable=False, result=None, **more):
        """Returns the job's record."""
        self.clock.advance(1)
        job = self.reader.job(id)
        outputs = None if content is None else Outputs(root_of(content), 1, 1).packed()
        result = None if result is None else json.dumps(result).encode()
        done = c.AttemptDone(id, job["attempt"], job["worker"], ok, result, None, int(not ok), retryable, 0, "exit")
        assert self.apply(
            c.Finish(self.clock.now, (done._replace(outputs=outputs, **more),), lineage=True, descent=True)
        ) == [None]
        return self.reader.job(id)

    def run(self, id, content=None, **end):
        assert self.start(id)
        return self.finish(id, content, **end)

    async def job(self, **body):
        """Returns the id of a user's job."""
        return (await self.submit(**({} if "kind" in body else {"command": ["true"]}), **body))["id"]

    async def next(self, kind):
        """Returns the id of the one job that the populator submits for this kind."""
        await self.populate()
        (id,) = self.ids(kind)
        return id

    async def populate(self):
        self.clock.advance(1_000)
        return await self.turn()

    async def why(self, kind):
        await self.populate()
        return (await self.health())["details"]["kinds"][kind]

    async def problems(self):
        await self.populate()
        return (await self.health())["details"]["problems"]


def not_published(record):
    """The reason in the warning of a completed job."""
    assert record["state"] == "completed" and "published" not in record
    (warning,) = (warning for warning in record["warning_details"] if warning["code"] == "not_published")
    return warning["fields"]["reason"]


def failure(record):
    """The error of a job that has failed instead of publishing."""
    assert (record["state"], record["reason"]) == ("failed", causes.NOT_PUBLISHED)
    return record["error"]


@pytest.fixture
async def fleet(tmp_path):
    fleet = LearningFleet(tmp_path)
    await fleet.elect()
    yield fleet
    fleet.dispatcher.end_term()
    fleet.reader.close()
    fleet.state.close()
