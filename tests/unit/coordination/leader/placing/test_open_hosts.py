"""Members' jobs and untrusted code stay off hosts on which they could leave their confinement."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.jobs.features import CONFINE, OPEN_HOST
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT
from tests.unit.coordination.leader.placing.test_trust import ABLE, UNABLE, team  # noqa: F401
from tests.unit.coordination.leader.placing.test_untrusted_code import GANG, claim, stop
from tests.unit.coordination.scheduling.virtual_cluster import box

OPEN, CLOSED = UNABLE | {CONFINE, OPEN_HOST}, ABLE


async def members_job(team):
    return await team.send("ann")


async def rerun(team, **fields):
    return await team.send("ada", rerun_of=await team.send("ann", requires={"cpus": 999}), **fields)


async def rerun_with_confine(team):
    return await rerun(team, confine=True)


async def rerun_as_array(team):
    return await rerun(team, array="1") + ".1"


async def resumed_from_untrusted_node(team):
    id = await team.send("ada")
    await stop(team, await claim(team, "rented", features=OPEN))
    team.claims.clear()
    team.sent.clear()
    return id


async def claim_repeatedly(team, name, features):
    """A claim returns empty if its job is held back."""
    await team.join(name, features)
    assert not await team.settle()
    if team.claims[name].done():
        await team.join(name, features)
    assert not await team.settle() and not team.claims[name].done()


@pytest.mark.parametrize("features", [OPEN, UNABLE], ids=["open", "cannot confine"])
@pytest.mark.parametrize(
    "submit", [members_job, rerun, rerun_with_confine, rerun_as_array, resumed_from_untrusted_node]
)
async def test_job_waits_for_a_closed_host_and_similar_jobs_do_not(team, submit, features):
    id = await submit(team)
    await claim_repeatedly(team, "ubuntu", features)
    assert "`p2pctl cluster confinement allow ubuntu`" in team.why(id)
    assert ("`p2pctl fleet up --apparmor`" in team.why(id)) == (features == OPEN)
    ordinary = await team.send("ada")
    await team.join("debian", CLOSED)
    assert [job["id"] for job in team.sent["ubuntu"]] == [ordinary]
    assert [(job["id"], job["confined"]) for job in team.sent["debian"]] == [(id, True)]
    assert team.reader.job(id)["failed_attempts"] == 0


@pytest.mark.parametrize("submit", [members_job, rerun, resumed_from_untrusted_node])
@pytest.mark.parametrize("change", [{"enabled": False}, {"allowed": ["ubuntu"]}], ids=str)
async def test_waiting_job_starts_when_the_admin_accepts_the_risk(team, submit, change):
    await submit(team)
    await claim_repeatedly(team, "ubuntu", OPEN)
    await team.put("confinement", "members", **{"enabled": True} | change)
    assert await team.settle() == {"ubuntu"}


@pytest.mark.parametrize("features", [OPEN, UNABLE], ids=["open", "cannot confine"])
async def test_admins_job_continues_on_any_untrusted_node(team, features):
    id = await resumed_from_untrusted_node(team)
    await claim_repeatedly(team, "ubuntu", OPEN)
    await team.put("untrusted_node", "other", digest="1")
    await team.join("other", features)
    assert [job["id"] for job in team.sent["other"]] == [id]


@pytest.mark.parametrize("submit", [members_job, rerun])
async def test_members_code_stays_off_an_open_untrusted_node_and_says_so_at_submission(team, submit):
    await team.join("rented", OPEN)
    id = await submit(team)
    assert not await team.settle() and team.reader.job(id)["attempt"] == 0
    assert "`p2pctl fleet up --apparmor`" in team.response["warnings"][-1]


@pytest.mark.parametrize(("last", "members"), [("own", {"ubuntu", "own"}), ("other", {"rented", "other"})])
async def test_gang_does_not_mix_an_open_host_with_an_untrusted_node(team, last, members):
    await team.put("untrusted_node", "other", digest="1")
    id = await team.send("ada", **GANG)
    for name in ("rented", "ubuntu"):
        await team.join(name, OPEN)
    assert not await team.settle() and "`p2pctl cluster confinement allow ubuntu`" in team.why(id)
    await team.join(last, OPEN)
    assert await team.settle() == members and team.reader.job(id)["attempt"] == 1


async def test_open_host_builds_nothing_in_advance_for_untrusted_code(team):
    await team.start("job", "lost", spec=SPEC | {"user": "ada", "untrusted_author": "ann"})
    team.offers = {"ubuntu": replace(box("ubuntu"), features=OPEN)}
    await team.reclaim()
    assert not await team.pass_time(SUSPECT)
