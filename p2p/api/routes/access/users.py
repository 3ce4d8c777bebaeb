"""``/users``: users, their roles and their tokens. ``/whoami`` identifies the caller."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Annotated, Literal, NotRequired

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.access.callers import CALLER, Role, RoleName
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import Number, StrictModel
from coordination.responses import AsOf, says
from p2p.access import users
from p2p.access.cluster_ca import cluster_ca
from p2p.access.invites import Invites
from p2p.access.records import RecordChange
from p2p.access.users import Expiry, Issued, UserRecord
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import PLAIN, Json, fresh, operation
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


class WhoAmI(TypedDict):
    """The caller of a request."""

    user: Annotated[str | None, says("verified if `via` is token or job; otherwise the P2P-User header, if any")]
    role: RoleName
    via: Annotated[
        Literal["token", "cluster", "job", "local", "anonymous"],
        says(
            "a user's token, the cluster token, a job's credential, a cluster without a token, or a read from "
            "loopback without credentials"
        ),
    ]
    expires_at: Expiry


class UserList(TypedDict):
    """All users, sorted by name."""

    users: list[UserRecord]
    as_of: AsOf


class IssuedToken(Issued):
    """A new token, and what its holder needs to log in."""

    urls: Annotated[list[str], says("live nodes that accept connections, voters first")]
    ca_fingerprint: Annotated[
        str | None,
        says(
            "`sha256:` and the digest of the CA's certificate, with commas if there are several; null without a token"
        ),
    ]


class EndedInvites(TypedDict):
    ended_invites: NotRequired[Annotated[list[str], says("the nodes whose unused invites by this user have lapsed")]]


class ChangedUser(UserRecord, EndedInvites):
    """A user with a new role."""


class RevokedTokens(EndedInvites):
    """The tokens that were revoked."""

    user: str
    revoked: Annotated[list[str], says("their ids")]


class RemovedUser(EndedInvites):
    """A user who was removed."""

    user: str
    revoked: Annotated[list[str], says("ids of the user's tokens")]
    schedules: Annotated[list[str], says("the user's schedules, which continue to submit jobs")]


class StoppedUser(TypedDict):
    """The jobs that were cancelled and the schedules that were paused for a user."""

    user: str
    cancelled: Annotated[int, says("number of jobs")]
    paused: Annotated[list[str], says("names of schedules")]
    not_paused: Annotated[dict[str, str], says("the reason for each schedule that continues, such as one of jobs.yaml")]


def prepare(app: web.Application, node_context: Context) -> None:
    app[USERS] = users.Users(node_context.access)


@routes.get("/whoami", Policy(VIEWER, LOCAL, tokenless=True))
@operation("whoami")
async def whoami(request: web.Request) -> Json[WhoAmI]:
    """Returns the caller's name and role, and when the token expires."""
    caller = CALLER.get()
    assert caller.via != "worker", "the route is not for workers"
    holder = users.identify(context(request).access, bearer_token(request) or "") if caller.via == "token" else None
    expires_at = holder.expires_at if holder is not None else None
    return answer(
        request, {"user": caller.name, "role": caller.role.label, "via": caller.via, "expires_at": expires_at}
    )


@routes.get("/users", Policy(ADMIN))
@operation("listUsers", fresh())
async def listing(request: web.Request) -> Json[UserList]:
    """Lists users with their roles and the ids of their tokens."""
    as_of = await context(request).read_point(request)
    return answer(request, {"users": await request.app[USERS].listing(), "as_of": as_of}, as_of=as_of)


@routes.post("/users", Policy(ADMIN))
@operation("addUser", {201: PLAIN}, body=NewUser, example={"name": "ann", "role": "member"}, problems=(409,))
async def add(request: web.Request, body: NewUser) -> Json[IssuedToken]:
    """Creates a user, and returns the user's first token. The cluster must have a token."""
    if context(request).token.current is None:
        raise Refused(409, "a cluster without a token has no users; start its nodes with --auth-token-file")
    urls, ca = await _login(context(request))
    issued = await request.app[USERS].add(body.name, body.role, body.expires_seconds)
    return answer(request, {**issued, "urls": urls, "ca_fingerprint": ca}, status=201, headers=NO_STORE)


@routes.post("/users/{name}", Policy(ADMIN))
@operation("setUser", body=NewRole, example={"role": "viewer"}, path=NAME, problems=(404, 409))
async def set_role(request: web.Request, body: NewRole) -> Json[ChangedUser]:
    """Changes a user's role. The change applies to all of the user's tokens, and ends the user's unused invites."""
    name = request.match_info["name"]
    stays_admin = body.role == "admin" and users.role_of(context(request).access, name) is Role.ADMIN
    async with nullcontext(dict[str, RecordChange]()) if stays_admin else _ending_invites(request) as ended:
        changed = await request.app[USERS].set_role(name, body.role, *ended.values())
    return answer(request, {**changed, **_listed(ended)})


def _ending_invites(request: web.Request) -> AbstractAsyncContextManager[dict[str, RecordChange]]:
    node = context(request)
    return Invites(node.access, node.dispatcher, node.token).ending(request.match_info["name"])


def _listed(ended: dict[str, RecordChange]) -> EndedInvites:
    return {"ended_invites": sorted(ended)} if ended else {}


@routes.delete("/users/{name}", Policy(ADMIN))
@operation("removeUser", body=Nothing, path=NAME, problems=(404, 409))
async def remove(request: web.Request, body: Nothing) -> Json[RemovedUser]:
    """Deletes a user with all of the user's tokens, secrets, unused invites and e-mail address. The user's jobs, files
    and schedules remain."""
    name = request.match_info["name"]
    schedules = await _due_schedules(context(request), name)
    secrets = await context(request).secrets.deletions_for(name)
    async with _ending_invites(request) as ended:
        revoked = await request.app[USERS].remove(
            name, *secrets, RecordChange(users.EMAIL, name, None), *ended.values()
        )
    return answer(request, {"user": name, "revoked": revoked, "schedules": schedules, **_listed(ended)})


@routes.post("/users/{name}/stop", Policy(ADMIN))
@operation("stopUser", body=Nothing, path=NAME, problems=(404, 409))
async def stop(request: web.Request, body: Nothing) -> Json[StoppedUser]:
    """Pauses the schedules and cancels the unfinished jobs of a user, who may have been removed. The credentials of the
    jobs end first, so that they submit nothing while they exit."""
    name, operations = request.match_info["name"], context(request).operations
    await request.app[USERS].cut_off_jobs(name)
    stopped = StoppedUser(user=name, cancelled=0, paused=[], not_paused={})
    for schedule in await _due_schedules(context(request), name):
        try:
            await operations.switch_schedule(schedule, False)
            stopped["paused"].append(schedule)
        except (InvalidInput, Refused) as error:
            if isinstance(error, Refused) and error.status >= 500:
                raise
            stopped["not_paused"][schedule] = error.detail
    stopped["cancelled"] = (await operations.clear(True, name))["cleared"]
    return answer(request, stopped)


async def _due_schedules(node_context: Context, user: str) -> list[str]:
    rows = (await node_context.operations.schedules())["schedules"]
    return [row["name"] for row in rows if row["schedule"]["job"].get("user") == user and row["next_due_at"]]


@routes.post("/users/{name}/tokens", Policy(ADMIN))
@operation("issueToken", {201: PLAIN}, body=NewToken, path=NAME, problems=(404, 409))
async def issue(request: web.Request, body: NewToken) -> Json[IssuedToken]:
    """Issues another token to a user. The user's other tokens stay valid."""
    urls, ca = await _login(context(request))
    issued = await request.app[USERS].issue(request.match_info["name"], body.expires_seconds)
    return answer(request, {**issued, "urls": urls, "ca_fingerprint": ca}, status=201, headers=NO_STORE)


@routes.delete("/users/{name}/tokens", Policy(ADMIN))
@operation("revokeTokens", body=Nothing, path=NAME, problems=(404, 409))
async def revoke_all(request: web.Request, body: Nothing) -> Json[RevokedTokens]:
    """Revokes all of a user's tokens, and ends the user's unused invites."""
    return await _revoke(request, None)


@routes.delete("/users/{name}/tokens/{id}", Policy(ADMIN))
@operation("revokeToken", body=Nothing, path=NAME | TOKEN_ID, problems=(404, 409))
async def revoke(request: web.Request, body: Nothing) -> Json[RevokedTokens]:
    """Revokes one token, and ends all of the user's unused invites."""
    return await _revoke(request, request.match_info["id"])


async def _revoke(request: web.Request, id: str | None) -> Json[RevokedTokens]:
    name = request.match_info["name"]
    async with _ending_invites(request) as ended:
        revoked = await request.app[USERS].revoke(name, id, *ended.values())
    return answer(request, {"user": name, "revoked": revoked, **_listed(ended)})


async def _login(node_context: Context) -> tuple[list[str], str | None]:
    """The cluster's URLs and the fingerprint of its CA. Voters come first, because they tend to be long-lived."""
    settings = node_context.settings
    live = [row for row in node_context.nodes().values() if row.get("address") and row["state"] == "alive"]
    live.sort(key=lambda row: (row["leaving"], row["role"] == "worker", row["spot"]))
    ca = await asyncio.to_thread(cluster_ca, settings, node_context.token)
    urls = [node_context.peers.url(str(row["address"]), "") for row in live[:MOST_URLS]]
    return urls, ",".join(ca) or None
