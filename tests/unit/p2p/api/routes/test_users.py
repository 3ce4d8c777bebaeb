"""Users' tokens: storage, expiry, revocation, and the treatment of invalid ones."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import asyncio
import hashlib
import time
from types import SimpleNamespace

import aiohttp
import pytest

from p2p.access import users
from p2p.api.server import bad_tokens, open_reads
from p2p.api.server.bad_tokens import BadTokens
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import boxes
from tests.unit.p2p.api.team import Team, team  # noqa: F401

WRONG = {"Authorization": "Bearer p2p_wrong"}


def pass_time(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    monkeypatch.setattr(users, "time", SimpleNamespace(time=lambda: time.time() + seconds))


async def test_new_token_works_on_a_node_that_has_not_received_it(team: Team) -> None:
    assert team.nodes.b.context.access.all("user") == {}
    answer = await team.nodes.b.ask("GET", "/whoami", headers=team.headers("ann"))
    assert answer.body == {"user": "ann", "role": "member", "via": "token", "expires_at": None}


async def test_only_the_hash_of_a_token_is_stored(team: Team) -> None:
    token = team.tokens["ann"]
    listed = await team.do("ada", "GET", "/users")
    stored = repr((team.nodes.queue.commands, (team.nodes.b.folder / "access.json").read_text(), listed))
    assert token.removeprefix("p2p_") not in stored
    assert hashlib.sha256(token.encode()).hexdigest() in stored


async def test_expired_token_is_rejected_and_later_deleted(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    issued = await team.do("ada", "POST", "/users/ann/tokens", {"expires_seconds": 3_600})
    team.tokens["brief"] = issued["token"]
    assert (await team.do("brief", "GET", "/whoami"))["expires_at"] == issued["expires_at"]
    pass_time(monkeypatch, 3_601)
    refused = await team.ask("brief", "GET", "/jobs")
    assert (refused.status, "the token of ann expired" in refused.detail) == (401, True)
    await team.do("ann", "GET", "/jobs")
    await team.do("ada", "POST", "/users/ann/tokens")
    assert (await team.ask("ada", "DELETE", f"/users/ann/tokens/{issued['id']}")).status == 404


async def test_revoking_one_token_spares_the_others(team: Team) -> None:
    issued = await team.do("ada", "POST", "/users/ann/tokens")
    team.tokens["second"] = issued["token"]
    assert (await team.ask("ada", "DELETE", f"/users/bob/tokens/{issued['id']}")).status == 404
    await team.do("second", "GET", "/jobs")
    await team.do("ada", "DELETE", f"/users/ann/tokens/{issued['id']}")
    await team.nodes.b.context.access.refresh()
    assert [(await team.ask(who, "GET", "/jobs")).status for who in ("second", "ann")] == [401, 200]


async def test_new_user_with_an_old_name_does_not_revive_its_tokens(team: Team) -> None:
    await team.do("ada", "DELETE", "/users/ann")
    await team.do("ada", "POST", "/users", {"name": "ann"})
    await team.nodes.b.context.access.refresh()
    assert (await team.ask("ann", "GET", "/jobs")).status == 401


async def test_invalid_changes_of_users_are_rejected(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "MAX_TOKENS", 1)
    for path, body, status in (
        ("/users", {"name": "ann"}, 409),
        ("/users", {"name": "populator"}, 409),
        ("/users", {"name": "schedule nightly"}, 422),
        ("/users", {"name": "eve\n"}, 422),
        ("/users", {"name": "eve", "role": "root"}, 422),
        ("/users", {"name": "eve", "expires_seconds": 0}, 422),
        ("/users/eve", {"role": "admin"}, 404),
        ("/users/eve/tokens", {}, 404),
        ("/users/ann/tokens", {}, 409),
    ):
        assert (await team.ask("ada", "POST", path, body)).status == status, (path, body)


async def test_cluster_without_a_token_has_no_users(tmp_path) -> None:
    async with boxes(tmp_path, "a") as nodes:
        await nodes.elect(nodes.a)
        refused = await nodes.a.ask("POST", "/users", {"name": "ann"})
        assert (refused.status, "--auth-token-file" in refused.detail) == (409, True)
        assert (await nodes.a.ask("GET", "/whoami", headers=WRONG)).body["via"] == "local"


@pytest.mark.parametrize("cause", ["revoked", "expired"])
async def test_open_stream_is_closed_with_its_token(team: Team, monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    monkeypatch.setattr(open_reads, "CHECK_SECONDS", 0.01)
    team.tokens["ann"] = (await team.do("ada", "POST", "/users/ann/tokens", {"expires_seconds": 3_600}))["token"]
    url = f"http://{team.nodes.b.address}/events"
    async with (
        aiohttp.ClientSession() as session,
        session.get(url, headers=team.headers("ann")) as anns,
        session.get(url, headers=team.headers("bob")) as bobs,
    ):
        assert (anns.status, bobs.status) == (200, 200)
        if cause == "revoked":
            await team.do("ada", "DELETE", "/users/ann/tokens")
            await team.nodes.b.context.access.refresh()
        else:
            pass_time(monkeypatch, 3_601)
        with pytest.raises(aiohttp.ClientPayloadError):
            await asyncio.wait_for(anns.read(), HUNG)
        job = await team.submit("bob")
        await bobs.content.readuntil(job.encode())


async def test_given_token_counts_on_loopback(team: Team) -> None:
    node = team.nodes.b
    assert (await node.ask("GET", "/whoami")).body["via"] == "anonymous"
    assert (await node.ask("GET", "/whoami", headers=WRONG)).status == 401
    assert (await node.ask("GET", "/health", headers=WRONG)).status == 200


async def test_delayed_rejection_does_not_delay_a_valid_token(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    waiting, release = asyncio.Event(), asyncio.Event()

    async def sleep(seconds: float) -> None:
        waiting.set()
        await release.wait()

    monkeypatch.setattr(bad_tokens, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(bad_tokens, "MAX_DELAYED", 1)
    node = team.nodes.b
    for _ in range(bad_tokens.FREE_FAILURES):
        assert (await node.ask("GET", "/jobs", headers=WRONG)).status == 401
    delayed = asyncio.create_task(node.ask("GET", "/jobs", headers=WRONG))
    await asyncio.wait_for(waiting.wait(), HUNG)
    assert (await node.ask("GET", "/jobs", headers=WRONG)).status == 429
    await team.submit("ann")
    await team.submit("cluster")
    release.set()
    assert (await delayed).status == 401


def test_delay_grows_per_address_and_is_forgotten() -> None:
    now = [0.0]
    failures = BadTokens(lambda: now[0])
    assert [failures.note("x") for _ in range(12)] == [0] * 5 + [0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]
    assert failures.note("y") == 0
    now[0] += bad_tokens.FORGET_SECONDS
    assert failures.note("x") == 0
    for n in range(2 * bad_tokens.MAX_ADDRESSES):
        failures.note(str(n))
    assert len(failures._failures) == bad_tokens.MAX_ADDRESSES


@pytest.mark.parametrize("name", ["ann", "Ann"])
async def test_existing_name_is_rejected_in_any_case(team: Team, name: str) -> None:
    refused = await team.ask("ada", "POST", "/users", {"name": name})
    assert (refused.status, "`p2pctl cluster users token ann`" in refused.detail) == (409, True)
