"""The switch of confinement, entering attempts that predate it, and trusted-only secrets."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import pytest

from coordination.errors import Refused
from coordination.jobs.features import CLOSED_HOST, CONFINE, CURRENT
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from p2p.access import confinement, untrusted
from p2p.access.records import RecordChange
from tests.unit.p2p.api.team import team  # noqa: F401


async def start(team, who, worker="w", **job):
    id, dispatcher = await team.submit(who, **job), team.nodes.a.dispatcher
    offer = Offer(node=worker, cpus=8, features=frozenset({*CURRENT, CONFINE, CLOSED_HOST}))
    dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    assert len((await dispatcher.placement.claim(worker, wait_seconds=0))[0]) == 1
    await dispatcher.propose(c.Begin(dispatcher.now_ms(), worker, (c.Began(id, 1, dispatcher.now_ms()),)))
    return id


async def test_switch_needs_an_admin_and_is_audited(team):
    leader, on = team.nodes.a, {"enabled": True}
    assert (await team.ask("ann", "POST", "/confinement", on)).status == 403
    await team.do("ada", "POST", "/confinement", {"enabled": False})
    await team.do("ada", "POST", "/confinement", {"allow": "mac"})
    await confinement.turn_on_if_unset(leader.context.access, leader.dispatcher)
    assert not confinement.is_on(leader.context.access)
    state = await team.do("ada", "POST", "/confinement", on)
    assert (state["enabled"], state["allowed"], state["members"]) == (True, ["mac"], 3)
    assert confinement.is_on(leader.context.access)
    assert (await team.ask("ada", "POST", "/confinement", {"disallow": "typo"})).status == 409
    newest = (await team.do("ada", "GET", "/audit"))["records"][0]
    assert (newest["user"], newest["action"], newest["target"]) == ("ada", "POST /confinement", "enabled=True")


async def test_external_worker_gets_no_job_of_a_member(team):
    await team.do("ada", "POST", "/confinement", {"enabled": True})
    id, claim = await team.submit("ann"), {"worker": "w", "resources": {"cpus": 4}, "features": ["takes_members"]}
    assert (await team.do("cluster", "POST", "/worker/claim", claim))["jobs"] == []
    (node,) = (await team.do("ann", "GET", "/confinement"))["nodes"]
    assert node["cannot_confine"] == "it is an external worker"
    await team.do("ada", "POST", "/confinement", {"allow": "w"})
    assert [job["id"] for job in (await team.do("cluster", "POST", "/worker/claim", claim))["jobs"]] == [id]
    assert (await team.job(id))["unconfined_on"] == ["w"]


async def test_member_cannot_enter_an_attempt_that_started_unconfined(team):
    before_switch = await start(team, "ann")
    await team.do("ann", "GET", f"/jobs/{before_switch}/entrance")
    await team.do("cluster", "POST", "/confinement", {"enabled": True})
    confined, as_admin = await start(team, "ann"), await start(team, "ada")
    await team.do("cluster", "POST", "/users/ada", {"role": "member"})
    await team.nodes.b.context.access.sync()
    for who, id in (("ann", before_switch), ("ada", as_admin)):
        for path in (f"/jobs/{id}/entrance", f"/enter/w/{id}/1/command"):
            refused = await team.ask(who, "GET", path)
            assert refused.status == 403 and f"p2pctl jobs release {id}" in refused.detail
        await team.do("cluster", "GET", f"/jobs/{id}/entrance")
    await team.do("ann", "GET", f"/jobs/{confined}/entrance")
    assert (await team.ask("ann", "GET", f"/enter/w/{confined}/0/command")).status == 403, "an earlier attempt"
    listed = (await team.do("ann", "GET", "/confinement"))["unconfined_jobs"]
    assert {job["id"] for job in listed} == {before_switch, as_admin}


async def test_trusted_only_secret_is_not_given_to_an_untrusted_node_that_has_the_job(team):
    leader = team.nodes.a
    await leader.context.access.change(RecordChange(untrusted.KIND, "rented", {"digest": "0"}))
    await team.do("ann", "POST", "/secrets/KEY", {"value": "first value"})
    await team.do("ann", "POST", "/secret-releases", {"node": "rented"})
    jobs = {worker: await start(team, "ann", worker, secrets=["KEY"]) for worker in ("rented", "own")}
    await leader.dispatcher.attempts.secrets_of(jobs["rented"], 1, "rented")
    await team.do("ann", "POST", "/secrets/KEY", {"value": "second value", "trusted_only": True})
    assert (await team.do("ann", "POST", "/secrets/KEY", {"value": "third value"}))["trusted_only"]
    with pytest.raises(Refused, match="KEY is trusted-only"):
        await leader.dispatcher.attempts.secrets_of(jobs["rented"], 1, "rented")
    assert (await leader.dispatcher.attempts.secrets_of(jobs["own"], 1, "own")).values == {"KEY": "third value"}
    assert leader.dispatcher.rounds.trust.secrets == {"ann/KEY": True}
    assert not (await team.do("ann", "POST", "/secrets/KEY", {"value": "v", "trusted_only": False}))["trusted_only"]


@pytest.mark.parametrize(
    ("stored", "is_on"),
    [
        (None, True),
        ({"enabled": True}, True),
        ({"enabled": False, "allowed": ["mac"]}, True),
        ({"enabled": False, "allowed": []}, False),
        ({"enabled": False, "allowed": ["mac"], "untrusted_code": True}, False),
    ],
    ids=["no record", "without untrusted code", "only allowed", "turned off", "turned off and allowed"],
)
async def test_new_leader_turns_confinement_on_unless_an_admin_has_turned_it_off(team, stored, is_on):
    leader = team.nodes.a
    await leader.context.access.change(RecordChange(confinement.KIND, confinement.NAME, stored))
    await confinement.turn_on_if_unset(leader.context.access, leader.dispatcher)
    record = leader.context.access.get(confinement.KIND, confinement.NAME)
    assert record == {**(stored or {}), "enabled": is_on, "untrusted_code": True, "avoid_open_hosts": True}
    assert leader.dispatcher.rounds.trust.confines == is_on
