"""Members' jobs go to nodes that confine them, and trusted-only jobs stay off untrusted nodes."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import Future
from dataclasses import replace

import pytest

from coordination.jobs.features import CLOSED_HOST, CONFINE, CURRENT, TAKES_MEMBERS, TAKES_UNTRUSTED_CODE, TRUSTED
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.permissions.job_secrets import NoSecrets
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT, TURNS, Leader
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.virtual_cluster import box

GRANTED = {TAKES_MEMBERS, TAKES_UNTRUSTED_CODE, TRUSTED, "secret:unreleased", "secret:ann/"}
UNABLE = frozenset({*CURRENT, *GRANTED})  # what only the leader grants must not count
ABLE = UNABLE | {CONFINE, CLOSED_HOST}


class AnySecrets(NoSecrets):
    async def check(self, wanted):
        pass


class Team(Leader):
    """`sent` has the jobs that each worker has received."""

    def __init__(self, path):
        super().__init__(path)
        self.sent, self.dispatcher.secrets = {}, AnySecrets

    async def put(self, kind, name, **body):
        text = json.dumps(body, separators=(",", ":")) if body else ""
        self.apply(c.ChangeAccess(self.clock.now, (c.AccessChange(kind, name, text, None),)))
        await self.dispatcher.placement.read_trust()

    async def join(self, name, features, pool=""):
        offer = replace(box(name), features=features)
        self.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8, pool=pool))
        self.claims[name] = asyncio.ensure_future(self.dispatcher.placement.claim(name, wait_seconds=60))
        await self.settle()

    async def settle(self):
        """Returns the workers that have received jobs."""
        for _ in range(TURNS):
            await asyncio.sleep(0)
        self.sent |= {name: claim.result()[0] for name, claim in self.claims.items() if claim.done()}
        return {name for name, jobs in self.sent.items() if jobs}

    async def send(self, user, **job):
        body = {"command": ["true"], **job}
        self.response = await self.dispatcher.submitter.submit([body], batch=False, key="", digest="", user=user)
        return self.response["ids"][0]

    def why(self, id):
        return self.dispatcher.waiting.diagnose(self.reader.job(id)).says


@pytest.fixture
async def team(tmp_path):
    async with leading(Team(str(tmp_path / "state.db"))) as made:
        await made.put("user", "ann", role="member")
        await made.put("user", "ada", role="admin")
        await made.put("removed_user", "gone", at=1)
        await made.put("confinement", "members", enabled=True)
        await made.put("untrusted_node", "rented", digest="0")
        yield made
        for claim in made.claims.values():
            claim.cancel()


@pytest.mark.parametrize(("user", "is_confined"), [("ann", True), ("gone", True), ("ada", False), ("no user", False)])
@pytest.mark.parametrize("worker_waits", [True, False], ids=["claimed with the submission", "claimed in a round"])
async def test_claim_and_adoption_say_whether_a_job_is_confined(team, user, is_confined, worker_waits):
    if worker_waits:
        await team.join("able", ABLE)
    id = await team.send(user)
    if not worker_waits:
        await team.join("able", ABLE)
    await team.settle()
    assert [job.get("confined", False) for job in team.sent["able"]] == [is_confined]
    await team.put("confinement", "members", enabled=False)
    await team.dispatcher.begin_term()
    assert (await team.dispatcher.attempts.describe([(id, 1)]))[id, 1].get("confined", False) == is_confined


async def test_member_job_waits_for_a_node_that_confines_and_says_so(team):
    await team.join("old", UNABLE)
    id = await team.send("ann")
    assert not await team.settle()
    remedy = "an admin can accept the risk with `p2pctl cluster confinement allow old`"
    assert remedy in team.why(id) and remedy in team.response["warnings"][0]
    assert team.reader.job(id)["history"][-1]["attempt"] == 0
    await team.send("ada")
    assert await team.settle() == {"old"} and "warnings" not in team.response
    await team.join("able", ABLE)
    assert [job["id"] for job in team.sent["able"]] == [id]


@pytest.mark.parametrize(
    ("kind", "name", "body", "shows_it"),
    [
        ("confinement", "members", {"enabled": False}, False),
        ("user", "ann", {"role": "admin"}, False),
        ("confinement", "members", {"enabled": True, "allowed": ["old"]}, True),
        ("confinement", "members", {"enabled": True, "allowed": ["spot"]}, True),
    ],
)
async def test_queued_job_follows_a_change_of_the_records(team, kind, name, body, shows_it):
    await team.join("old", UNABLE, pool="spot")
    id = await team.send("ann", array="1-2")
    assert not await team.settle()
    await team.put(kind, name, **body)
    assert await team.settle() == {"old"} and not any(job.get("confined") for job in team.sent["old"])
    warnings = team.reader.job(f"{id}.1")["warnings"]
    assert any("attempt 1 started unconfined on old" in warning for warning in warnings) == shows_it


async def test_gang_is_confined_on_each_member_that_can(team):
    await team.join("able", ABLE)
    await team.join("old", UNABLE)
    id = await team.send("ann", nodes=2, requires={"routes": "ignore"})
    assert not await team.settle()
    await team.put("confinement", "members", enabled=True, allowed=["old"])
    await team.settle()
    assert {name: job.get("confined") for name, (job,) in team.sent.items()} == {"able": True, "old": None}
    adopted = (await team.dispatcher.attempts.describe([(id, 1)]))[id, 1]
    assert (adopted["confined"], adopted["unconfined_on"]) == (True, ["old"])


async def test_job_is_held_back_if_its_owner_becomes_a_member_while_the_claim_is_committed(team):
    id = await team.send("ada")
    propose, commit, entries = team.propose, Future(), []
    team.propose = lambda body, more=False: entries.append(body) or commit
    await team.join("old", UNABLE)
    team.propose = propose
    await team.put("user", "ada", role="member")
    commit.set_result(propose(*entries).result())
    assert not await team.settle()
    assert team.reader.job(id)["state"] == "pending"


@pytest.mark.parametrize("spec", [{"user": "ann"}, {"user": "ada", "secrets": {"KEY": "KEY"}}])
async def test_job_whose_lane_was_stored_without_its_user_is_kept_off_too(team, spec):
    team.submit("job", spec=json.dumps({"command": ["true"], **spec}).encode())
    for _ in range(2):
        await team.join("rented", UNABLE)
        team.dispatcher.placement.update_capacity(team.dispatcher.rounds.capacities["rented"])
    assert not await team.settle() and team.reader.job("job")["attempt"] == 1
    await team.join("able", ABLE)
    assert await team.settle() == {"able"}


@pytest.mark.parametrize(
    ("user", "job", "is_kept_off"),
    [
        ("ada", {"trusted_only": True}, True),
        ("ada", {"secrets": ["V=KEY"]}, True),
        ("ada", {"secrets": ["OTHER"]}, False),
        ("ann", {"secrets": ["KEY"]}, False),  # she has her own
    ],
)
async def test_trusted_only_job_or_secret_stays_off_untrusted_nodes(team, user, job, is_kept_off):
    id = await team.send(user, **job)
    await team.put("secret", "/KEY", trusted_only=True)  # after the submission
    await team.put("secret", "ann/KEY", at=1)
    await team.put("untrusted_node", "rented", released_secrets=["/", "ada/", "ann/"])
    await team.join("rented", ABLE)
    assert await team.settle() == (set() if is_kept_off else {"rented"})
    if is_kept_off:
        assert "needs a trusted node" in team.why(id) and team.reader.job(id)["attempt"] == 0
        await team.join("own", CURRENT)
        assert await team.settle() == {"own"}


async def test_scheduled_job_follows_the_rules_of_its_user_and_secrets(team):
    await team.put("secret", "/KEY", trusted_only=True)
    scheduler = Scheduler(team.dispatcher)
    await scheduler.put("s", {"cron": "* * * * *", "job": {"command": ["true"], "user": "ann", "secrets": ["KEY"]}})
    await team.join("rented", ABLE)
    await team.join("old", UNABLE)
    team.clock.advance(61_000)
    assert await scheduler.run_due() == 1
    await team.join("able", ABLE)
    assert await team.settle() == {"able"}
    assert [(job["attempt"], job["confined"]) for job in team.sent["able"]] == [(1, True)]


async def test_released_machine_does_not_become_trusted_by_losing_its_record(team):
    await team.join("rented", ABLE)
    await team.send("ada", trusted_only=True)
    await team.put("untrusted_node", "rented")
    team.dispatcher.rounds.nudge("rented")  # its last claim is parked again
    assert not await team.settle()


@pytest.mark.parametrize(
    ("spec", "host", "other"), [({"user": "ann"}, "z", "a"), ({"trusted_only": True}, "a", "rented")]
)
async def test_files_are_prefetched_only_where_the_job_may_run(team, spec, host, other):
    await team.start("job", "lost", spec=SPEC | spec)
    team.offers = {name: replace(box(name), features=UNABLE if name == "a" else ABLE) for name in (other, host)}
    await team.reclaim()
    assert await team.pass_time(SUSPECT) == {host: ["job"]}
    assert team.hints[host][0].job.get("confined", False) == (host == "z")
    await team.put("untrusted_node", "a", digest="1")
    assert await team.dispatcher.placement.next_hosts.hints("a") == []


async def test_job_that_runs_p2pctl_waits_for_a_trusted_node(team):
    await team.join("rented", ABLE)
    job = await team.send("ada", command=["p2pctl", "submit", "--", "true"])
    assert not await team.settle() and "it runs p2pctl" in team.why(job)
    await team.join("own", ABLE)
    assert await team.settle() == {"own"}
