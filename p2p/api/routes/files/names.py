"""``/files``: named, versioned files. A tree must be uploaded before it is named, as ``p2pctl files put`` does."""

from __future__ import annotations

from typing import Annotated, Any, NotRequired
from urllib.parse import quote

from aiohttp import web
from pydantic import AfterValidator, Field
from typing_extensions import TypedDict

from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.jobs.field_types import Root, ShortWord, StrictModel, Whole
from coordination.jobs.records import MissingTree
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, file_times
from coordination.jobs.values.file_names import NAME as FILE_NAME
from coordination.jobs.values.file_names import check_name
from coordination.leader.files.lost import LOST
from coordination.leader.files.reports import all_missing
from coordination.queue import commands as c
from coordination.queue.tables.files import PutAnswer
from coordination.reads.files.names import FileVersion, NameVersion
from coordination.responses import AsOf, says
from p2p.api.routes.files.outputs import holders
from p2p.api.routes.node_usage import NODE
from p2p.api.server import ownership
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import FRESHNESS, Json, Relayed, fresh, integer, operation, string
from p2p.api.server.policy import LOCAL, MEMBER, VIEWER, Policy, Routes
from p2p.api.server.relay import elsewhere, relay
from p2p.api.server.turns import turn
from p2p.system import disk_space

routes = Routes(tag="files")

READ_NAME = {
    "name": (
        "a name such as models/best, or one version: models/best@3, models/best@latest or models/best@TAG",
        {"type": "string", "minLength": 1},
    )
}
PREFIX = string("prefix", "only names with this prefix")
AFTER = string("after", "the last name of the previous page")
LIMIT = integer("limit", "maximum number of names", least=1, most=1_000, default=1_000)
VERSION_LIMIT = integer("limit", "maximum number of versions", least=1, most=1_000, default=100)
CURSOR = integer(
    "cursor", "only versions with a lower number; the `cursor` of the previous page", least=1, most=1 << 60
)
MOST_BYTES = 1 << 60
_NAME = Field(json_schema_extra={"pattern": f"^{FILE_NAME.pattern}$"})
Tags = Annotated[list[Annotated[ShortWord, AfterValidator(choices.check_tag)]], Field(max_length=20)]
TAG_RULE = "no tag can be read as a version's number, a window or `latest`"
EXAMPLE = {"name": "models/best", "root": "5f" * 32, "size": 48_000_000, "files": 3, "kind": "model"}


class NewFiles(StrictModel):
    """A name for an uploaded tree."""

    name: Annotated[str, Field(max_length=200), _NAME, AfterValidator(check_name)] = Field(
        description="the name, such as models/best"
    )
    root: Root = Field(description="digest of the file listing")
    size: Whole = Field(ge=0, le=MOST_BYTES, description="total size in bytes")
    files: Whole = Field(ge=0, le=1_000_000, description="number of files")
    kind: ShortWord = Field("data", description="category of the files, such as model")
    tags: Tags = Field(default_factory=list, description="tags for finding the files; a tag holds its version")
    copies: Whole = Field(
        0, ge=-1, le=100, description="number of replicas; 0: the setting files.copies; -1: every node"
    )
    keep: Whole = Field(0, ge=0, le=1_000_000, description="number of versions to keep; 0: all")
    times: str = Field(
        "",
        pattern=f"^(|{file_times.PATTERN.pattern})$",
        description="the modification times of the files, as `p2pctl files put` encodes them",
    )


class FileList(TypedDict):
    """The newest version of each name, sorted by name."""

    files: list[FileVersion]
    as_of: AsOf


class FileVersions(TypedDict):
    """A page of the versions of a name, newest first."""

    name: str
    versions: list[FileVersion]
    cursor: Annotated[int | None, says("pass it as `cursor` for older versions; null on the last page")]
    withdrawn: NotRequired[Annotated[str, says("the versions that a roll-back has withdrawn, such as `5-9+12`")]]
    as_of: AsOf


class MissingFileList(TypedDict):
    """Needed files that no live node has."""

    missing: Annotated[list[MissingTree], says("lost ones first")]
    complete: Annotated[bool, says("false: the leader is new, and has not compared the files with their holders yet")]
    as_of: AsOf


class NodeFilesRoom(TypedDict):
    """The disk usage of a node's file store."""

    node: str
    trees: Annotated[int, says("number of complete trees stored")]
    used_bytes: Annotated[int, says("disk space in use; shared content is counted once")]
    limit_bytes: Annotated[int, says("limit from the setting files.disk_share")]
    coming_bytes: Annotated[int, says("size of the downloads in progress")]


@routes.get("/files", Policy(VIEWER))
@operation("listFiles", fresh(), query=(PREFIX, AFTER, LIMIT, *FRESHNESS))
async def listing(request: web.Request) -> Json[FileList]:
    """Lists names, each with its newest version and the nodes that store it."""
    node_context = context(request)
    as_of = await node_context.read_point(request)
    prefix, after, limit = PREFIX.of(request) or "", AFTER.of(request) or "", LIMIT.of(request)
    async with turn(request, limit):
        found = await node_context.dispatcher.ask(
            lambda reader: reader.files.newest(prefix=prefix, after=after, limit=limit)
        )
    return answer(request, {"files": await shown(node_context, found), "as_of": as_of}, as_of=as_of)


@routes.get("/files/{name:.+}", Policy(VIEWER))
@operation("getFiles", fresh(), query=(VERSION_LIMIT, CURSOR, *FRESHNESS), path=READ_NAME, problems=(404,))
async def one(request: web.Request) -> Json[FileVersions]:
    """Lists the versions of a name in pages, newest first. With `@`, the list has only that version."""
    node_context = context(request)
    wanted = wanted_version(request)
    as_of = await node_context.read_point(request)
    withdrawn = ""
    if "@" in request.match_info["name"]:
        found, cursor = [await find_version(node_context, wanted)], None
    else:
        withdrawn = await node_context.dispatcher.ask(lambda reader: reader.files.withdrawn(wanted.name))
        if not withdrawn:
            await find_version(node_context, wanted)
        async with turn(request, VERSION_LIMIT.of(request)):
            found, cursor = await _page(node_context, wanted.name, CURSOR.of(request), VERSION_LIMIT.of(request))
    versions = await shown(node_context, found)
    body: FileVersions = {"name": wanted.name, "versions": versions, "cursor": cursor, "as_of": as_of}
    if withdrawn:
        body["withdrawn"] = withdrawn
    return answer(request, body, as_of=as_of)


def wanted_version(request: web.Request) -> choices.Single:
    """Parses the name in the path, which may have a number, a tag or ``latest``. Raises Refused (404)."""
    try:
        return choices.parse_single(request.match_info["name"])
    except ValueError as error:
        raise Refused(404, str(error), field="name") from None


async def find_version(node_context: Context, wanted: choices.Single) -> NameVersion:
    """Reads this node's copy of the queue. Raises Refused (404)."""
    found = await node_context.dispatcher.ask(lambda reader: reader.files.find_any(*wanted))
    if found is None:
        raise Refused(404, wanted.not_found, field="name")
    return found


async def _page(
    node_context: Context, name: str, before: int | None, limit: int
) -> tuple[list[NameVersion], int | None]:
    """Returns the versions, and the cursor of the next page if there is one."""
    found = await node_context.dispatcher.ask(
        lambda reader: reader.files.versions(name, before=before, limit=limit + 1)
    )
    return found[:limit], found[limit - 1].version if len(found) > limit else None


async def shown(node_context: Context, found: list[NameVersion]) -> list[FileVersion]:
    stored_at = {version.root: version.at_ms / 1000 for version in found}
    nodes = await holders(node_context, stored_at)
    owners, made_by, pinned, held = await node_context.dispatcher.ask(
        lambda reader: (
            reader.files.users_of({version.name for version in found}),
            reader.files.lineage_of(found),
            set(filter(reader.files.is_pinned, found)),
            reader.files.held(found),
        )
    )
    rows = [version.as_json(owners.get(version.name), nodes.get(version.root, [])) for version in found]
    for version, row in zip(found, rows, strict=True):
        if (version.name, version.version) in made_by:
            row["made_by"] = made_by[version.name, version.version]
        if version in pinned:
            row["pinned"] = True
        if (version.name, version.version) in held:
            row["held"] = True
        if (absence := node_context.dispatcher.files.absence(version.root)) is not None:
            row["missing"] = str(absence)
    return rows


@routes.get("/missing-files", Policy(VIEWER))
@operation("listMissingFiles", fresh())
async def missing(request: web.Request) -> Json[MissingFileList]:
    """Lists the outputs, snapshots, logs, inputs and named files that no live node has. They are either lost or on
    absent nodes."""
    node_context = context(request)
    dispatcher = node_context.dispatcher
    dispatcher.check_leads()
    found = sorted(await all_missing(dispatcher), key=lambda loss: (loss.absence.state != LOST, loss.owner))
    as_of, trees = node_context.as_of(), [loss.as_json() for loss in found]
    return answer(request, {"missing": trees, "complete": dispatcher.files.is_surveyed, "as_of": as_of}, as_of=as_of)


@routes.post("/files", Policy(MEMBER))
@operation("putFiles", fresh(), body=NewFiles, example=EXAMPLE, problems=(409,), beyond={"tags": TAG_RULE})
async def put(request: web.Request, body: NewFiles) -> Json[PutAnswer]:
    """Registers an uploaded tree as the newest version of a name, unless it already is. That version then gains the
    `tags`, and keeps its `kind` and `copies` unless they are given. A name belongs to the user
    who stored its first version. A member cannot create a name that starts with another user's, as in `ann/`."""
    node_context = context(request)
    dispatcher = node_context.dispatcher
    dispatcher.check_leads()
    await _check_there(node_context, body.root)
    if times_root := file_times.root_of(body.times):
        await _check_there(node_context, times_root)
    if body.name.startswith(name_of("")):
        ownership.check_owner(f"the state of a training loop ({body.name})", None, field="name")
    newest = await dispatcher.ask(lambda reader: reader.files.find(body.name, 0))
    if ownership.is_restricted() and newest is None:
        await ownership.check_new_name(node_context, body.name)
    fields = {**body.model_dump(), "tags": tuple(body.tags), **acting()}
    if newest is not None and newest.root == body.root:
        fields |= {name: getattr(newest, name) for name in ("kind", "copies") if name not in body.model_fields_set}
    fields["keep"] = await dispatcher.trimmer.usable_keep(body.keep)
    made: PutAnswer = await dispatcher.propose(
        c.PutFiles(dispatcher.now_ms(), **fields, numbers_once=True, descent=True)
    )
    for hook in dispatcher.hooks.files_put:
        hook()
    return answer(request, made, as_of=node_context.as_of())


def acting() -> dict[str, Any]:
    """The fields of a command that say who changes a name."""
    return {"user": CALLER.get().owner, "only_own": ownership.is_restricted()}


async def _check_there(node_context: Context, root: str) -> None:
    """Raises Refused: 409 if no node has this tree, or 503 while a node has not reported its files to this leader."""
    known = node_context.dispatcher.files
    if not known.holders(root):
        silent = {node_context.settings.node_id, *node_context.files.others()} - known.counts().keys()
        if silent:
            raise Refused(503, f"{min(silent)} has not reported its files yet")
        if await node_context.files.is_on_a_node(root):
            raise Refused(503, "the node that has these files has not reported them yet")
        raise Refused(409, "no node has these files; upload and name them with p2pctl files put", field="root")


@routes.get("/nodes/{id}/files", Policy(VIEWER, LOCAL))
@operation("nodeFiles", path=NODE, problems=(404, 502))
async def room(request: web.Request) -> Json[NodeFilesRoom] | Relayed:
    """Returns the disk usage and limit of a node's file store."""
    node, files = request.match_info["id"], context(request).files
    if elsewhere(request, node, field="id") is not None:
        return await relay(request, node, f"/nodes/{quote(node, safe='')}/files")
    disk = await files.run(disk_space.usage, files.store.folder)
    body: NodeFilesRoom = {
        "node": node,
        "trees": files.store.count,
        "used_bytes": files.store.used_bytes,
        "limit_bytes": int(disk.total * files.settings.disk_share),
        "coming_bytes": sum(files.fetches.left.values()),
    }
    return answer(request, body)
