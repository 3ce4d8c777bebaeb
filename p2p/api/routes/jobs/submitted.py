"""Reads the body of ``POST /jobs``, which is a job or a batch.

A large batch is parsed job by job, on the thread that validates it. It is never in memory as a whole, and its first
invalid job stops the parsing.
"""

from __future__ import annotations

import hashlib
import heapq
import re
from collections.abc import Iterator
from typing import Any

from aiohttp import web

from coordination.errors import InvalidInput
from coordination.jobs.limits import MAX_BATCH_JOBS
from coordination.jobs.validation import MAX_DEPTH, join
from p2p.api.server import bodies
from p2p.api.server.bodies import DECODER, MAX_VALUES, SMALL_BYTES, check_depth, parsing
from p2p.api.server.errors import ProblemError
from p2p.system.parsing import JsonReader, PackedReader

_BATCH_HEAD = re.compile(r'\s*\{\s*"jobs"\s*:\s*\[\s*')
_COMMA = re.compile(r"\s*,\s*")
_CLOSE = re.compile(r"\s*\]\s*")
_END = re.compile(r"\s*\}\s*$")
_GIT = re.compile(rb'"git": ?\{(?:"(?:commit|branch|dirty)": ?(?:"(?:[^"\\]|\\.){0,3000}+"|true|false),? ?){1,3}\}')
# Clients add these fields automatically, so a submission that is repeated after a commit, an edit or a new checkout is
# still the same.
_AUTOMATIC = {
    b'"git":': _GIT,
    b'"project":': re.compile(rb'"project": ?"[0-9a-f]{64}"'),
    b'"long_logs":': re.compile(rb'"long_logs": ?true'),
    b'"piped_logs":': re.compile(rb'"piped_logs": ?true'),
}


def digest_of(raw: bytes) -> str:
    """Hashes a body without its automatic fields, to detect an idempotency key that is reused with a different body."""
    digest, view, hashed = hashlib.sha256(), memoryview(raw), 0
    spans = [_spans(raw, key, pattern) for key, pattern in _AUTOMATIC.items() if key in raw]
    for start, end in heapq.merge(*spans):
        if start >= hashed:
            digest.update(view[hashed:start])
            hashed = end
    digest.update(view[hashed:])
    return digest.hexdigest()[:32]


def _spans(raw: bytes, key: bytes, pattern: re.Pattern[bytes]) -> Iterator[tuple[int, int]]:
    """Where a field occurs, from the comma before it."""
    at = 0
    while (at := raw.find(key, at + 1)) > 0:
        comma = at - 2 if raw[at - 1 : at] == b" " else at - 1
        if raw[comma : comma + 1] == b"," and (field := pattern.match(raw, at)):
            yield comma, field.end()


async def read_jobs(request: web.Request) -> tuple[bool, Any]:
    """Returns (is a batch, the job or jobs). Raises Problem and InvalidInput, as the iterator of a large batch does."""
    raw, packed = await bodies.read_raw(request), bodies.is_msgpack(request)
    if len(raw) > SMALL_BYTES and (jobs := await bodies.by_size(raw, lambda: _lazily(raw, packed))) is not None:
        return True, jobs
    return await bodies.read_as(request, _split)


def _lazily(raw: bytes, packed: bool) -> Iterator[Any] | None:
    """The jobs, if the body starts as a batch."""
    if packed:
        reader = PackedReader(raw, most=MAX_VALUES)
        length = reader.list_under("jobs")
        return None if length is None else _packed_jobs(reader, _checked_length(length))
    head = _BATCH_HEAD.match(text := bodies.decode_text(raw))
    return None if head is None else _json_jobs(text, head.end())


def _packed_jobs(reader: PackedReader, length: int) -> Iterator[Any]:
    n = 0
    with parsing(packed=True, place=lambda: join("jobs", n)):
        for job in reader.rest(length):
            check_depth(job)
            yield job
            n += 1


def _json_jobs(text: str, position: int) -> Iterator[Any]:
    if _CLOSE.match(text, position):
        raise InvalidInput("jobs", "is empty")
    reader, n = JsonReader(DECODER, text, most=MAX_VALUES), 0
    with parsing(packed=False, place=lambda: join("jobs", n)):
        while True:
            begin = position
            job, position = reader.value_at(begin)
            if text.count("{", begin, position) + text.count("[", begin, position) > MAX_DEPTH:
                check_depth(job)
            yield job
            if (comma := _COMMA.match(text, position)) is None:
                break
            position, n = comma.end(), n + 1
    if (closed := _CLOSE.match(text, position)) is None:
        raise ProblemError(400, f"is not JSON: expected ',' or ']' at character {position}", field="(body)")
    if not _END.match(text, closed.end()):
        raise ProblemError(400, 'a batch has the one field "jobs"', field="(body)")


def _split(body: Any) -> tuple[bool, Any]:
    if isinstance(body, list):
        raise ProblemError(400, 'must be an object; a batch is {"jobs": […]}', field="(body)")
    if not isinstance(body, dict):
        raise ProblemError(400, "must be an object: a job", field="(body)")
    if "jobs" not in body:
        return False, body
    if len(body) > 1:
        other = next(name for name in body if name != "jobs")
        raise InvalidInput(str(other), 'a batch has the one field "jobs"')
    if not isinstance(body["jobs"], list):
        raise InvalidInput("jobs", "must be a list of jobs")
    _checked_length(len(body["jobs"]))
    return True, body["jobs"]


def _checked_length(length: int) -> int:
    if not length:
        raise InvalidInput("jobs", "is empty")
    if length > MAX_BATCH_JOBS:
        raise InvalidInput("jobs", f"a batch has at most {MAX_BATCH_JOBS} jobs; this one has {length}")
    return length
