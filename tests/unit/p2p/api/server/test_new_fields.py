"""A node rejects a job with a new field on behalf of a leader of the previous release."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
import pytest

from coordination.jobs import fields
from coordination.releases import PREVIOUS_LEVEL
from p2p.api.server import new_fields
from tests.unit.p2p.api.team import team  # noqa: F401

NEW, PLAIN = {"command": ["true"], "stdin": "x"}, {"command": ["true"]}


@pytest.mark.parametrize(
    ("path", "body"),
    [("/jobs", NEW), ("/jobs", {"jobs": [PLAIN, NEW]}), ("/schedules", {"name": "s", "cron": "@daily", "job": NEW})],
)
async def test_new_field_is_not_forwarded_to_a_leader_of_the_previous_release(team, monkeypatch, path, body):
    monkeypatch.setattr(fields, "NEW", frozenset({"stdin"}))
    assert (await team.ask("ada", "POST", path, body)).status < 300
    monkeypatch.setattr(new_fields, "is_below", lambda cluster, node, level: node == "a" and level > PREVIOUS_LEVEL)
    monkeypatch.setattr(new_fields, "voters_below", lambda cluster, level: ["a", "c"])
    refused = await team.ask("ada", "POST", path, body)
    message = "the field `stdin` can be used once every voter is upgraded; upgrade these from 0.6.0: a, c"
    assert (refused.status, refused.detail) == (409, message)
    assert (await team.ask("ada", "POST", "/jobs", PLAIN)).status < 300
    assert (await team.ask("ada", "POST", "/jobs", {"jobs": [7]})).status == 422
