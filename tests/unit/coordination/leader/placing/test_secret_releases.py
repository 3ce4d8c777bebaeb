"""A job with secrets stays off an untrusted node until their owners have released them to it."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import random

import pytest

from coordination.pools.template import template
from coordination.scheduling.secret_releases import Recipient
from coordination.scheduling.trust import Trust
from tests.unit.coordination.leader.placing.test_trust import ABLE, team  # noqa: F401
from tests.unit.coordination.pools.support import pool

RELEASE = "`p2pctl jobs secrets release --pool spot`"


class UntrustedPool:
    may_add_nodes = True

    def __init__(self, team):
        self.team = team

    def possible_nodes(self):
        return [template(pool("spot", trusted=False), self.team.dispatcher.rounds.trust).node]


@pytest.mark.parametrize(
    ("machines_pool", "secret", "command"),
    [("spot", "ann/KEY", "--pool spot"), ("spot", "/KEY", "--shared --pool spot"), ("", "ann/KEY", "--node rented")],
)
async def test_job_waits_names_the_command_and_starts_after_the_release(team, machines_pool, secret, command):
    await team.put("secret", secret, at=1)
    await team.join("rented", ABLE, pool=machines_pool)
    id = await team.send("ann", secrets=["KEY"])
    assert not await team.settle() and team.reader.job(id)["attempt"] == 0
    for text in (team.response["warnings"][0], team.why(id)):
        assert f"`p2pctl jobs secrets release {command}`" in text
    await team.put(*Recipient.of("rented", machines_pool), released_secrets=[secret.removesuffix("KEY")])
    assert await team.settle() == {"rented"}


async def test_trusted_node_still_gets_the_job_after_a_release(team):
    await team.join("own", ABLE)
    await team.put("pool", "spot", released_secrets=["ann/KEY"])
    await team.send("ann", secrets=["KEY", "OTHER"])
    assert await team.settle() == {"own"}


async def test_submission_names_the_release_only_if_the_job_has_to_wait(team):
    team.dispatcher.hooks.node_supplies.append(UntrustedPool(team))
    await team.join("own", ABLE)
    job = {"secrets": ["KEY"], "requires": {"cpus": 4}}
    await team.send("ann", **job)
    assert "warnings" not in team.response
    await team.send("ann", **job, array="1-50")
    assert RELEASE in team.response["warnings"][0]
    for other in ({"secrets": []}, {"trusted_only": True}, {"requires": {"cpus": 5}}):
        await team.send("ann", **job | other, array="1-50")
        assert RELEASE not in str(team.response), "no release would help"
    await team.put("pool", "spot", released_secrets=["ann/"])
    await team.send("ann", **job, array="1-50")
    assert "warnings" not in team.response


@pytest.mark.parametrize("seed", range(5))
def test_features_agree_with_the_rule_for_any_releases(seed):
    dice, owners = random.Random(seed), ("", "ann", "bob", "ann/x")
    paths = [f"{owner}/{name}" for owner in owners for name in ("A", "B")]
    for _ in range(200):
        secrets = {path: dice.random() < 0.2 for path in paths if dice.random() < 0.7}
        released = {
            recipient: frozenset(dice.sample([*paths, *(f"{owner}/" for owner in owners)], dice.randrange(6)))
            for recipient in (Recipient("pool", "x"), Recipient("untrusted_node", "x"))
        }
        trust = Trust(untrusted=frozenset({"x", "x-1", "y"}), secrets=secrets, released=released)
        user, names = dice.choice(owners), dice.sample(["A", "B"], dice.randrange(3))
        used = [f"{user}/{name}" if f"{user}/{name}" in secrets else f"/{name}" for name in names]
        needs = trust.of_job({"user": user, "secrets": dict(enumerate(names))})
        assert needs <= trust.of_node("own", "", frozenset())
        for node, its_pool in (("x", ""), ("x-1", "x"), ("y", "")) if set(used) <= secrets.keys() else ():
            has = released.get(Recipient.of(node, its_pool), set())
            may = all(not secrets[path] and (path in has or path[:-1] in has) for path in used)
            assert (needs <= trust.of_node(node, its_pool, frozenset())) == may
