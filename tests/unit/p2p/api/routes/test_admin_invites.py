"""An admin's unused invites end with that admin's access."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import pytest

from coordination.access.callers import CALLER, Caller, Role
from coordination.errors import Refused
from p2p.access.invites import Invites
from tests.unit.p2p.api.team import team  # noqa: F401


@pytest.fixture
async def invites(team):
    node = team.nodes.a.context
    return Invites(node.access, node.dispatcher, node.token)


async def invite(invites, node, by, via="token"):
    before = CALLER.set(Caller(by, Role.ADMIN, via))
    try:
        return (await invites.create(node, 3600, {"root": "5f" * 32, "size": 1}, {}, trusted=True))[1]
    finally:
        CALLER.reset(before)


@pytest.mark.parametrize(
    "requests",
    [
        [("DELETE", "/users/ada/tokens")],
        [("DELETE", "/users/ada/tokens/{id}")],
        [("POST", "/users/ada", {"role": "member"}), ("POST", "/users/ada", {"role": "admin"})],
        [("DELETE", "/users/ada"), ("POST", "/users", {"name": "ada", "role": "admin"})],
    ],
    ids=["revoked", "one token revoked", "demoted and promoted", "removed and added"],
)
async def test_invite_ends_permanently_with_the_access_of_its_creator(team, invites, requests):
    await team.do("cluster", "POST", "/users", {"name": "eve", "role": "admin"})
    id = (await team.do("cluster", "POST", "/users/ada/tokens", {}))["id"]
    token = await invite(invites, "gpu-1", "ada")
    await invites.use(await invites.find(await invite(invites, "joined", "ada")), "10.0.0.1")
    others = [await invite(invites, "gpu-2", "eve"), await invite(invites, "gpu-3", "ada", "cluster")]
    responses = [await team.do("cluster", method, path.format(id=id), *body) for method, path, *body in requests]
    with pytest.raises(Refused, match="the invite for gpu-1 has lapsed"):
        await invites.find(token)
    assert responses[0]["ended_invites"] == ["gpu-1"]
    assert [(await invites.find(other)).record["node"] for other in others] == ["gpu-2", "gpu-3"]
    assert len((await team.do("cluster", "GET", "/files"))["files"]) == 2, "the release of each open invite"


async def test_request_that_takes_nothing_from_an_admin_ends_no_invite(team, invites):
    token = await invite(invites, "gpu-1", "ada")
    assert (await team.ask("cluster", "DELETE", "/users/ada/tokens/typo")).status == 404
    await team.do("cluster", "POST", "/users/ada", {"role": "admin"})
    await invites.find(token)
