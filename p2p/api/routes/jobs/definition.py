"""``/definition``: the cluster's jobs.yaml, with the folders of its kinds (`coordination.leader.definitions`)."""

from __future__ import annotations

import asyncio
import os
from functools import partial
from typing import Any

from aiohttp import web
from pydantic import Field, create_model

from coordination.errors import InvalidInput
from coordination.http.link import BYTES
from coordination.jobs import kind_programs, sealing
from coordination.jobs.field_types import Root, StrictModel, Text, Whole
from coordination.jobs.kinds import MAX_APPLIED_BYTES, Kinds
from coordination.leader.definitions import past_definitions
from coordination.leader.definitions.applying import DefinitionPlan, Revert
from coordination.leader.definitions.past_definitions import DefinitionHistory
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server import ownership
from p2p.api.server.bodies import read_model, read_raw
from p2p.api.server.context import Context, answer, context, idempotency_key
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import KEY, TEXT, DeclaredAnswer, Header, Json, flag, integer, operation
from p2p.api.server.policy import ADMIN, Policy, Routes
from p2p.api.server.turns import turn
from p2p.transfer.download import Unavailable

routes = Routes()

DRY_RUN = flag("dry_run", "only validate, and show what would change")
REPLACE = flag("replace", "replace the populator's jobs that have not started, if their kind has changed", default=True)
ALLOW_DELETE = flag("allow_delete", "accept that a smaller `keep` or a removed reader of `@new` deletes versions")
MAX_VERSION = 1 << 53
EARLIER = integer("version", "a version of the history, instead of the one in force", least=1, most=MAX_VERSION)
VERSION = Header("X-P2P-Definition", "version of the applied definition; 0: the leader's file", {"type": "integer"})
UPLOAD_SECONDS = 60.0  # to pass an archive to the leader, and to copy its folders to another node
LISTING_SECONDS = 5.0  # to list an earlier folder for comparison, which must not hold up a new definition

UploadedFolder: Any = create_model(
    "UploadedFolder",
    __base__=StrictModel,
    __doc__="The fields of a job that runs in an uploaded folder.",
    working_dir=(Root, Field(description="root of the uploaded tree")),
    **kind_programs.declarations(("links", "not_sent", "env_files", "git")),
)


class NewDefinition(StrictModel):
    """A jobs.yaml whose folders have been uploaded."""

    text: Text = Field(max_length=MAX_APPLIED_BYTES, description="the content of the file")
    folders: dict[Text, UploadedFolder] = Field(
        default_factory=dict,
        description="by the `working_dir` of kinds, with its params filled in; a folder that is left out stays "
        "as it was last applied",
    )


class EarlierDefinition(StrictModel):
    """The definition to return to."""

    version: Whole = Field(ge=1, le=MAX_VERSION, description="one of those that `GET /definition/history` lists")


async def receive_body(request: web.Request) -> None:
    """Receives the body before the request is forwarded, so that a slow client keeps its deadline."""
    await read_raw(request)


@routes.get("/definition", Policy(ADMIN))
@operation(
    "getDefinition",
    DeclaredAnswer(about="the file as it was written", media=TEXT, headers=(VERSION,)),
    query=(EARLIER,),
    problems=(404,),
)
async def show(request: web.Request) -> web.Response:
    """Returns the jobs.yaml that is in force: the applied one, or else the one that the leader last read."""
    await context(request).read_point(request)
    definitions = context(request).dispatcher.definitions
    await definitions.refresh()
    applied = definitions.applied
    text, version = (applied.text, applied.version) if applied else (definitions.from_file.text, 0)
    if (wanted := EARLIER.of(request)) is not None:
        text, version = past_definitions.find(await definitions.versions(), wanted).text, wanted
    clear = await context(request).dispatcher.unseal(None, sealing.sealed_values_in(text))
    text = sealing.unsealed(text, clear)
    return web.Response(text=text, headers={VERSION.name: str(version), "X-Content-Type-Options": "nosniff"})


@routes.get("/definition/history", Policy(ADMIN))
@operation("listDefinitions")
async def versions(request: web.Request) -> Json[DefinitionHistory]:
    """Lists the last ten applied definitions, with who applied each, when, and what it changed."""
    await context(request).read_point(request)
    definitions = context(request).dispatcher.definitions
    await definitions.refresh()
    return answer(request, past_definitions.listed(await definitions.versions(), definitions.applied))


@routes.post(
    "/definition", Policy(ADMIN, extra_seconds=UPLOAD_SECONDS, check=receive_body, audit="response", accepts_bytes=True)
)
@operation(
    "applyDefinition",
    query=(DRY_RUN, REPLACE, ALLOW_DELETE),
    reads=NewDefinition,
    example={"text": "kinds: {hello: {command: [echo, hello]}}"},
    problems=(409, 507),
    beyond={"text": "it is a valid jobs.yaml", "folders": "they have been uploaded"},
)
async def apply(request: web.Request) -> Json[DefinitionPlan]:
    """Validates a jobs.yaml, and makes it the cluster's definition of its kinds, schedules and loops. With
    `Content-Type: application/octet-stream`, the body is the file itself, or a tar archive of `jobs.yaml` and the
    folders that it names. An archive may use gzip, and has at most 16 MiB, or 128 MiB and 20,000 files unpacked.
    With a copy of the target of each link, its folders have at most 1 GiB and 100,000 files in all.
    Its folders are taken as they were packed, whatever git ignores, and `warnings` names all that is left out.
    Repeating a request changes nothing."""
    node = context(request)
    await node.read_point(request)  # a deposed leader must not respond that nothing changes
    kinds, warnings = await _from_bytes(request) if request.content_type == BYTES else (await _from_json(request), [])
    await _check_folders(node, kinds)
    plan = await node.operations.applier.apply(
        kinds,
        dry_run=DRY_RUN.of(request),
        replace=REPLACE.of(request),
        may_delete=ALLOW_DELETE.of(request),
        list_files=partial(_list_files, node),
    )
    plan["warnings"][:0] = warnings
    await node.access.refresh()
    return answer(request, plan)


@routes.post(
    "/definition/revert",
    Policy(ADMIN, extra_seconds=UPLOAD_SECONDS, keyed=True, check=receive_body, audit="response"),
)
@operation(
    "revertDefinition",
    query=(DRY_RUN, ALLOW_DELETE),
    body=EarlierDefinition,
    headers=(KEY,),
    example={"version": 1},
    problems=(404, 409),
    beyond={"version": "the definition is still valid, and a node has its folders"},
)
async def revert(request: web.Request, body: EarlierDefinition) -> Json[DefinitionPlan]:
    """Applies an earlier definition again, with the code that it had, as a new version. It also replaces the
    populator's jobs that have not started, if their kind has changed. It never lowers a `keep`. Repeating a request
    makes no further version."""
    node = context(request)
    await node.read_point(request)
    applier, key = node.operations.applier, ownership.scoped_key(node, idempotency_key(request))
    kinds = await applier.stored(body.version)
    await _check_folders(node, kinds)
    plan = await applier.apply(
        kinds,
        dry_run=DRY_RUN.of(request),
        may_delete=ALLOW_DELETE.of(request),
        revert=Revert(body.version, key),
        list_files=partial(_list_files, node),
    )
    await node.access.refresh()
    return answer(request, plan)


@routes.delete("/definition", Policy(ADMIN, check=receive_body, audit="response"))
@operation("resetDefinition", query=(DRY_RUN, REPLACE, ALLOW_DELETE), body=Nothing, problems=(409,))
async def reset(request: web.Request, body: Nothing) -> Json[DefinitionPlan]:
    """Deletes the applied definition, so that the leader's own jobs.yaml is in force again. The history keeps it."""
    node = context(request)
    await node.read_point(request)
    plan = await node.operations.applier.return_to_files(
        dry_run=DRY_RUN.of(request), replace=REPLACE.of(request), may_delete=ALLOW_DELETE.of(request)
    )
    await node.access.refresh()
    return answer(request, plan)


async def _from_bytes(request: web.Request) -> tuple[Kinds, list[str]]:
    raw = await read_raw(request)
    node = context(request)
    warnings: list[str] = []

    def read() -> Kinds:
        from p2p.api.routes.jobs import definition_files  # a node needs the uploading code for nothing else
        from p2p.transfer.sending.sender import Sender

        sender = Sender(address=lambda: node.files.peers.own(), info=lambda text: None, warn=warnings.append)  # noqa: PLW0108
        return definition_files.read(raw, sender)

    async with turn(request):
        return await asyncio.to_thread(read), warnings


async def _from_json(request: web.Request) -> Kinds:
    try:
        body = await read_model(request, NewDefinition)
    except ProblemError as problem:
        hint = f"a file or an archive needs Content-Type: {BYTES}"
        raise ProblemError(problem.status, f"{problem.detail}; {hint}", field=problem.field) from None
    try:
        async with turn(request):
            kinds = await asyncio.to_thread(Kinds.parse, body.text)
    except InvalidInput as error:
        raise InvalidInput("text", str(error)) from None
    return kinds.with_folders({name: folder.model_dump(exclude_unset=True) for name, folder in body.folders.items()})


async def _list_files(node: Context, root: str) -> dict[str, object] | None:
    """See `FileLister`."""
    try:
        async with asyncio.timeout(LISTING_SECONDS):
            tree = await node.files.listed_anywhere(root)
    except (Unavailable, TimeoutError):
        return None
    return {entry.path.decode(errors="backslashreplace"): entry for entry in tree.entries}


async def _check_folders(node: Context, kinds: Kinds) -> None:
    """Raises InvalidInput unless the cluster has each folder, with the file of its kind's environment."""
    folders = node.dispatcher.kinds.folders | kinds.folders
    named = [(name, folder) for name, kind in kinds.by_name.items() for folder in kind.folders if folder in folders]
    for name, folder in named:
        try:
            tree = await node.files.listed_anywhere(folders[folder]["working_dir"])
        except Unavailable:
            raise kinds.error_at(("kinds", name), "working_dir", "no node has this folder; send it again") from None
        environment = kinds.programs[name].get("environment")
        if environment and os.fsencode(environment) not in await asyncio.to_thread(tree.by_path):
            detail = f"{environment} is not among the uploaded files of {folder}"
            raise kinds.error_at(("kinds", name), "environment", detail)
