"""The table of routes and their policies."""

from unittest.mock import Mock

import pytest
from aiohttp import web

from p2p.api.app import build
from p2p.api.server.policy import NODE, OPEN, VIEWER
from tests.support.route_policies import ROLES, TABLE, declared_table


def test_routes_have_the_reviewed_policies():
    assert declared_table() == TABLE.read_text(), "run python -m tests.support.route_policies, and review the diff"


def test_app_is_not_built_with_a_route_without_a_role():
    async def handler(request):
        return web.Response()

    with pytest.raises(TypeError, match=r"/forgotten.*has no role"):
        build(Mock(), [[web.get("/forgotten", handler)]])


def test_viewers_cannot_write():
    assert [key for key, needed in ROLES.items() if needed is VIEWER and not key.startswith("GET ")] == []


def test_no_user_can_act_as_a_node():
    of_nodes = [key for key in ROLES if key.partition(" ")[2].startswith(("/peer/", "/worker/"))]
    assert [key for key in of_nodes if ROLES[key] not in (NODE, OPEN)] == []
