"""Makes ``/openapi.json`` (OpenAPI 3.1) out of what the handlers declare (`operation`) and of the models themselves.

Nothing about a single route is written here. What all routes of a kind have in common (who may ask, which errors a
write may get, what happens without a leader) follows from the kind. `/peer/*` and `/trees` are left out: nodes and
``p2pctl`` of one version speak to each other there, in forms that change with it. Other clients have ``/files``, and
``/jobs/{id}/files`` for the bytes of files.

Only imported when somebody requests the description: pydantic takes a moment to describe a hundred shapes.
"""

from __future__ import annotations

import http
import inspect
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from aiohttp import web
from pydantic import TypeAdapter

from coordination.http.link import BYTES
from p2p.api.responses import Problem
from p2p.api.server.bodies import MSGPACK_TYPES
from p2p.api.server.errors import CONTENT_TYPE
from p2p.api.server.forward import LEADER, LOCAL, where
from p2p.api.server.operation import (
    JSON,
    KEY,
    MIN_INDEX,
    DeclaredAnswer,
    Header,
    Link,
    Operation,
    first_sentence,
    operation_of,
)
from p2p.api.server.security import OPEN_PATHS, SAFE_METHODS, is_private

VERB = re.compile(r"\{verb:([a-z|]+)\}")
PATTERN = re.compile(r"\{(\w+):[^{}]+\}")  # of a parameter that may have slashes in it
INTERNAL = ("/peer/", "/ports/", "/trees")
TOKEN = "bearer"  # noqa: S105 - the name of the scheme

INFO = """\
Any node can be asked; it forwards what only the leader can do. Paths with GET answer HEAD too, except /events.

**Reads** of jobs and of the queue are as new as the newest acknowledged write, through any node.
`?consistency=stale` answers from the copy of the node that is asked, `?min_index=N` from the first that has applied
entry N. `as_of` and the headers `X-P2P-*` say how fresh an answer is.

**Writes** need `Content-Type: application/json` (or msgpack, and then the answer is msgpack too); an empty body is
`{}`. 2xx: a majority has it on disk. 4xx, and 503 with `Retry-After`: nothing was done. 504: it may have been done;
send it again with the same `Idempotency-Key`.

**Errors** are `application/problem+json` (RFC 9457); `field` names what is wrong in the request.

**Limits**: a mebibyte a job, 16 MiB a request, 10,000 jobs a batch.
"""
AUTH = {
    True: "`Authorization: Bearer <the cluster's token>`. GETs from the machine itself are open, but for "
    "the files of jobs, and so is /health.",
    False: "Without a token a node listens on loopback only, and takes writes from the user it runs as, or root.",
}
PROBLEMS = {
    400: "the request cannot be read",
    401: "the caller has no permission",
    403: "the Host header does not name this node, or the request comes from a page of another site",
    404: "what the request names does not exist",
    409: "its state does not allow this; nothing was changed",
    413: "larger than 16 MiB",
    415: "a write that is neither JSON nor msgpack",
    416: "these bytes do not exist, or are not kept any more",
    417: "the Expect header is not 100-continue",
    422: "a field or parameter is wrong; nothing was changed",
    429: "too many requests at once, or the queue is full; try again later",
    502: "the node that has it gave no answer that can be passed on",
    503: "not possible now; nothing was done",
    504: "it may have been done: send it again with the same Idempotency-Key",
    507: "the leader's disk is nearly full",
}
RETRY_AFTER = Header(name="Retry-After", about="seconds", schema={"type": "integer", "minimum": 0})
PROBLEM_HEADERS = {
    401: (Header(name="WWW-Authenticate", about="the scheme", schema={"type": "string"}),),
    416: (
        Header(name="Content-Range", about="how many bytes there are, or were ever written", schema={"type": "string"}),
        Header(
            name="X-P2P-Log-Start",
            about="of a log: the first byte that is kept",
            schema={"type": "integer"},
            always=False,
        ),
        Header(
            name="X-P2P-Log-Size", about="of a log: the bytes ever written", schema={"type": "integer"}, always=False
        ),
    ),
    429: (RETRY_AFTER,),
    503: (RETRY_AFTER,),
}


class Declared(NamedTuple):
    """An operation, which is one method of one path. A route with {verb} has several."""

    method: str
    path: str
    id: str
    module: str
    summary: str
    description: str
    operation: Operation

    @property
    def tag(self) -> str:
        return self.module.rpartition(".")[2]

    @property
    def writes(self) -> bool:
        return self.method not in SAFE_METHODS


def public(routes: Iterable[web.RouteDef]) -> list[web.RouteDef]:
    """The routes for clients, without those that only nodes use."""
    return [route for route in routes if not route.path.startswith(INTERNAL)]


def declared(routes: Iterable[web.RouteDef]) -> Iterator[Declared]:
    """The operations that the public routes declare, in their order. Routes that declare nothing are left out."""
    for route in public(routes):
        found = operation_of(route.handler)
        if found is None:
            continue
        text = inspect.cleandoc(route.handler.__doc__ or "").replace("``", "`")
        verbs = VERB.search(route.path)
        for verb in verbs[1].split("|") if verbs else [""]:
            path, id = PATTERN.sub(r"{\1}", VERB.sub(verb, route.path)), found.id.replace("{verb}", verb)
            summary = found.verbs.get(verb) or first_sentence(text)
            yield Declared(route.method, path, id, route.handler.__module__, summary, text, found)


def describe(
    routes: Iterable[web.RouteDef], *, version: str, secured: bool, kinds: Sequence[str] = ()
) -> dict[str, Any]:
    """The description of a node's API. `secured`: the node has a token. `kinds`: the kinds of jobs that it knows, to be
    listed where a kind is given."""
    operations = list(declared(routes))
    shapes = _Shapes(operations)
    paths: dict[str, dict[str, Any]] = {}
    for declaration in operations:
        paths.setdefault(declaration.path, {})[declaration.method.lower()] = _operation(
            declaration, shapes, secured=secured
        )
    schemes = {"securitySchemes": {TOKEN: {"type": "http", "scheme": "bearer"}}} if secured else {}
    described = {
        "openapi": "3.1.0",
        "info": {
            "title": "P2P orchestrator",
            "version": version,
            "description": f"{INFO}\n**Who may ask**: {AUTH[secured]}\n",
        },
        "tags": [
            {"name": module.rpartition(".")[2], "description": _about(module)}
            for module in dict.fromkeys(declaration.module for declaration in operations)
        ],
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
    """The schemas of all bodies and answers. They are made together, so that a shape that two of them share becomes one
    component."""

    def __init__(self, operations: list[Declared]) -> None:
        bodies = [declaration.operation.body for declaration in operations if declaration.operation.body is not None]
        answers = [answer.shape for declaration in operations for answer in declaration.operation.answers.values()]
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


# Where a validator of ours comes first, pydantic gives the bounds of a number by its own names.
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
    if "x-or" in result:  # `coordination.jobs.job`: what is accepted beside the field's own type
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
    place = where(declaration.path, declaration.method)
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
        "x-answered-by": {LOCAL: "the node that is asked"}.get(place, "the leader"),
    }
    medias = (JSON, MSGPACK_TYPES[0]) if declaration.writes else (JSON,)
    if op.body is not None:
        example = {} if op.example is None else {"example": op.example}
        content = {media: {"schema": shapes.body(op.body), **(example if media == JSON else {})} for media in medias}
        described["requestBody"] = {"required": True, "content": content}
    described["responses"] = {str(status): _answer(op, answer, medias, shapes) for status, answer in op.answers.items()}
    described["responses"] |= {
        str(status): {"$ref": f"#/components/responses/Problem{status}"} for status in _problems(declaration, place)
    }
    if secured and declaration.path not in OPEN_PATHS:
        needs_token = declaration.writes or is_private(declaration.path)
        described["security"] = [{TOKEN: []}] if needs_token else [{}, {TOKEN: []}]
    return described


def _checked_beyond(op: Operation) -> dict[str, str]:
    """What is checked beyond the schema, by field: a request that fits its schema may still get 422 for it."""
    key_check = {KEY.name: "it was used for no other request"} if KEY in op.headers else {}
    return {**op.beyond, **key_check}


def _parameter(place: str, name: str, about: str, schema: Any, required: bool = False) -> dict[str, Any]:
    required = required or place == "path"
    return {"name": name, "in": place, "required": required, "description": about, "schema": dict(schema)}


def _answer(op: Operation, answer: DeclaredAnswer, medias: tuple[str, ...], shapes: _Shapes) -> dict[str, Any]:
    described: dict[str, Any] = {
        "description": answer.about or "done" if len(medias) > 1 else answer.about or "as it is now"
    }
    if answer.headers:
        described["headers"] = _headers(answer.headers)
    if not answer.media:
        return described
    if answer.shape is not None:
        described["content"] = {media: {"schema": shapes.answer(answer.shape)} for media in medias}
    else:
        form = {"format": "binary"} if answer.media == BYTES else {}
        described["content"] = {answer.media: {"schema": {"type": "string", **form}}}
    if op.links:
        described["links"] = {
            _link_name(link): {"operationId": link.to, "parameters": dict(link.parameters)} for link in op.links
        }
    return described


def _link_name(link: Link) -> str:
    """The name of a link. It contains the parameters, for several links may lead to the same operation."""
    ways = (way.rpartition("#/")[2].replace("/", "_") for way in link.parameters.values())
    return f"{link.to}By_{'_and_'.join(ways)}"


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


def _problems(declaration: Declared, place: str) -> list[int]:
    """The statuses of the errors that this operation may answer: those of every request, those of its kind, and those
    that it declares."""
    op = declaration.operation
    statuses = {400, 403, 417, 503, *op.problems}
    if declaration.path not in OPEN_PATHS:
        statuses.add(401)
    if op.query is not None:
        statuses.add(422)
    if declaration.writes:
        statuses |= {413, 415, 422, 429, 504}
    if place == LEADER:
        statuses.add(429)
    if MIN_INDEX in (op.query or ()):
        statuses.add(409)
    return sorted(statuses)
