"""Tokens that are newer than a node's copy of the access records, while the leader changes."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import asyncio
import secrets

import pytest

from coordination.errors import Refused
from p2p.access import untrusted, users
from p2p.api.server import new_tokens
from tests.unit.p2p.api.team import Team, team  # noqa: F401

LONG = {"X_P2P_Deadline_Ms": "600000"}


async def add_worker(team: Team, credential: str) -> None:
    team.tokens["worker"] = credential
    await team.nodes.a.context.access.change(untrusted.issuing("rented", credential))


def lose_majority(team: Team) -> None:
    """The leader has been replaced, and does not know it yet."""

    async def unconfirmed() -> int:
        raise Refused(503, "this node does not lead")

    object.__setattr__(team.nodes.a.context, "read_index", unconfirmed)


async def test_new_token_waits_for_the_next_leader(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(new_tokens, "LONGEST_SECONDS", 600)
    team.nodes.depose()
    asking = asyncio.create_task(team.ask("ann", "GET", "/whoami", **LONG))
    while not team.nodes.a.answered and not asking.done():  # the former leader rejects the request for its records
        await asyncio.sleep(0)
    await team.nodes.elect(team.nodes.b)
    assert (await asking).body["user"] == "ann"


@pytest.mark.parametrize("trouble", [lambda team: team.nodes.depose(), lose_majority])
async def test_unknown_token_is_not_called_invalid_without_a_leader(team: Team, trouble) -> None:
    team.tokens["newer"] = users.PREFIX + secrets.token_hex(32)
    assert (await team.ask("newer", "GET", "/whoami")).status == 401
    trouble(team)
    for node in (team.nodes.a, team.nodes.b):
        answer = await node.ask("GET", "/whoami", headers=team.headers("newer") | {"X-P2P-Deadline-Ms": "50"})
        assert (answer.status, "cannot be verified" in answer.detail) == (503, True)


@pytest.mark.parametrize("secret", [secrets.token_urlsafe(32), secrets.token_hex(32)], ids=["invited", "pool"])
async def test_new_credential_of_a_worker_is_not_called_ended_without_a_leader(team: Team, secret: str) -> None:
    await add_worker(team, untrusted.PREFIX + secret)
    team.nodes.depose()
    assert (await team.ask("worker", "GET", "/peer/access?own=1", **LONG)).status == 503
    await team.nodes.elect(team.nodes.a)
    assert (await team.ask("worker", "GET", "/peer/access?own=1")).status == 200


async def test_token_that_is_known_to_be_wrong_is_rejected_without_a_leader(team: Team) -> None:
    await team.do("ada", "DELETE", "/users/ann/tokens")
    await team.nodes.b.context.access.refresh()
    team.nodes.depose()
    team.tokens |= {"cut": team.tokens["bob"][:-1], "other": "x" * 68, "worker": untrusted.PREFIX + "x"}
    for who in ("ann", "cut", "other", "worker"):
        assert (await team.ask(who, "GET", "/whoami", **LONG)).status == 401, who


async def test_only_a_limited_number_of_requests_wait_for_a_leader(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(new_tokens, "LONGEST_SECONDS", 600)
    monkeypatch.setattr(new_tokens, "MAX_WAITING", 0)
    team.nodes.depose()
    assert (await team.ask("ann", "GET", "/whoami", **LONG)).status == 503
    await team.nodes.elect(team.nodes.a)
    assert (await team.ask("ann", "GET", "/whoami")).status == 200


async def test_deposed_leader_does_not_call_an_unknown_invite_invalid(team: Team) -> None:
    headers = {"P2P-Join-Token": "p2pjoin_" + secrets.token_urlsafe(32)}
    assert (await team.nodes.b.ask("GET", "/join", headers=headers)).status == 401
    lose_majority(team)
    assert (await team.nodes.a.ask("GET", "/join", headers=headers | {"X-P2P-Deadline-Ms": "50"})).status == 503
