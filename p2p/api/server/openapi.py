"""Builds ``/openapi.json`` (OpenAPI 3.1) from the handlers' declarations (`operation`) and their models.

Authentication, common errors and forwarding are derived from each route's method and policy. `/peer/*` and `/trees` are
omitted, because they are internal to nodes and ``p2pctl`` and change between versions. Other clients use ``/files`` and
``/jobs/{id}/files``.

This module is imported on demand, because pydantic is slow to describe a hundred models.
"""

from __future__ import annotations

import http
import inspect
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Any, NamedTuple, NotRequired, get_args, get_origin, get_type_hints

from aiohttp import web
from pydantic import TypeAdapter
from typing_extensions import TypedDict

from coordination.http.link import BYTES
from coordination.responses import says
from p2p.api.server.bodies import MSGPACK_TYPES
from p2p.api.server.errors import CONTENT_TYPE
from p2p.api.server.operation import (
    JSON,
    KEY,
    MIN_INDEX,
    DeclaredAnswer,
    Header,
    Json,
    Link,
    Operation,
    first_sentence,
    operation_of,
)
from p2p.api.server.policy import LOCAL, OPEN, VIEWER, Policy, policy_of, tag_of
from p2p.api.server.security import SAFE_METHODS

VERB = re.compile(r"\{verb:([a-z|]+)\}")
PATTERN = re.compile(r"\{(\w+):[^{}]+\}")  # of a parameter that may have slashes in it
TOKEN = "bearer"  # noqa: S105 - the name of the scheme

INFO = """\
Any node accepts requests, and forwards those that need the leader. Every GET endpoint except /events supports HEAD.

**Reads** of jobs and of the queue reflect every acknowledged write, on any node. `?consistency=stale` reads the
receiving node's copy instead, and `?min_index=N` reads it once it has applied entry N. `as_of` and the `X-P2P-*`
headers report how fresh a response is.

**Writes** need `Content-Type: application/json`, or `application/msgpack` for the same body and response in msgpack.
An empty body means `{}`. After 2xx, a majority has the write on disk. After 4xx, or 503 with `Retry-After`, nothing was
done. After 504 the outcome is unknown: retry with the same `Idempotency-Key`.

**Errors** are `application/problem+json` (RFC 9457), in which `field` names the invalid part of the request.

**Limits**: 1 MiB per job, 16 MiB per request, 10,000 jobs per batch.
"""
AUTH = {
    True: "Send `Authorization: Bearer TOKEN`, with the cluster's token or a user's. Each endpoint states the least "
    "role that it needs (`x-role`): viewer, member or admin. A member can change only their own jobs, files and "
    "schedules. The node's own user and root can read the status pages (`x-tokenless`) over loopback without a token, "
    "unless `local_reads` is off.",
    False: "Without a token, a node listens on loopback only, and serves only its own user and root.",
}
PROBLEMS = {
    400: "the request is malformed",
    401: "the token is missing, invalid, expired or revoked",
    403: "the caller lacks the role or does not own the object, the Host is foreign, or the request is cross-site",
    404: "the requested object does not exist",
    409: "the object's state does not allow the request; nothing was changed",
    413: "the request is larger than 16 MiB",
    415: "the body is neither JSON nor msgpack",
    416: "the requested bytes do not exist, or were dropped",
    417: "the Expect header is not 100-continue",
    422: "a field or parameter is invalid; nothing was changed",
    429: "too many concurrent requests or invalid tokens, or the queue is full; retry later",
    502: "the node with the data gave no usable response",
    503: "temporarily unavailable; nothing was done",
    504: "the outcome is unknown; retry with the same Idempotency-Key",
    507: "the disks are nearly full",
}
RETRY_AFTER = Header("Retry-After", "seconds", {"type": "integer", "minimum": 0})
PROBLEM_HEADERS = {
    401: (Header("WWW-Authenticate", "the scheme"),),
    416: (
        Header("Content-Range", "the total size in bytes"),
        Header("X-P2P-Log-Start", "for a log, the offset of the oldest byte kept", {"type": "integer"}, always=False),
        Header("X-P2P-Log-Size", "for a log, the total bytes written", {"type": "integer"}, always=False),
    ),
    429: (RETRY_AFTER,),
    503: (RETRY_AFTER,),
}


class Problem(TypedDict):
    """The body of every error (RFC 9457)."""

    type: Annotated[str, says("`urn:p2p:problem:` followed by the title in lower case")]
    title: str
    status: int
    detail: Annotated[str, says("human-readable error message")]
    field: Annotated[str | None, says("the invalid part of the request; `(body)` means the whole body")]
    idempotency_key: NotRequired[Annotated[str, says("for a write, the key to use when retrying it")]]
    ready: NotRequired[Annotated[bool, says("only from GET /ready")]]
    reason: NotRequired[Annotated[str, says("only from GET /ready: why the node is not ready")]]
    code: NotRequired[Annotated[str, says("from GET /ready, the code of `reason`; from a TLS port, `speaks_tls`")]]


class Declared(NamedTuple):
    """An operation, which is one method of one path. A route with {verb} has several."""

    method: str
    path: str
    id: str
    module: str
    summary: str
    description: str
    operation: Operation
    policy: Policy
    shape: Any  # the type of a JSON response
    tag: str

    @property
    def writes(self) -> bool:
        return self.method not in SAFE_METHODS


def declared(routes: Iterable[web.RouteDef]) -> Iterator[Declared]:
    """The operations that the routes declare, in their order. Internal routes declare none, and are left out."""
    for route in routes:
        found = operation_of(route.handler)
        if found is None:
            continue
        text = inspect.cleandoc(route.handler.__doc__ or "").replace("``", "`")
        verbs, policy, shape = VERB.search(route.path), policy_of(route), json_body(route.handler)
        for verb in verbs[1].split("|") if verbs else [""]:
            path, id = PATTERN.sub(r"{\1}", VERB.sub(verb, route.path)), found.id.replace("{verb}", verb)
            summary = found.verbs.get(verb) or first_sentence(text)
            yield Declared(
                route.method, path, id, route.handler.__module__, summary, text, found, policy, shape, tag_of(route)
            )


def json_body(handler: Any) -> Any:
    """The `Body` of a handler that returns `Json[Body]`, alone or in a union. None for any other handler."""
    returned = get_type_hints(handler, include_extras=True)["return"]
    return next(
        (get_args(annotation)[0] for annotation in (returned, *get_args(returned)) if get_origin(annotation) is Json),
        None,
    )


def describe(
    routes: Iterable[web.RouteDef], *, version: str, secured: bool, kinds: Sequence[str] = ()
) -> dict[str, Any]:
    """Builds the description of a node's API. `secured` means that the node has a token, and `kinds` lists its job
    kinds."""
    operations = list(declared(routes))
    shapes = _Shapes(operations)
    paths: dict[str, dict[str, Any]] = {}
    first_modules: dict[str, str] = {}  # by tag, which several modules may share
    for declaration in operations:
        first_modules.setdefault(declaration.tag, declaration.module)
        paths.setdefault(declaration.path, {})[declaration.method.lower()] = _operation(
            declaration, shapes, secured=secured
        )
    schemes = {"securitySchemes": {TOKEN: {"type": "http", "scheme": "bearer"}}} if secured else {}
    described = {
        "openapi": "3.1.0",
        "info": {
            "title": "P2P orchestrator",
            "version": version,
            "description": f"{INFO}\n**Authentication**: {AUTH[secured]}\n",
        },
        "tags": [{"name": tag, "description": _about(module)} for tag, module in first_modules.items()],
        "paths": paths,
        "components": {
            "schemas": shapes.components,
            "responses": {f"Problem{status}": _problem(status, shapes) for status in PROBLEMS},
            **schemes,
        },
    }
    _name_kinds(described, list(kinds))
    return described


def _about(module: str) -> str:
    """The first paragraph of the docstring of the module that has these operations."""
    docstring = sys.modules[module].__doc__ or ""
    return " ".join(docstring.partition("\n\n")[0].split()).replace("``", "`")


def _name_kinds(schema: Any, kinds: list[str]) -> None:
    """Lists the known kinds wherever the schema has ``x-kind``."""
    if isinstance(schema, dict) and schema.pop("x-kind", False) is True and kinds:
        schema["enum"] = kinds
    for inner in schema.values() if isinstance(schema, dict) else schema if isinstance(schema, list) else ():
        _name_kinds(inner, kinds)


class _Shapes:
    """The schemas of all request and response bodies. They are generated together, so a shared model is one
    component."""

    def __init__(self, operations: list[Declared]) -> None:
        bodies = [declaration.operation.body for declaration in operations if declaration.operation.body is not None]
        answers = [declaration.shape for declaration in operations]
        wanted: dict[tuple[str, Any], TypeAdapter[Any]] = {}
        for mode, shape in (
            *(("validation", body) for body in bodies),
            *(("serialization", shape) for shape in (*answers, Problem) if shape is not None),
        ):
            if (mode, str(shape)) not in wanted:
                wanted[mode, str(shape)] = TypeAdapter(shape)
        found, rest = TypeAdapter.json_schemas(
            [(key, key[0], adapter) for key, adapter in wanted.items()],  # type: ignore[misc]
            ref_template="#/components/schemas/{model}",
        )
        self._found = {key: normalized(schema) for (key, _), schema in found.items()}
        self.components: dict[str, Any] = {name: normalized(schema) for name, schema in rest.get("$defs", {}).items()}

    def body(self, shape: Any) -> Any:
        return self._found["validation", str(shape)]

    def answer(self, shape: Any) -> Any:
        return self._found["serialization", str(shape)]


# For a field with a before-validator, pydantic emits its own names for the bounds.
_BOUNDS = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "lt": "exclusiveMaximum"}


def normalized(schema: Any) -> Any:
    """A schema of pydantic with the standard names for bounds, and without titles that only repeat a name."""
    if isinstance(schema, list):
        return [normalized(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    result: dict[str, Any] = {}
    for name, value in schema.items():
        if name in ("properties", "$defs", "patternProperties") and isinstance(value, dict):
            result[name] = {key: normalized(inner) for key, inner in value.items()}
        elif name != "title":
            result[str(_BOUNDS.get(name, name))] = value if name in ("default", "enum", "const") else normalized(value)
    if "x-or" in result:  # additional accepted types (`coordination.jobs.job`)
        beside: dict[str, Any] = {name: result.pop(name) for name in ("description", "default") if name in result}
        result = {"anyOf": [*result.pop("x-or"), result][::-1], **beside}
    patterns = result.pop("patternProperties", {})
    if len(patterns) == 1:  # a mapping whose keys have a pattern: pydantic's schema does not forbid others
        [(pattern, value)] = patterns.items()
        result |= {
            "additionalProperties": value,
            "propertyNames": {**result.get("propertyNames", {}), "pattern": pattern},
        }
    return result


def _operation(declaration: Declared, shapes: _Shapes, *, secured: bool) -> dict[str, Any]:
    op = declaration.operation
    described: dict[str, Any] = {
        "operationId": declaration.id,
        "tags": [declaration.tag],
        "summary": declaration.summary,
        "description": declaration.description,
        "parameters": [
            *(_parameter("path", name, about, schema) for name, (about, schema) in op.path.items()),
            *(_parameter("query", query.name, query.about, query.schema, query.required) for query in op.query or ()),
            *(_parameter("header", header.name, header.about, header.schema) for header in op.headers),
        ],
        "x-checked-beyond": _checked_beyond(op),
        "x-answered-by": "the receiving node" if declaration.policy.place is LOCAL else "the leader",
        "x-role": declaration.policy.role.label,
        **({"x-tokenless": True} if declaration.policy.tokenless else {}),
    }
    medias = (JSON, MSGPACK_TYPES[0]) if declaration.writes else (JSON,)
    if op.body is not None:
        example = {} if op.example is None else {"example": op.example}
        # Client generators warn about a msgpack body, so only the introduction mentions it.
        content = {JSON: {"schema": shapes.body(op.body), **example}}
        described["requestBody"] = {"required": True, "content": content}
    described["responses"] = {
        str(status): _answer(declaration, answer, medias, shapes) for status, answer in op.answers.items()
    }
    described["responses"] |= {
        str(status): {"$ref": f"#/components/responses/Problem{status}"} for status in _problems(declaration)
    }
    if secured and declaration.policy.role is not OPEN:
        needs_token = declaration.writes or declaration.policy.role is not VIEWER
        described["security"] = [{TOKEN: []}] if needs_token else [{}, {TOKEN: []}]
    return described


def _checked_beyond(op: Operation) -> dict[str, str]:
    """Returns the checks that the schema cannot express, by field. Failing one also results in 422."""
    key_check = {KEY.name: "it has not been used for a different request"} if KEY in op.headers else {}
    return {**op.beyond, **key_check}


def _parameter(place: str, name: str, about: str, schema: Any, required: bool = False) -> dict[str, Any]:
    required = required or place == "path"
    return {"name": name, "in": place, "required": required, "description": about, "schema": dict(schema)}


def _answer(declaration: Declared, answer: DeclaredAnswer, medias: tuple[str, ...], shapes: _Shapes) -> dict[str, Any]:
    described: dict[str, Any] = {
        "description": answer.about or "done" if len(medias) > 1 else answer.about or "the current state"
    }
    if answer.headers:
        described["headers"] = _headers(answer.headers)
    if not answer.media:
        return described
    if answer.media == JSON:
        described["content"] = {media: {"schema": shapes.answer(declaration.shape)} for media in medias}
    else:
        form = {"format": "binary"} if answer.media == BYTES else {}
        described["content"] = {media: {"schema": {"type": "string", **form}} for media in answer.media.split(", ")}
        if JSON in described["content"]:  # the header Accept chooses it
            described["content"][JSON] = {"schema": shapes.answer(declaration.shape)}
    if links := declaration.operation.links:
        described["links"] = {
            _link_name(link): {"operationId": link.to, "parameters": dict(link.parameters)} for link in links
        }
    return described


def _link_name(link: Link) -> str:
    """Names a link. The name includes the parameters, because several links may lead to the same operation."""
    names = (source.rpartition("#/")[2].replace("/", "_") for source in link.parameters.values())
    return f"{link.to}By_{'_and_'.join(names)}"


def _headers(headers: Iterable[Header]) -> dict[str, Any]:
    return {
        header.name: {"description": header.about, "required": header.always, "schema": dict(header.schema)}
        for header in headers
    }


def _problem(status: int, shapes: _Shapes) -> dict[str, Any]:
    described = {
        "description": f"{http.HTTPStatus(status).phrase}: {PROBLEMS[status]}",
        "content": {CONTENT_TYPE: {"schema": shapes.answer(Problem)}},
    }
    return described | ({"headers": _headers(PROBLEM_HEADERS[status])} if status in PROBLEM_HEADERS else {})


def _problems(declaration: Declared) -> list[int]:
    """Returns the error statuses of an operation: the universal ones, those implied by its kind, and those it
    declares."""
    op = declaration.operation
    statuses = {400, 403, 417, 503, *op.problems}
    if declaration.policy.role is not OPEN:
        statuses |= {401, 429}
    if op.query is not None:
        statuses.add(422)
    if declaration.writes:
        statuses |= {413, 415, 422, 429, 504}
    if MIN_INDEX in (op.query or ()):
        statuses.add(409)
    return sorted(statuses)
