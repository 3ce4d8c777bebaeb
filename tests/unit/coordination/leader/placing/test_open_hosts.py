"""On request, members' jobs and untrusted code stay off hosts on which they could leave their confinement."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.jobs.features import CLOSED_HOST, OPEN_HOST
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT
from tests.unit.coordination.leader.placing.test_trust import ABLE, UNABLE, team  # noqa: F401
from tests.unit.coordination.leader.placing.test_untrusted_code import GANG, claim, stop
from tests.unit.coordination.scheduling.virtual_cluster import box

OPEN = ABLE | {OPEN_HOST}
CLOSED = ABLE | {CLOSED_HOST}
RULES = {"enabled": True, "untrusted_code": True, "avoid_open_hosts": True}


@pytest.fixture
async def strict(team):
    await team.put("confinement", "members", **RULES)
    return team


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


@pytest.mark.parametrize("features", [OPEN, ABLE, UNABLE], ids=["open", "unchecked", "cannot confine"])
@pytest.mark.parametrize(
    "submit", [members_job, rerun, rerun_with_confine, rerun_as_array, resumed_from_untrusted_node]
)
async def test_job_waits_for_a_closed_host_and_similar_jobs_do_not(strict, submit, features):
    id = await submit(strict)
    await claim_repeatedly(strict, "ubuntu", features)
    assert "off open hosts" in strict.why(id) and "ubuntu" in strict.why(id)
    ordinary = await strict.send("ada")
    await strict.join("debian", CLOSED)
    assert [job["id"] for job in strict.sent["ubuntu"]] == [ordinary]
    assert [(job["id"], job["confined"]) for job in strict.sent["debian"]] == [(id, True)]
    assert strict.reader.job(id)["failed_attempts"] == 0


@pytest.mark.parametrize("submit", [members_job, rerun])
@pytest.mark.parametrize("change", [{"avoid_open_hosts": False}, {"enabled": False}, {"allowed": ["ubuntu"]}], ids=str)
async def test_waiting_job_starts_when_the_admin_accepts_the_risk(strict, submit, change):
    await submit(strict)
    await claim_repeatedly(strict, "ubuntu", OPEN)
    await strict.put("confinement", "members", **RULES | change)
    assert await strict.settle() == {"ubuntu"}


async def test_open_host_runs_jobs_of_members_by_default(team):
    await team.send("ann")
    assert (await claim(team, "ubuntu", features=OPEN))["confined"]


async def test_no_rank_of_a_gang_with_an_untrusted_node_starts_if_one_host_is_open(strict):
    id = await strict.send("ada", **GANG)
    await strict.join("rented", CLOSED)
    await claim_repeatedly(strict, "ubuntu", OPEN)
    assert strict.reader.job(id)["state"] == "pending"


async def test_open_host_builds_nothing_in_advance_for_untrusted_code(strict):
    await strict.start("job", "lost", spec=SPEC | {"user": "ada", "untrusted_author": "ann"})
    strict.offers = {"ubuntu": replace(box("ubuntu"), features=OPEN)}
    await strict.reclaim()
    assert not await strict.pass_time(SUSPECT)
