"""Parses request bodies (JSON or msgpack) and query parameters. Errors name the invalid field.

A large body is parsed and validated on a thread, in pieces (`p2p.system.parsing`). Parsing stops at `MAX_VALUES`, which
applies to each job of a batch. The batches of trusted workers have no such limit, because a result may exceed it.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import msgpack
from aiohttp import web
from pydantic import BaseModel

from config import json_text
from coordination.access.callers import CALLER
from coordination.errors import InvalidInput
from coordination.http.link import BYTES
from coordination.jobs.validation import MAX_DEPTH, join, nested_deeper, validated
from p2p.api.server.errors import ProblemError
from p2p.api.server.policy import NODE, policy_for
from p2p.system.parsing import AT_ONCE, JsonReader, PackedReader, TooManyValues

MAX_REQUEST_BYTES = 16 << 20
SMALL_BYTES = AT_ONCE
MAX_VALUES = 400_000  # keys and values; a job of 1 MiB has about 300,000 at most
JSON_TYPE = "application/json"
MSGPACK_TYPES = ("application/msgpack", "application/x-msgpack", "application/vnd.msgpack")
_NUMBER = re.compile(r"[0-9]{1,20}(\.[0-9]{1,40})?([eE][+-]?[0-9]{1,3})?")

T = TypeVar("T")
Model = TypeVar("Model", bound=BaseModel)


def is_msgpack(request: web.Request) -> bool:
    return request.content_type in MSGPACK_TYPES


def check_content_type(request: web.Request, byte_paths: tuple[str, ...]) -> None:
    """Rejects a write that is not JSON, msgpack or (below `byte_paths`) raw bytes. A cross-site form can send none of
    these. A DELETE never carries a file, although aiohttp reports a missing Content-Type as raw bytes."""
    accepts_bytes = request.method != "DELETE" and request.path.startswith(byte_paths)
    if accepts_bytes and request.content_type == BYTES:
        return
    if request.content_type != JSON_TYPE and not is_msgpack(request):
        for_files = f", or for a file {BYTES}" if accepts_bytes else ""
        raise ProblemError(
            415,
            f"writes need Content-Type: {JSON_TYPE} (or msgpack); with curl add -H 'Content-Type: {JSON_TYPE}'"
            + for_files,
            field="Content-Type",
        )


# A worker's report contains JSON that the job wrote, so it is parsed leniently.
_REPORT_DECODER = json.JSONDecoder(parse_constant=json_text.no_constant)
DECODER = json.JSONDecoder(
    object_pairs_hook=json_text.once, parse_float=json_text.number, parse_constant=json_text.no_constant
)


def decode_text(raw: bytes) -> str:
    try:
        return raw.decode("utf-8").removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        raise ProblemError(400, f"is not UTF-8: {error.reason} at byte {error.start}", field="(body)") from None


@contextmanager
def parsing(*, packed: bool, place: Callable[[], str] = str) -> Iterator[None]:
    """Turns a parser's errors into Problem (400) and InvalidInput. `place` returns the field being read."""
    try:
        yield
    except TooManyValues as error:
        detail = f"has more than {MAX_VALUES:,} keys and values, which is too large for a job or any other object"
        raise InvalidInput(join(place(), error.key) or "(body)", detail) from None
    except json_text.DuplicateKey as error:
        raise ProblemError(400, str(error), field="(body)") from None
    except RecursionError:
        raise ProblemError(400, "is nested too deeply", field="(body)") from None
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        detail = f"is not msgpack: {type(error).__name__}" if packed else f"is not JSON: {error}"
        raise ProblemError(400, detail, field="(body)") from None


def decode(raw: bytes, *, packed: bool, report: bool = False, most: float = math.inf) -> Any:
    """Decodes a body of at most `most` keys and values. An empty one is ``{}``. Duplicate keys are errors, except in a
    worker's `report`. Raises Problem (400) and InvalidInput."""
    if not raw:
        return {}
    is_small = len(raw) <= SMALL_BYTES
    with parsing(packed=packed):
        if not packed:
            decoder, text = _REPORT_DECODER if report else DECODER, decode_text(raw).strip()
            value = decoder.decode(text) if is_small else JsonReader(decoder, text, most=most).whole()
        elif is_small:
            value = msgpack.unpackb(raw, strict_map_key=True, max_ext_len=0)
        else:
            value = PackedReader(raw, most=most).whole()
    if packed or raw.count(b"{") + raw.count(b"[") > MAX_DEPTH:
        check_depth(value)
    return value


def check_depth(value: Any) -> None:
    """Raises Problem (400) for a value nested deeper than MAX_DEPTH."""
    if nested_deeper(value, MAX_DEPTH):
        raise ProblemError(400, f"is nested more than {MAX_DEPTH} levels deep", field="(body)")


async def read_raw(request: web.Request) -> bytes:
    """The body's bytes. Raises Problem 413 or 400."""
    try:
        return await request.read()
    except web.HTTPRequestEntityTooLarge:
        raise ProblemError(413, f"a request is at most {MAX_REQUEST_BYTES >> 20} MiB", field="(body)") from None
    except (web.RequestPayloadError, web.PayloadAccessError, ValueError) as error:
        raise ProblemError(400, f"cannot be read: {' '.join(str(error).split())}", field="(body)") from None


async def by_size(raw: bytes, work: Callable[[], T]) -> T:
    """Does work on a body: on the event loop if the body is small, and otherwise on a thread."""
    return work() if len(raw) <= SMALL_BYTES else await asyncio.to_thread(work)


async def read_as(request: web.Request, convert: Callable[[Any], T]) -> T:
    """Parses the body, and returns what `convert` makes of it. `convert` may be called on another thread."""
    raw, policy, packed = await read_raw(request), policy_for(request), is_msgpack(request)
    most = math.inf if policy.role is NODE and CALLER.get().via != "worker" else MAX_VALUES
    return await by_size(raw, lambda: convert(decode(raw, packed=packed, report=policy.lenient_json, most=most)))


def as_object(value: Any) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ProblemError(400, f"must be an object, not {_kind(value)}", field="(body)")
    return value


async def read_object(request: web.Request) -> dict[str, Any]:
    return await read_as(request, as_object)


async def read_model(request: web.Request, model: type[Model]) -> Model:
    """The body as a model. Raises Problem 400 or InvalidInput naming the field."""
    return await read_as(request, lambda value: validated(model, as_object(value)))


def _kind(value: Any) -> str:
    names = {list: "a list", str: "a string", bool: "true or false", type(None): "null"}
    return names.get(type(value), "a number")


def query_text(request: web.Request, name: str, allowed: tuple[str, ...] | None = None) -> str | None:
    """A query parameter given at most once. Raises InvalidInput naming it."""
    values = request.query.getall(name, [])
    if len(values) > 1:
        raise InvalidInput(name, "was given more than once")
    if not values:
        return None
    if allowed is not None and values[0] not in allowed:
        raise InvalidInput(name, f"must be one of {', '.join(allowed)}")
    return values[0]


def query_int(request: web.Request, name: str, *, least: int, most: int) -> int | None:
    """A whole number in range, or None if it is absent. Raises InvalidInput naming it."""
    text = query_text(request, name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 19 and least <= int(text) <= most):
        raise InvalidInput(name, f"must be a whole number from {least} to {most}")
    return int(text)


def ids_in(text: str) -> list[str]:
    """Splits comma-separated ids, and removes duplicates."""
    return list(dict.fromkeys(id for part in text.split(",") if (id := part.strip())))


def query_number(request: web.Request, name: str, *, most: float = 1e9) -> float | None:
    """A finite number, or None if it is absent. Raises InvalidInput naming it."""
    text = query_text(request, name)
    if text is None:
        return None
    if not _NUMBER.fullmatch(text) or float(text) > most:
        raise InvalidInput(name, f"must be a number from 0 to {most:,.0f}")
    return float(text)


def check_query(request: web.Request, *names: str) -> None:
    """Rejects query parameters other than `names`, ``consistency`` and ``min_index``."""
    refuse_others(request, (*names, "consistency", "min_index"))


def refuse_others(request: web.Request, names: tuple[str, ...]) -> None:
    """Raises InvalidInput for the first query parameter that is not in `names`."""
    for name in request.query:
        if name not in names:
            known = f"known parameters: {', '.join(names)}" if names else "this endpoint takes none"
            raise InvalidInput(name, f"there is no such parameter; {known}")
