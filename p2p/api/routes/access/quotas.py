"""``/quotas``: limits on the GPUs, CPUs and jobs that each user may have in progress."""

from __future__ import annotations

from typing import Annotated, Literal

from aiohttp import web
from pydantic import Field

from config.submitter import MAX_CHARS
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import Number, StrictModel, Text, Whole
from coordination.leader.permissions import quota_rules
from coordination.leader.permissions.quota_rules import QuotaList
from coordination.operations import check_text
from coordination.scheduling.quotas import DEFAULT, KIND
from p2p.access.records import RecordChange
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, fresh, operation
from p2p.api.server.policy import ADMIN, VIEWER, Policy, Routes

routes = Routes()

USER = {"user": (f"the user's name, or `{DEFAULT}` for the default", {"type": "string", "minLength": 1})}
MOST = 1_000_000_000
Unlimited = Literal["unlimited"]
Amount = Annotated[Number, Field(ge=0, le=MOST)] | Unlimited | None


class NewQuota(StrictModel):
    """The limits to change. Those that are absent or null stay as they are, and `unlimited` overrides the default."""

    user: Text = Field(
        min_length=1, max_length=MAX_CHARS, description=f"the user's name, or `{DEFAULT}` for everyone's default"
    )
    gpus: Amount = Field(None, description="maximum number of GPUs; a fraction of a GPU counts as that fraction")
    cpus: Amount = Field(None, description="maximum number of cores")
    jobs: Annotated[Whole, Field(ge=0, le=MOST)] | Unlimited | None = Field(
        None, description="maximum number of jobs in progress; a gang is one job"
    )


@routes.get("/quotas", Policy(VIEWER))
@operation("listQuotas", fresh())
async def listing(request: web.Request) -> Json[QuotaList]:
    """Lists quotas with each user's current usage."""
    as_of = await context(request).read_point(request)
    return answer(request, {**_report(request), "as_of": as_of}, as_of=as_of)


@routes.post("/quotas", Policy(ADMIN))
@operation(
    "setQuota",
    body=NewQuota,
    example={"user": "ann", "gpus": 4},
    problems=(409,),
    beyond={"(body)": "it has at least one limit", "user": "it has printable characters only"},
)
async def put(request: web.Request, body: NewQuota) -> Json[QuotaList]:
    """Sets limits of a user's quota or of the default, and returns all quotas. Running jobs continue."""
    access, user = context(request).access, check_text("user", body.user)
    limits = body.model_dump(exclude={"user"}, exclude_none=True)
    if not limits:
        raise InvalidInput("(body)", "must have at least one of gpus, cpus and jobs")
    before = (await access.stored(KIND, user)).get(user)
    await access.change(RecordChange(KIND, user, {**(before or {}), **limits}, expected=before))
    report, known = _report(request), access.all("user")
    is_active = any(row["user"] == user and row["usage"]["jobs"] for row in report["users"])
    if known and user != DEFAULT and user not in known and not is_active:
        report["warning"] = f"there is no user {user}; the quota applies to any job that has this name as its user"
    return answer(request, report)


@routes.delete("/quotas/{user:.+}", Policy(ADMIN))
@operation("clearQuota", body=Nothing, path=USER, problems=(404, 409))
async def clear(request: web.Request, body: Nothing) -> Json[QuotaList]:
    """Deletes a user's quota, so that the default applies, or deletes the default. Returns all quotas."""
    access, user = context(request).access, request.match_info["user"]
    if not await access.stored(KIND, user):
        missing = "there is no default quota" if user == DEFAULT else f"no quota is set for {user[:MAX_CHARS]!r}"
        raise Refused(404, missing, field="user")
    await access.change(RecordChange(KIND, user, None))
    return answer(request, _report(request))


def _report(request: web.Request) -> QuotaList:
    dispatcher = context(request).dispatcher
    dispatcher.check_leads()
    return quota_rules.report(dispatcher.rounds.planner)
