"""A route's policy: the role that it needs, the node that serves it, its deadline, and how it is audited.

Each route declares its policy beside its handler: ``@routes.get("/nodes", Policy(VIEWER, PAGE))``. The middleware in
`p2p.api.app` applies it. Handlers check ownership in addition (`p2p.api.server.ownership`).

``tests/support/route_policies.txt`` lists all policies for review, and a test fails if a route differs from it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, IntEnum
from typing import Any, Literal

from aiohttp import web
from aiohttp.typedefs import Handler

from coordination.access.callers import Role


class Permission(IntEnum):
    """The least that a caller needs. It can be compared with a `Role`."""

    OPEN = 0  # no credentials
    VIEWER = Role.VIEWER
    MEMBER = Role.MEMBER
    ADMIN = Role.ADMIN
    NODE = Role.ADMIN + 1  # the cluster token: these routes act as a node, or return the secrets of jobs

    @property
    def label(self) -> str:
        return {Permission.OPEN: "none", Permission.NODE: "cluster token"}.get(self, self.name.lower())


class HandlerPlace(Enum):
    """Where a handler runs (`p2p.api.server.forward`)."""

    LEADER = "leader"
    PAGE = "page"  # on the leader if it responds quickly, or else on a node with a copy of the queue
    LOCAL = "local"  # on the receiving node, which may itself contact the node that has the data


OPEN, VIEWER, MEMBER, ADMIN, NODE = Permission
LEADER, PAGE, LOCAL = HandlerPlace


@dataclass(frozen=True, slots=True)
class Policy:
    """How the server treats the requests of one route. HEAD has the policy of GET."""

    role: Permission
    place: HandlerPlace = LEADER
    _: KW_ONLY
    extra_seconds: float = 0.0  # how long the leader's response may take beyond the deadline
    keyed: bool = False  # the queue deduplicates the write by its idempotency key, so it may be sent twice
    awaits_deposed: bool = False  # wait for a deposed leader: one that an admin command deposes still responds to it
    needs_copy: bool = True  # if false, a node without a copy of the queue serves the page when no other node does
    check: Callable[[web.Request], Awaitable[None]] | None = None  # runs on every node that the request passes
    # Where the audit log finds the objects of a write. None leaves the write out, as for each step of an upload.
    audit: Literal["request", "response"] | None = "request"
    held: bool = False  # a long poll or a transfer, whose duration says nothing about this node's latency
    # A body may be raw bytes, except in a DELETE, for every path that starts like this one up to its first {.
    accepts_bytes: bool = False
    lenient_json: bool = False  # the body contains JSON that a job wrote, so duplicate keys are no error
    for_workers: bool = False  # an untrusted node may call it, so the handler must limit a caller via ``worker``
    tokenless: bool = False  # a status page: the node's own account and root may read it without the cluster's token


UNKNOWN = Policy(VIEWER, LOCAL, tokenless=True)  # any user may learn that a path or method does not exist
_POLICY, _TAG = "policy", "tag"


class Routes(list[web.RouteDef]):
    """The routes of a module. Its methods are decorators, like those of aiohttp's `RouteTableDef`.

    `tag` groups them in OpenAPI, and is the module's name by default. Client generators name a package after it, so a
    module that is renamed must keep its tag.
    """

    def __init__(self, *, tag: str = "") -> None:
        super().__init__()
        self._tag = tag

    def route(self, method: str, path: str, policy: Policy, **options: Any) -> Callable[[Handler], Handler]:
        def add(handler: Handler) -> Handler:
            assert not hasattr(handler, _POLICY), "a handler serves one route"
            setattr(handler, _POLICY, policy)
            setattr(handler, _TAG, self._tag or handler.__module__.rpartition(".")[2])
            self.append(web.RouteDef(method, path, handler, options))
            return handler

        return add

    def get(self, path: str, policy: Policy, *, allow_head: bool = True) -> Callable[[Handler], Handler]:
        return self.route("GET", path, policy, allow_head=allow_head)

    def post(self, path: str, policy: Policy) -> Callable[[Handler], Handler]:
        return self.route("POST", path, policy)

    def delete(self, path: str, policy: Policy) -> Callable[[Handler], Handler]:
        return self.route("DELETE", path, policy)


def policy_of(route: web.RouteDef | web.AbstractRoute) -> Policy:
    """Raises TypeError for a route that was not declared through `Routes`."""
    policy = getattr(route.handler, _POLICY, None)
    if not isinstance(policy, Policy):
        raise TypeError(f"{route} has no role; declare it with Routes and a Policy")
    return policy


def tag_of(route: web.RouteDef | web.AbstractRoute) -> str:
    return str(getattr(route.handler, _TAG))


def policy_for(request: web.Request) -> Policy:
    route = request.match_info.route
    return UNKNOWN if route.resource is None else policy_of(route)
