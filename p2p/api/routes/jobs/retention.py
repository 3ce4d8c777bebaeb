"""``/retention``: pin jobs against automatic deletion, and record that their outputs were fetched."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from aiohttp import web
from pydantic import Field, StrictBool
from typing_extensions import TypedDict

from coordination.jobs.field_types import StrictModel, Text
from coordination.queue.tables.kept_jobs import FETCHED, PIN, UNPIN
from coordination.responses import says
from p2p.api.server import ownership
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import MEMBER, Policy, Routes

routes = Routes()
MOST_IDS = 1_000
EXAMPLE = {"ids": ["1m85kfb2b77y6kh4qe0b0"]}


class FetchedBody(StrictModel):
    """The jobs whose final results were downloaded completely."""

    ids: Annotated[list[Text], Field(max_length=MOST_IDS, description="ids of jobs or runs of arrays")]
    part: Literal["all", "outputs", "checkpoints"] = Field(
        default="all", description="what was downloaded; a job counts as fetched after `all`, or after both other parts"
    )


class KeepBody(StrictModel):
    """The jobs to pin or unpin."""

    ids: Annotated[list[Text], Field(max_length=MOST_IDS, description="ids of jobs, arrays or their runs")]
    pinned: StrictBool = Field(default=True, description="false removes the pins")


class MarkedJobs(TypedDict):
    """The result of pinning jobs or of recording a fetch."""

    ids: Annotated[list[str], says("the jobs and arrays that were found")]
    unknown: Annotated[list[str], says("the ids that were not found")]
    of_others: NotRequired[Annotated[list[str], says("other users' jobs, for which the fetch was not recorded")]]


@routes.post("/retention/keep", Policy(MEMBER))
@operation("keepJobs", body=KeepBody, example=EXAMPLE, problems=(409,))
async def keep(request: web.Request, body: KeepBody) -> Json[MarkedJobs]:
    """Pins jobs or arrays, so that their records, files and logs are never deleted automatically."""
    await ownership.check_jobs(context(request), body.ids, field="ids")
    found = await context(request).dispatcher.retention.mark(body.ids, PIN if body.pinned else UNPIN)
    return answer(request, _marked(body.ids, found))


@routes.post("/retention/fetched", Policy(MEMBER))
@operation("recordFetch", body=FetchedBody, example=EXAMPLE, problems=(409,))
async def fetched(request: web.Request, body: FetchedBody) -> Json[MarkedJobs]:
    """Records that the results of jobs were fetched. They may then be deleted when space is needed. A member's
    fetch of another user's job is not recorded, because the owner may still need the results."""
    retention = context(request).dispatcher.retention
    others = await ownership.jobs_of_others(context(request), body.ids)
    ids = [id for id in body.ids if id not in others]
    found = await (retention.mark(ids, FETCHED) if body.part == "all" else retention.record_part(ids, body.part))
    return answer(request, {**_marked(ids, found), "of_others": others} if others else _marked(ids, found))


def _marked(ids: list[str], found: list[str]) -> MarkedJobs:
    return {"ids": found, "unknown": sorted(set(ids) - set(found))}
