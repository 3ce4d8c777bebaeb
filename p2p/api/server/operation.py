"""The `@operation` decorator, placed below the route, declares a handler's parameters, body and responses.

The same declaration validates requests and generates ``/openapi.json``, so the two cannot differ. Undeclared query
parameters are rejected, declared ones are checked before the handler runs, and the handler receives the body as a
model. A handler that parses a large body itself declares it with `reads`. The type of a JSON response is the handler's
return annotation, `Json[Body]`. mypy checks it, and a running node does not, for speed.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Generic, NewType, TypeVar, overload

from aiohttp import web
from pydantic import BaseModel

from coordination.responses import Consistency
from p2p.api.server.bodies import query_int, query_number, query_text, read_model, refuse_others

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
Model = TypeVar("Model", bound=BaseModel)
Word = TypeVar("Word", bound=str)
Value = TypeVar("Value", covariant=True)

JSON, TEXT = "application/json", "text/plain"


class Json(web.Response, Generic[Value]):
    """A response whose body is a `Value`, in JSON or msgpack. `context.answer` builds it."""


# Another node's response, passed on unread. A handler that may relay returns `Json[Body] | Relayed`. A union with
# `web.StreamResponse` would accept any body.
Relayed = NewType("Relayed", web.StreamResponse)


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
def string(name: str, about: str, allowed: tuple[Word, ...] | None = None, *, default: Word) -> Query[Word]: ...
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


def flag(name: str, about: str, *, default: bool = False) -> Query[bool]:
    """A query parameter that is 1 (true) or 0."""
    if_absent = str(int(default))
    schema = {"type": "string", "enum": ["0", "1"], "default": if_absent}
    return Query(name, about, schema, lambda request: (query_text(request, name, ("0", "1")) or if_absent) == "1")


# The parameters of every read of replicated state (`context.read_point`).
CONSISTENCY: Query[Consistency] = string(
    "consistency",
    "linearizable: reflect every acknowledged write; stale: read the receiving node's copy",
    ("linearizable", "stale"),
    default="linearizable",
)
MIN_INDEX = integer(
    "min_index",
    "read a copy that has applied this entry; to read your own write, pass its X-P2P-Index",
    least=0,
    most=1 << 60,
)
FRESHNESS = (CONSISTENCY, MIN_INDEX)
# For long polls (`held_open`).
WAIT = integer(
    "wait",
    "maximum time in seconds to wait for a job to finish",
    least=0,
    most=300,
    default=0,
)


@dataclass(frozen=True, slots=True)
class Header:
    """A request or response header."""

    name: str
    about: str
    schema: Mapping[str, Any] = field(default_factory=lambda: {"type": "string"})
    always: bool = True  # whether every response has it


AS_OF_HEADERS = (
    Header("X-P2P-Term", "the journal's term", {"type": "integer", "minimum": 0}),
    Header(
        "X-P2P-Index", "index of the newest journal entry that the response reflects", {"type": "integer", "minimum": 0}
    ),
    Header(
        "X-P2P-Age-Seconds",
        "upper bound on the age of the data, in seconds; absent if the node has no copy",
        {"type": "number", "minimum": 0},
        always=False,
    ),
    Header(
        "X-P2P-Consistency",
        "the consistency that the read achieved",
        {"type": "string", "enum": ["linearizable", "stale"]},
    ),
)
KEY_SCHEMA: Mapping[str, Any] = {"type": "string", "pattern": "^[!-~]([ -~]{0,198}[!-~])?$", "maxLength": 200}
KEY = Header(
    "Idempotency-Key",
    "a unique name for this write; a repeat with the same key only returns the original response",
    KEY_SCHEMA,
)
KEY_RETURNED = Header("Idempotency-Key", "the write's key, generated if none was given", KEY_SCHEMA)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredAnswer:
    """A success response. A JSON body has the type that the handler returns. `media` may list several other types,
    separated by a comma and a space."""

    about: str = ""
    media: str = JSON
    headers: tuple[Header, ...] = ()


ETAG = Header("ETag", "changes when the content changes")
IF_NONE_MATCH = Header("If-None-Match", "the ETag of the client's copy")
UNCHANGED = DeclaredAnswer(about="the client's copy is up to date", media="", headers=(ETAG,))


PLAIN = DeclaredAnswer()
Answers = DeclaredAnswer | Mapping[int, DeclaredAnswer]  # that of status 200, or several by status


def fresh(about: str = "", *more: Header) -> DeclaredAnswer:
    """Declares a response read from replicated state, which has the `X-P2P-*` freshness headers."""
    return DeclaredAnswer(about=about, headers=(*AS_OF_HEADERS, *more))


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """An OpenAPI link from a response to another operation. `parameters` locates their values in the response."""

    to: str
    parameters: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A handler's declaration."""

    id: str
    answers: Mapping[int, DeclaredAnswer]
    query: tuple[Query[Any], ...] | None = ()  # None accepts any, such as cache busters
    headers: tuple[Header, ...] = ()
    path: Mapping[str, tuple[str, Mapping[str, Any]]] = field(default_factory=dict)
    body: Any = None
    problems: tuple[int, ...] = ()
    links: tuple[Link, ...] = ()
    verbs: Mapping[str, str] = field(default_factory=dict)  # the summary of each {verb} of the route
    example: Any = None  # an example body
    beyond: Mapping[str, str] = field(default_factory=dict)  # checks that the schema cannot express, by field


_OPERATION = "operation"


def operation_of(handler: Any) -> Operation | None:
    return getattr(handler, _OPERATION, None)


def first_sentence(text: str) -> str:
    """The first sentence of a docstring, as a summary."""
    return re.split(r"(?<=\.) ", " ".join(text.replace("``", "`").split()), maxsplit=1)[0]


@overload
def operation(
    id: str, answers: Answers = PLAIN, *, body: type[Model], **more: Any
) -> Callable[[Callable[[web.Request, Model], Awaitable[web.StreamResponse]]], Handler]: ...
@overload
def operation(id: str, answers: Answers = PLAIN, *, reads: Any = None, **more: Any) -> Callable[[Handler], Handler]: ...
def operation(
    id: str, answers: Answers = PLAIN, *, body: type[BaseModel] | None = None, reads: Any = None, **more: Any
) -> Callable[[Callable[..., Awaitable[web.StreamResponse]]], Handler]:
    """Declares a handler's inputs and responses. With `body`, the handler receives the parsed model as its second
    argument."""
    responses = {200: answers} if isinstance(answers, DeclaredAnswer) else answers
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
