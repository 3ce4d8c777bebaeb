"""The table of routes and roles."""

from aiohttp import web

from p2p.api.app import routes
from p2p.api.server.permissions import ROLES, key_of


def test_table_lists_exactly_the_routes():
    router = web.UrlDispatcher()
    router.add_routes(routes())
    assert {key_of(route.method, route.resource.canonical) for route in router.routes()} == set(ROLES)
