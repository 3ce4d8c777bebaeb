"""With whom a service can be shared, and who may then connect."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from p2p.api.routes.jobs import ports
from tests.unit.p2p.api.team import Team, team  # noqa: F401

WEB = {"command": ["true"], "service": True, "name": "web", "port": 8000}


async def may_connect(team: Team, who: str, job: str, port: object = 8000) -> bool:
    """The job does not run, so a permitted connection gets 404."""
    status = (await team.ask(who, "GET", f"/ports/b/{job}/1/{port}/{'a' * 16}")).status
    assert status in (403, 404)
    return status == 404


async def test_only_the_named_members_reach_only_the_declared_port(team: Team) -> None:
    team.tokens["eve"] = (await team.do("ada", "POST", "/users", {"name": "eve"}))["token"]
    for share, allowed in (("bob,vic", {"bob"}), ("members", {"bob", "eve"}), ([], set())):
        job = await team.submit("ann", **WEB, share=share)
        assert {who for who in ("bob", "eve", "vic") if await may_connect(team, who, job)} == allowed
        assert [await may_connect(team, who, job, 8001) for who in ("ann", "bob")] == [True, False]
        await team.do("ann", "POST", f"/jobs/{job}/cancel")
        assert not await may_connect(team, "bob", job)


async def test_new_user_does_not_inherit_the_share_of_a_removed_namesake(team: Team) -> None:
    named, everyone = [await team.submit("ann", **WEB | {"name": name}, share=[name]) for name in ("bob", "members")]
    await team.do("ada", "DELETE", "/users/bob")
    team.tokens["bob"] = (await team.do("ada", "POST", "/users", {"name": "bob"}))["token"]
    assert [await may_connect(team, "bob", job) for job in (named, everyone)] == [False, True]


async def test_connections_of_a_user_are_audited_once_an_hour(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    job = await team.submit("ann", **WEB, share="bob")
    monkeypatch.setattr(ports.audit, "record_entry", recorded := AsyncMock())
    for now, records in ((0, 1), (3_599, 1), (3_600, 2)):
        monkeypatch.setattr(ports, "time", Mock(time=Mock(return_value=now)))
        assert await may_connect(team, "bob", job) and recorded.await_count == records


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"share": "bob,Bop"}, "there is no user 'Bop'; did you mean bob?"),
        ({"share": "everyone"}, "write members for all members"),
        ({"share": "members"}, "also the name of a user"),
        ({"share": "bob", "port": None}, "needs a port"),
        ({"share": "bob", "port": None, "service": False, "interactive": True}, "only a service"),
    ],
)
async def test_share_that_cannot_work_is_rejected(team: Team, changes: dict, message: str) -> None:
    await team.do("ada", "POST", "/users", {"name": "members"})
    job = WEB | changes
    for path, body in (("/jobs", job), ("/schedules", {"name": "s", "cron": "@daily", "job": job})):
        refused = await team.ask("ann", "POST", path, body)
        assert (refused.status, message in refused.detail) == (422, True), refused.body


async def test_viewer_and_notebook_get_a_warning(team: Team) -> None:
    job = WEB | {"command": ["sh", "-c", "jupyter lab --port 8000"], "share": ["vic"]}
    viewer, notebook = (await team.do("ann", "POST", "/jobs", job))["warnings"]
    assert "vic is a viewer" in viewer and "jupyter runs any code as the service's owner" in notebook
