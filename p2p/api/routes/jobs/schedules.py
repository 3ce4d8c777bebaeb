"""``/schedules``: recurring jobs. Those of jobs.yaml are shown here, but can only be changed in that file."""

from __future__ import annotations

from typing import Any

from aiohttp import web
from pydantic import Field

from coordination.errors import InvalidInput
from coordination.jobs.field_types import ShortWord
from coordination.jobs.schedules import Schedule, ScheduleRecord
from coordination.operation_results import Dropped, Schedules
from coordination.responses import AsOf
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server import new_fields, ownership
from p2p.api.server.bodies import read_object
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, Link, fresh, operation
from p2p.api.server.policy import MEMBER, VIEWER, Policy, Routes

routes = Routes()

NAME = {"name": ("the schedule's name", {"type": "string", "minLength": 1})}


class NamedSchedule(Schedule):
    """A recurring job with its name."""

    name: ShortWord = Field(description="name of the schedule; an existing one is replaced")


class ScheduleList(Schedules):
    as_of: AsOf


@routes.get("/schedules", Policy(VIEWER))
@operation("listSchedules", fresh(), query=FRESHNESS)
async def listing(request: web.Request) -> Json[ScheduleList]:
    """Lists schedules by name, with their next and last runs."""
    as_of = await context(request).read_point(request)
    return answer(request, {**await context(request).operations.schedules(), "as_of": as_of}, as_of=as_of)


@routes.get("/schedules/{name}", Policy(VIEWER))
@operation("getSchedule", fresh(), query=FRESHNESS, path=NAME, problems=(404,))
async def one(request: web.Request) -> Json[ScheduleRecord]:
    """Returns one schedule."""
    as_of = await context(request).read_point(request)
    schedule = await context(request).operations.schedule(request.match_info["name"])
    return answer(request, {**schedule, "as_of": as_of}, as_of=as_of)


@routes.post("/schedules", Policy(MEMBER, check=new_fields.check_jobs))
@operation(
    "putSchedule",
    fresh(),
    reads=NamedSchedule,
    example={
        "name": "nightly",
        "cron": "30 3 * * *",
        "timezone": "Europe/Berlin",
        "job": {"command": ["make", "report"]},
    },
    problems=(409,),
    links=tuple(Link(to=to, parameters={"name": "$response.body#/name"}) for to in ("getSchedule", "dropSchedule")),
    beyond={
        "job": "as for POST /jobs; not_before and depends_on are not given",
        "cron": "it is valid, and is due at some time",
        "timezone": "the time zone exists",
        "overlap": "it is false if the job has a unique_key",
    },
)
async def put(request: web.Request) -> Json[ScheduleRecord]:
    """Creates or replaces a schedule. With a user's token, the schedule and its runs belong to that user."""
    body: dict[str, Any] = await read_object(request)
    if "name" not in body:
        raise InvalidInput("name", "is required")
    name = body.pop("name")
    await _check_owner(request, name, creates=isinstance(name, str) and name.isprintable())
    if "job" in body:
        body["job"] = ownership.own_job(context(request), body["job"], "job")
    schedule = await context(request).operations.put_schedule(name, **{str(key): value for key, value in body.items()})
    return answer(request, schedule, as_of=context(request).as_of())


@routes.post("/schedules/{name}/{verb:pause|resume}", Policy(MEMBER))
@operation(
    "{verb}Schedule",
    fresh(),
    body=Nothing,
    path=NAME,
    problems=(404, 409),
    verbs={
        "pause": "Pauses a schedule until it is resumed. Jobs that it already submitted continue.",
        "resume": "Resumes a schedule from its next due time.",
    },
)
async def switch(request: web.Request, body: Nothing) -> Json[ScheduleRecord]:
    """Changes only `enabled`. Responds with 404 for an unknown schedule, and 409 for one from jobs.yaml."""
    await _check_owner(request, request.match_info["name"])
    enabled = request.match_info["verb"] == "resume"
    schedule = await context(request).operations.switch_schedule(request.match_info["name"], enabled)
    return answer(request, schedule, as_of=context(request).as_of())


@routes.delete("/schedules/{name}", Policy(MEMBER))
@operation("dropSchedule", body=Nothing, path=NAME, problems=(404, 409))
async def drop(request: web.Request, body: Nothing) -> Json[Dropped]:
    """Deletes a schedule, but not the jobs that it submitted. Responds with 404 for an unknown schedule, and 409 for
    one from jobs.yaml."""
    await _check_owner(request, request.match_info["name"])
    return answer(request, await context(request).operations.drop_schedule(request.match_info["name"]))


async def _check_owner(request: web.Request, name: Any, *, creates: bool = False) -> None:
    """Raises Refused (403) unless the caller may change the schedule of this name, or create it."""
    if ownership.is_restricted():
        for row in (await context(request).operations.schedules())["schedules"]:
            if row["name"] == name:
                ownership.check_owner(f"schedule {name}", row["schedule"]["job"].get("user"), field="name")
                return
        if creates:
            await ownership.check_new_name(context(request), name)
