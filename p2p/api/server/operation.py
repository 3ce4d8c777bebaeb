"""The decorator `@operation`, by which each handler declares its parameters, body and answers. It stands under the
route.

Requests are read by this declaration, *and* ``/openapi.json`` is made of it, so the two cannot differ. A query
parameter that is not declared is refused, one that is declared is checked before the handler runs, and the handler gets
the body as the declared model. (A body that the handler reads itself, because it may be ten thousand jobs, is declared
with `reads` instead.) The declared answers are not enforced, for that would slow every answer down; tests compare them
with the answers of a running node.

Decides nothing about how the description looks (`openapi`), and imports nothing that only the description needs.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Generic, TypeVar, overload

from aiohttp import web
from pydantic import BaseModel

from p2p.api.server.bodies import query_int, query_number, query_text, read_model, refuse_others

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
Model = TypeVar("Model", bound=BaseModel)
Value = TypeVar("Value", covariant=True)

JSON, TEXT = "application/json", "text/plain"


@dataclass(frozen=True, slots=True)
class Query(Generic[Value]):
    """A query parameter: `of` reads it from a request, `schema` describes it. Made by `integer`, `number`, `string` and
    `flag`."""

    name: str
    about: str
    schema: Mapping[str, Any]
    of: Callable[[web.Request], Value]
    required: bool = False


@overload
def integer(name: str, about: str, *, least: int, most: int) -> Query[int | None]: ...
@overload
def integer(name: str, about: str, *, least: int, most: int, default: int) -> Query[int]: ...
def integer(name: str, about: str, *, least: int, most: int, default: int | None = None) -> Query[Any]:
    """A query parameter that is a whole number from `least` to `most`."""

    def of(request: web.Request) -> int | None:
        found = query_int(request, name, least=least, most=most)
        return default if found is None else found

    schema: dict[str, Any] = {"type": "integer", "minimum": least, "maximum": most}
    return Query(name, about, schema | ({} if default is None else {"default": default}), of)


def number(name: str, about: str, *, most: float = 1e9) -> Query[float | None]:
    """A query parameter that is a number from 0 to `most`."""
    schema = {"type": "number", "minimum": 0, "maximum": most}
    return Query(name, about, schema, lambda request: query_number(request, name, most=most))


@overload
def string(
    name: str, about: str, allowed: tuple[str, ...] | None = None, *, more: Mapping[str, Any] = ...
) -> Query[str | None]: ...
@overload
def string(name: str, about: str, allowed: tuple[str, ...] | None = None, *, default: str) -> Query[str]: ...
def string(
    name: str,
    about: str,
    allowed: tuple[str, ...] | None = None,
    *,
    default: str | None = None,
    more: Mapping[str, Any] = MappingProxyType({}),
) -> Query[Any]:
    """A query parameter that is a text, or one of `allowed`. `more` is added to its schema."""

    def of(request: web.Request) -> str | None:
        found = query_text(request, name, allowed)
        return default if found is None else found

    schema: dict[str, Any] = {"type": "string"} | ({"enum": list(allowed)} if allowed else {}) | dict(more)
    return Query(name, about, schema | ({} if default is None else {"default": default}), of)


def flag(name: str, about: str) -> Query[bool]:
    """A query parameter that is 1 (true) or 0; 0 if it is absent."""
    schema = {"type": "string", "enum": ["0", "1"], "default": "0"}
    return Query(name, about, schema, lambda request: query_text(request, name, ("0", "1")) == "1")


# The parameters of every read of replicated state (`context.read_point`).
CONSISTENCY = string(
    "consistency",
    "linearizable: as new as the newest acknowledged write; stale: from the copy of the node that is asked",
    ("linearizable", "stale"),
    default="linearizable",
)
MIN_INDEX = integer(
    "min_index",
    "answer from the first copy that has applied this entry; to read your own write, give its answer's X-P2P-Index",
    least=0,
    most=1 << 60,
)
FRESHNESS = (CONSISTENCY, MIN_INDEX)
# Of reads that may be held open (`held_open`).
WAIT = integer(
    "wait",
    "answers at the latest after so many seconds, and sooner if what is asked for is there",
    least=0,
    most=300,
    default=0,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    """A header of a request (read by the handler) or of an answer."""

    name: str
    about: str
    schema: Mapping[str, Any]
    always: bool = True  # whether every such answer has it


AS_OF_HEADERS = (
    Header(name="X-P2P-Term", about="the journal's term", schema={"type": "integer", "minimum": 0}),
    Header(
        name="X-P2P-Index",
        about="the newest journal entry that the answer reflects",
        schema={"type": "integer", "minimum": 0},
    ),
    Header(
        name="X-P2P-Age-Seconds",
        about="how old the copy may be, in seconds; absent if the node has no copy",
        schema={"type": "number", "minimum": 0},
        always=False,
    ),
    Header(
        name="X-P2P-Consistency",
        about="how the read was answered",
        schema={"type": "string", "enum": ["linearizable", "stale"]},
    ),
)
KEY_SCHEMA: Mapping[str, Any] = {"type": "string", "pattern": "^[!-~]([ -~]{0,198}[!-~])?$", "maxLength": 200}
KEY = Header(
    name="Idempotency-Key",
    about="a name for this write; if it is sent again with the same key, it is not done twice, but answered as before",
    schema=KEY_SCHEMA,
)
KEY_RETURNED = Header(name="Idempotency-Key", about="the key of the write, made if none was given", schema=KEY_SCHEMA)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredAnswer:
    """The answer to a request that succeeded. `shape`: a type that pydantic can describe; None if it is not JSON."""

    shape: Any = None
    about: str = ""
    media: str = JSON
    headers: tuple[Header, ...] = ()


ETAG = Header(name="ETag", about="changes when the content changes", schema={"type": "string"})
IF_NONE_MATCH = Header(name="If-None-Match", about="the ETag of the client's copy", schema={"type": "string"})
UNCHANGED = DeclaredAnswer(about="the client's copy is up to date", media="", headers=(ETAG,))


def fresh(shape: Any, about: str = "", *more: Header) -> DeclaredAnswer:
    """An answer that comes from replicated state: it has the headers `X-P2P-*`, which say how fresh it is."""
    return DeclaredAnswer(shape=shape, about=about, headers=(*AS_OF_HEADERS, *more))


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """A link of OpenAPI from an answer to another operation: `parameters` says where in the answer their values are."""

    to: str
    parameters: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """What a handler declares; see the module's docstring."""

    id: str
    answers: Mapping[int, DeclaredAnswer]
    query: tuple[Query[Any], ...] | None = ()  # None: any; some clients add one to get past a cache
    headers: tuple[Header, ...] = ()
    path: Mapping[str, tuple[str, Mapping[str, Any]]] = field(default_factory=dict)
    body: Any = None
    problems: tuple[int, ...] = ()
    links: tuple[Link, ...] = ()
    verbs: Mapping[str, str] = field(default_factory=dict)  # of a route with {verb}: what each does
    example: Any = None  # of the body
    beyond: Mapping[str, str] = field(default_factory=dict)  # by field: what is checked that its schema cannot say


_OPERATION = "operation"


def operation_of(handler: Any) -> Operation | None:
    """What a handler has declared."""
    return getattr(handler, _OPERATION, None)


def first_sentence(text: str) -> str:
    """The first sentence of a docstring, as a summary."""
    return re.split(r"(?<=\.) ", " ".join(text.replace("``", "`").split()), maxsplit=1)[0]


@overload
def operation(
    id: str, answers: Any, *, body: type[Model], **more: Any
) -> Callable[[Callable[[web.Request, Model], Awaitable[web.StreamResponse]]], Handler]: ...
@overload
def operation(id: str, answers: Any, *, reads: Any = None, **more: Any) -> Callable[[Handler], Handler]: ...
def operation(
    id: str, answers: Any, *, body: type[BaseModel] | None = None, reads: Any = None, **more: Any
) -> Callable[[Callable[..., Awaitable[web.StreamResponse]]], Handler]:
    """Declares what a handler takes and answers. `answers`: a `DeclaredAnswer`, or several by status, or only the shape
    of a 200. With `body`, a model, the handler gets the body as its second argument."""
    by_status = answers if isinstance(answers, dict) else {200: answers}
    responses = {
        status: answer if isinstance(answer, DeclaredAnswer) else DeclaredAnswer(shape=answer)
        for status, answer in by_status.items()
    }
    declared = Operation(id=id, answers=responses, body=body or reads, **more)
    names = tuple(parameter.name for parameter in declared.query or ())

    def declare(handler: Callable[..., Awaitable[web.StreamResponse]]) -> Handler:
        @functools.wraps(handler)
        async def checked(request: web.Request) -> web.StreamResponse:
            if declared.query is not None:
                refuse_others(request, names)
                for parameter in declared.query:
                    parameter.of(request)
            if body is None:
                return await handler(request)
            return await handler(request, await read_model(request, body))

        setattr(checked, _OPERATION, declared)
        return checked

    return declare
