"""``/notifications``: a user's e-mail address, and the delivery of the user's notifications."""

from __future__ import annotations

from typing import Annotated, NotRequired

from aiohttp import web
from pydantic import AfterValidator, Field
from typing_extensions import TypedDict

from config import email_address
from config.submitter import MAX_CHARS
from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import StrictModel, Text
from coordination.jobs.records import JobNotification
from coordination.operations import check_text
from coordination.reads.notifications import shown
from coordination.responses import AsOf, says
from p2p.access import users
from p2p.access.records import RecordChange
from p2p.api.server import ownership
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, fresh, integer, operation, string
from p2p.api.server.policy import MEMBER, VIEWER, Policy, Routes
from p2p.features.notifications.destinations import Destinations

routes = Routes(tag="notifications")

USUAL_LIMIT = 20
USER = string("user", "the user; by default the caller; another user's needs the role admin")
LIMIT = integer("limit", "maximum number of notifications", least=1, most=1_000, default=USUAL_LIMIT)


class NewAddress(StrictModel):
    """The address for notifications of jobs that name none."""

    email: Annotated[str, AfterValidator(email_address.checked)] | None = Field(
        description="the address; null deletes the stored one"
    )
    user: Annotated[Text, Field(min_length=1, max_length=MAX_CHARS)] | None = Field(
        None, description="by default the caller; another user's needs the role admin"
    )


class UserNotifications(TypedDict):
    """The destinations and the newest notifications of one user."""

    user: str | None
    email: Annotated[str | None, says("the user's stored address")]
    destinations: Annotated[list[str], says("where notifications go if the job names no address")]
    problems: Annotated[list[str], says("why no e-mail can be sent")]
    notifications: Annotated[list[JobNotification], says("newest first")]
    as_of: NotRequired[AsOf]


@routes.get("/notifications", Policy(VIEWER))
@operation("listNotifications", fresh(), query=(USER, LIMIT, *FRESHNESS))
async def listing(request: web.Request) -> Json[UserNotifications]:
    """Returns where a user's notifications are sent, and the newest ones with the state of their delivery."""
    as_of = await context(request).read_point(request)
    report = await _report(request, _user(USER.of(request)), LIMIT.of(request))
    return answer(request, {**report, "as_of": as_of}, as_of=as_of)


@routes.post("/notifications/address", Policy(MEMBER))
@operation(
    "setNotificationAddress",
    body=NewAddress,
    example={"email": "ann@example.org", "user": "ann"},
    problems=(409,),
    beyond={
        "email": "it is a valid address, in a domain that the cluster allows",
        "user": "it has printable characters only, and is given if the caller has no name",
    },
)
async def set_address(request: web.Request, body: NewAddress) -> Json[UserNotifications]:
    """Sets or deletes a user's e-mail address."""
    if (user := _user(body.user and check_text("user", body.user))) is None:
        raise InvalidInput("user", "is required, because the caller has no name")
    if body.email is not None and (rejection := _destinations(request).rejection(body.email)):
        raise InvalidInput("email", rejection)
    await context(request).access.change(
        RecordChange(users.EMAIL, user, {"address": body.email} if body.email else None)
    )
    return answer(request, await _report(request, user, USUAL_LIMIT))


def _user(named: str | None) -> str | None:
    """Raises Refused (403)."""
    name = CALLER.get().name
    if ownership.is_restricted() and named not in (None, name):
        raise Refused(403, "the notifications of another user need the role admin", field="user")
    return named or name


def _destinations(request: web.Request) -> Destinations:
    return Destinations(context(request).settings, lambda user: context(request).access.get(users.EMAIL, user))


async def _report(request: web.Request, user: str | None, limit: int) -> UserNotifications:
    node_context, routes = context(request), _destinations(request).of(user)
    newest = await node_context.dispatcher.ask(lambda reader: reader.notifications.of_user(user or "", limit))
    return {
        "user": user,
        "email": (node_context.access.get(users.EMAIL, user or "") or {}).get("address"),
        "destinations": [destination.sink.name for destination in routes.destinations],
        "problems": routes.problems,
        "notifications": [shown(notification) for notification in newest],
    }
