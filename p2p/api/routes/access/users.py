"""``/users``: users, their roles and their tokens. ``/whoami`` identifies the caller."""

from __future__ import annotations

import asyncio
from typing import Annotated, Any

from aiohttp import web
from pydantic import Field

from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.http import authority
from coordination.jobs.field_types import Number, StrictModel
from p2p.access import users
from p2p.access.records import Change
from p2p.api.responses.users import IssuedToken, RemovedUser, RevokedTokens, RoleName, UserList, UserRecord, WhoAmI
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import fresh, operation
from p2p.api.server.policy import ADMIN, LOCAL, VIEWER, Policy, Routes
from p2p.api.server.security import bearer_token

routes = Routes()

NAME = {"name": ("the user's name", {"type": "string", "minLength": 1})}
TOKEN_ID = {"id": ("the token's public id", {"type": "string", "minLength": 1})}
LONGEST_SECONDS = 100 * 365 * 86_400
MOST_URLS = 10
NO_STORE = {"Cache-Control": "no-store"}
USERS = web.AppKey("users", users.Users)


class NewToken(StrictModel):
    """The options of a new token."""

    expires_seconds: Number | None = Field(
        None, gt=0, le=LONGEST_SECONDS, description="lifetime of the token; null: it does not expire"
    )


class NewUser(NewToken):
    """A new user, and the options of the first token."""

    name: Annotated[str, Field(pattern=f"^{users.NAME}$")] = Field(
        description="letters, digits and . _ @ -; it becomes the `user` of the user's jobs"
    )
    role: RoleName = Field("member", description="what the user may do")


class NewRole(StrictModel):
    """A user's new role."""

    role: RoleName = Field(description="what the user may do")


def prepare(app: web.Application, node_context: Context) -> None:
    app[USERS] = users.Users(node_context.access)


@routes.get("/whoami", Policy(VIEWER, LOCAL))
@operation("whoami", WhoAmI)
async def whoami(request: web.Request) -> web.Response:
    """Returns the caller's name and role, and when the token expires."""
    caller = CALLER.get()
    holder = users.identify(context(request).access, bearer_token(request) or "") if caller.via == "token" else None
    expires_at = holder.expires_at if holder is not None else None
    return answer(
        request, {"user": caller.name, "role": caller.role.label, "via": caller.via, "expires_at": expires_at}
    )


@routes.get("/users", Policy(ADMIN))
@operation("listUsers", fresh(UserList))
async def listing(request: web.Request) -> web.Response:
    """Lists users with their roles and the ids of their tokens."""
    as_of = await context(request).read_point(request)
    return answer(request, {"users": await request.app[USERS].listing(), "as_of": as_of}, as_of=as_of)


@routes.post("/users", Policy(ADMIN))
@operation("addUser", {201: IssuedToken}, body=NewUser, example={"name": "ann", "role": "member"}, problems=(409,))
async def add(request: web.Request, body: NewUser) -> web.Response:
    """Creates a user, and returns the user's first token. The cluster must have a token."""
    if context(request).token.current is None:
        raise Refused(409, "a cluster without a token has no users; start its nodes with --auth-token-file")
    login = await _login(context(request))
    issued = await request.app[USERS].add(body.name, body.role, body.expires_seconds)
    return answer(request, issued | login, status=201, headers=NO_STORE)


@routes.post("/users/{name}", Policy(ADMIN))
@operation("setUser", UserRecord, body=NewRole, example={"role": "viewer"}, path=NAME, problems=(404, 409))
async def set_role(request: web.Request, body: NewRole) -> web.Response:
    """Changes a user's role. The change applies to all of the user's tokens."""
    return answer(request, await request.app[USERS].set_role(request.match_info["name"], body.role))


@routes.delete("/users/{name}", Policy(ADMIN))
@operation("removeUser", RemovedUser, body=Nothing, path=NAME, problems=(404, 409))
async def remove(request: web.Request, body: Nothing) -> web.Response:
    """Deletes a user with all of the user's tokens, secrets and e-mail address. The user's jobs, files and schedules
    remain."""
    name = request.match_info["name"]
    rows = (await context(request).operations.schedules())["schedules"]
    schedules = [row["name"] for row in rows if row["schedule"]["job"].get("user") == name and row["next_due_at"]]
    secrets = await context(request).secrets.deletions_for(name)
    revoked = await request.app[USERS].remove(name, *secrets, Change(users.EMAIL, name, None))
    return answer(request, {"user": name, "revoked": revoked, "schedules": schedules})


@routes.post("/users/{name}/tokens", Policy(ADMIN))
@operation("issueToken", {201: IssuedToken}, body=NewToken, path=NAME, problems=(404, 409))
async def issue(request: web.Request, body: NewToken) -> web.Response:
    """Issues another token to a user. The user's other tokens stay valid."""
    login = await _login(context(request))
    issued = await request.app[USERS].issue(request.match_info["name"], body.expires_seconds)
    return answer(request, issued | login, status=201, headers=NO_STORE)


@routes.delete("/users/{name}/tokens", Policy(ADMIN))
@operation("revokeTokens", RevokedTokens, body=Nothing, path=NAME, problems=(404, 409))
async def revoke_all(request: web.Request, body: Nothing) -> web.Response:
    """Revokes all of a user's tokens."""
    return await _revoke(request, None)


@routes.delete("/users/{name}/tokens/{id}", Policy(ADMIN))
@operation("revokeToken", RevokedTokens, body=Nothing, path=NAME | TOKEN_ID, problems=(404, 409))
async def revoke(request: web.Request, body: Nothing) -> web.Response:
    """Revokes one token."""
    return await _revoke(request, request.match_info["id"])


async def _revoke(request: web.Request, id: str | None) -> web.Response:
    name = request.match_info["name"]
    return answer(request, {"user": name, "revoked": await request.app[USERS].revoke(name, id)})


async def _login(node_context: Context) -> dict[str, Any]:
    """The addresses and the CA of the cluster. Voters come first, because they tend to be long-lived."""
    settings = node_context.settings
    live = [row for row in node_context.nodes().values() if row.get("address") and row["state"] == "alive"]
    live.sort(key=lambda row: (row["leaving"], row["role"] == "worker", row["spot"]))
    ca = await asyncio.to_thread(settings.tls_ca.read_bytes) if settings.tls_ca else b""
    return {
        "urls": [f"{settings.scheme}://{row['address']}" for row in live[:MOST_URLS]],
        "ca_fingerprint": ",".join(authority.certificates(ca)) or None,
    }
