"""The table of routes and roles."""

from aiohttp import web

from p2p.api.app import routes
from p2p.api.server.permissions import NODE, OPEN, ROLES, VIEWER, key_of
from p2p.features.on_node import ROUTES


def test_table_lists_exactly_the_routes():
    router = web.UrlDispatcher()
    router.add_routes(routes(ROUTES))
    assert {key_of(route.method, route.resource.canonical) for route in router.routes()} == set(ROLES)


def test_viewers_cannot_write():
    assert [key for key, needed in ROLES.items() if needed is VIEWER and not key.startswith("GET ")] == []


def test_no_user_can_act_as_a_node():
    of_nodes = [key for key in ROLES if key.partition(" ")[2].startswith(("/peer/", "/worker/"))]
    assert [key for key in of_nodes if ROLES[key] not in (NODE, OPEN)] == []
