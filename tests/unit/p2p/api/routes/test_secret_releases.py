"""Who may release a secret, how long a release lasts, and what an untrusted node then gets."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

import pytest

from coordination.scheduling.secret_releases import Recipient
from p2p.access import untrusted
from p2p.access.records import RecordChange
from tests.unit.p2p.api.team import team  # noqa: F401

PATH, SPOT = "/secret-releases", {"pool": "spot"}


@pytest.fixture
async def rented(team):
    await team.nodes.a.context.access.change(
        RecordChange("pool", "spot", {"name": "spot"}),
        untrusted.issuing("spot-1", "one", pool="spot"),
        untrusted.issuing("guest", "two"),
    )
    for path in ("KEY?user=ann", "OTHER?user=ann", "KEY?user=bob", "ALL?shared=1"):
        await team.do("ada", "POST", f"/secrets/{path}", {"value": "a value"})
    return team


def gets(team, node, user="ann"):
    """The secrets that an untrusted node may have."""
    job = {"user": user, "secrets": {name: name for name in ("KEY", "OTHER", "ALL")}}
    recipient = Recipient.of(node, "spot" if node == "spot-1" else None)
    return job["secrets"].keys() - team.nodes.a.dispatcher.rounds.trust.unreleased(job, recipient)


async def test_node_gets_only_what_each_owner_has_released_to_it(rented):
    assert not gets(rented, "spot-1")
    await rented.do("ann", "POST", PATH, SPOT | {"name": "KEY"})
    await rented.do("ann", "POST", "/secrets/KEY", {"value": "a new value"})
    assert gets(rented, "spot-1") == {"KEY"}
    await rented.do("ann", "POST", PATH, SPOT)
    assert gets(rented, "spot-1") == {"KEY", "OTHER"}
    assert not gets(rented, "guest") and not gets(rented, "spot-1", "bob")
    await rented.do("ada", "POST", f"{PATH}?shared=1", SPOT)
    assert (await rented.ask("ann", "POST", PATH, SPOT | {"name": "KEY", "withdraw": True})).status == 409
    await rented.do("ann", "POST", PATH, SPOT | {"withdraw": True})
    assert gets(rented, "spot-1") == {"ALL"}
    assert (await rented.do("ada", "GET", "/audit"))["records"][0]["target"] == "pool=spot withdraw=True"


async def test_release_ends_with_its_secret_its_user_and_its_machine(rented):
    await rented.do("ann", "POST", PATH, SPOT | {"name": "KEY"})
    await rented.do("ann", "POST", PATH, {"node": "guest"})
    await rented.do("bob", "POST", PATH, SPOT)
    assert len((await rented.do("ann", "GET", "/secrets"))["releases"]) == 2
    await rented.do("ann", "DELETE", "/secrets/KEY")
    await rented.do("ada", "DELETE", "/users/bob")
    await rented.nodes.a.context.access.change(untrusted.issuing("guest", "another machine"))
    assert (await rented.do("ada", "GET", "/secrets"))["releases"] == []


async def test_invalid_release_is_rejected_with_its_cause(rented):
    await rented.do("ann", "POST", "/secrets/OTHER", {"value": "a value", "trusted_only": True})
    for query, body, status, cause in [
        ("?shared=1", SPOT, 403, "only an admin"),
        ("?user=bob", SPOT, 403, "only an admin"),
        ("", {}, 422, "either pool or node"),
        ("", {"pool": "typo"}, 404, "no pool"),
        ("", {"node": "a"}, 404, "no untrusted node"),
        ("", {"node": "spot-1"}, 409, "of the pool spot"),
        ("", SPOT | {"name": "ALL"}, 404, "ann has no secret"),
        ("", SPOT | {"name": "OTHER"}, 409, "trusted-only"),
    ]:
        refused = await rented.ask("ann", "POST", PATH + query, body)
        assert refused.status == status and cause in refused.detail, refused.body
