"""Changes the versions that a name has: tags and pins, roll-backs and drops (`coordination.queue.versions`)."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, NotRequired, cast

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.field_types import ShortWord, StrictModel, Whole
from coordination.jobs.values.file_names import split_version
from coordination.queue import commands as c
from coordination.queue.versions.keeping import PIN
from coordination.queue.versions.rolling_back import RollBackPlan
from coordination.reads.files.names import FileVersion
from coordination.responses import AsOf, says
from p2p.api.routes.files.job_space import Freed, free_trees
from p2p.api.routes.files.names import READ_NAME, TAG_RULE, Tags, acting, find_version, shown, wanted_version
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server import ownership
from p2p.api.server.context import answer, context, idempotency_key
from p2p.api.server.operation import KEY, Json, flag, fresh, operation
from p2p.api.server.policy import MEMBER, Policy, Routes

routes = Routes(tag="files")

_TEXT = {"type": "string", "minLength": 1}
NAME = {"name": ("a name such as models/best", _TEXT)}
NAME_OR_VERSION = {"name": ("a name such as models/best, or one version such as models/best@3", _TEXT)}
DRY_RUN = flag("dry_run", "only show what would change")
ALLOW_EMPTY = flag("allow_empty", "also if that leaves no version of a name from which a trainer continues")
ALONE = flag("alone", "drop only this version, even if others descend from it")


class Target(StrictModel):
    """The version to return to."""

    version: Whole = Field(ge=1, le=999_999_999, description="its number; it may be a withdrawn version")


class RolledBack(RollBackPlan):
    dry_run: bool
    as_of: AsOf


class Marks(StrictModel):
    """Changes to what holds a version."""

    add: Tags = Field(default_factory=list, description="tags to add")
    remove: Annotated[list[ShortWord], Field(max_length=20)] = Field(default_factory=list, description="tags to remove")
    pinned: bool | None = Field(None, description="true: pin it; false: remove its pin; null: leave that as it is")


class MarkedVersion(TypedDict):
    version: FileVersion
    as_of: AsOf


class DroppedFiles(Freed):
    name: str
    dropped: Annotated[int, says("number of versions deleted")]
    still_needed: Annotated[int, says("number of deleted versions whose content a job or another name still needs")]
    made_from_it: NotRequired[Annotated[list[str], says("versions that came from the deleted one, as `best@4-6`")]]


@routes.post("/files/{name:.+}/rollback", Policy(MEMBER, keyed=True))
@operation(
    "rollBackFiles",
    fresh(),
    query=(DRY_RUN, ALLOW_EMPTY),
    body=Target,
    headers=(KEY,),
    example={"version": 1},
    path=NAME,
    problems=(404, 409),
)
async def roll_back(request: web.Request, body: Target) -> Json[RolledBack]:
    """Makes an earlier version the newest again. In one step, it withdraws every later version of the name and all that
    descends from them, cancels the jobs that read one of those, and rewinds the readers of `@new`. It changes only the
    names and jobs that the caller may change. Withdrawn versions stay for a day, and a roll-back to one restores it."""
    node_context = context(request)
    dispatcher = node_context.dispatcher
    name, number = _named(request)
    if number:
        raise Refused(404, f"the version belongs in the body, so the path is /files/{name}/rollback", field="name")
    await node_context.read_point(request)
    dispatcher.voters().require_upgrade("a roll-back")
    await dispatcher.trimmer.settle()
    key = ownership.scoped_key(node_context, idempotency_key(request))
    command = c.RollBack(
        dispatcher.now_ms(), name, body.version, **acting(), may_empty=ALLOW_EMPTY.of(request), key=key
    )
    if dry_run := DRY_RUN.of(request):
        plan = await dispatcher.ask(lambda reader: reader.files.roll_back(command).plan())
    else:
        plan = await dispatcher.propose(command)
        for hook in dispatcher.hooks.rolled_back:
            hook()
    as_of = node_context.as_of()
    return answer(request, {**plan, "dry_run": dry_run, "as_of": as_of}, as_of=as_of)


@routes.post("/files/{name:.+}/tags", Policy(MEMBER))
@operation(
    "tagFiles",
    fresh(),
    body=Marks,
    example={"add": ["promoted"]},
    path=READ_NAME,
    problems=(404, 409),
    beyond={"add": TAG_RULE},
)
async def mark(request: web.Request, body: Marks) -> Json[MarkedVersion]:
    """Changes the tags of a version, or its pin. Both keep it from being deleted automatically. Without `@`, it is the
    newest version."""
    node_context = context(request)
    dispatcher = node_context.dispatcher
    await node_context.read_point(request)
    dispatcher.voters().require_upgrade("a tag or a pin on a stored version")
    found = await find_version(node_context, wanted := wanted_version(request))
    add, remove = (*body.add, *[PIN] * (body.pinned is True)), (*body.remove, *[PIN] * (body.pinned is False))
    await dispatcher.propose(c.MarkVersion(dispatcher.now_ms(), found.name, found.version, add, remove, **acting()))
    marked = await dispatcher.ask(lambda reader: reader.files.find_any(wanted.name, found.version)) or found
    as_of = node_context.as_of()
    return answer(request, {"version": (await shown(node_context, [marked]))[0], "as_of": as_of}, as_of=as_of)


@routes.delete("/files/{name:.+}", Policy(MEMBER))
@operation("dropFiles", fresh(), query=(ALONE, ALLOW_EMPTY), body=Nothing, path=NAME_OR_VERSION, problems=(404, 409))
async def drop(request: web.Request, body: Nothing) -> Json[DroppedFiles]:
    """Deletes a name, or one version of it, and frees the space on all nodes. Content that a job or another name needs
    is kept. A version from which others descend needs a roll-back instead, unless it is the oldest of several."""
    node_context = context(request)
    name, version = _named(request)
    dispatcher = node_context.dispatcher
    dispatcher.check_leads()
    await dispatcher.trimmer.settle()
    roots = await dispatcher.ask(lambda reader: reader.files.roots_of(name, version))
    alone, may_empty = ALONE.of(request), ALLOW_EMPTY.of(request)
    command = c.DropFiles(
        dispatcher.now_ms(), name, version, **acting(), by_hand=True, descent=True, alone=alone, may_empty=may_empty
    )
    dropped = await dispatcher.propose(command)
    needed = set[str]()
    with suppress(Refused, OutcomeUnknown):  # the name is dropped, so losing the leadership now is not an error
        needed = await node_context.files.leader.needed_files(roots)
    freed = await free_trees(node_context, set(roots) - needed)
    still_needed = sum(root in needed for root in roots)
    result = cast(DroppedFiles, {"name": name, "dropped": dropped, "still_needed": still_needed, **freed})
    if version and (descendants := await dispatcher.ask(lambda reader: reader.files.descendants(name, version))):
        result["made_from_it"] = descendants
    return answer(request, result, as_of=node_context.as_of())


def _named(request: web.Request) -> tuple[str, int]:
    """Returns the name and version in the path. Raises Refused (404)."""
    try:
        return split_version(request.match_info["name"])
    except ValueError as error:
        raise Refused(404, str(error), field="name") from None
