"""The reviewed table of routes and their policies, which is `route_policies.txt`.

After you add or change a route, run ``python -m tests.support.route_policies``, and review the table's diff.
"""

import dataclasses
import re
from pathlib import Path

from aiohttp import web

from p2p.api.app import routes
from p2p.api.server.operation import operation_of
from p2p.api.server.policy import Permission, policy_of, tag_of
from p2p.features.on_node import ROUTES

TABLE = Path(__file__).with_suffix(".txt")
ROLES = {f"{row[0]} {row[1]}": Permission[row[2]] for row in map(str.split, TABLE.read_text().splitlines())}
TOKENLESS = {" ".join(row[:2]) for row in map(str.split, TABLE.read_text().splitlines()) if "tokenless=True" in row}
INTERNAL = ("/enter/", "/peer/", "/ports/", "/trees")  # only nodes and p2pctl use these, so OpenAPI omits them
# A value for each parameter with a pattern, by the start of the route.
_VERBS = {"/pools": "pause", "/jobs": "cancel", "/nodes": "drain", "/daemons": "stop", "/schedules": "pause"}


def harmless_request(route: str) -> tuple[str, str, dict[str, str]]:
    """A method, path and headers that are invalid in the query and the content type, so that they have no effect."""
    method, template = route.split()
    verb = next((verb for start, verb in _VERBS.items() if template.startswith(start)), "x")
    path = re.sub(r"\{\w+\}", "1", template.replace("{verb}", verb).replace("{target}", "all"))
    return method.replace("*", "POST"), f"{path}?no=1", {"Content-Type": "text/plain"}


def declared_table() -> str:
    """One line for each route: method, path, role, place, OpenAPI tag (- if it is internal), and other options."""
    router = web.UrlDispatcher()
    router.add_routes(routes(ROUTES))
    lines = []
    for route in sorted(router.routes(), key=lambda route: (route.resource.canonical, route.method)):
        policy = policy_of(route)
        options = [
            f"{field.name}={getattr(value, '__name__', value)}"
            for field in dataclasses.fields(policy)
            if field.kw_only and (value := getattr(policy, field.name)) != field.default
        ]
        if route.method != "HEAD":
            start = f"{route.method:6} {route.resource.canonical:52} {policy.role.name:6} {policy.place.name:6}"
            tag = tag_of(route) if operation_of(route.handler) else "-"
            lines.append(" ".join([start, f"{tag:13}", *options]).rstrip() + "\n")
    return "".join(lines)


if __name__ == "__main__":
    TABLE.write_text(declared_table())
