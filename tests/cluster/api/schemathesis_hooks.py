"""Hooks that supply what schemathesis cannot learn from the OpenAPI document (see ``schemathesis.toml``).

Long polls are shortened: claims, followed logs and waits for jobs that will never run. Schemathesis reuses one
Idempotency-Key for many requests, which would all be rejected but the first, so each key is made unique. Most generated
jobs refer to things that do not exist (a kind's params, other jobs, lists of indexes). Those fields are removed from
half of the jobs, so that some jobs exist to be queried. A definition is only validated, because applying it would
change the kinds that the document lists.
"""

from __future__ import annotations

import gc
import itertools
import json
import re
from typing import Any

import msgpack
import schemathesis

from tests.support import garbage

PACKED = "application/msgpack"
WAIT_SECONDS = 0.05
KEY = re.compile("[!-~]([ -~]{0,150}[!-~])?")
_keys = itertools.count()
gc.set_threshold(garbage.THRESHOLD)


@schemathesis.serializer(PACKED)
def pack(ctx: Any, value: Any) -> bytes:
    packed: bytes = msgpack.packb(value, default=float)  # for integers that are too large for msgpack
    return packed


@schemathesis.deserializer(PACKED)
def unpack(ctx: Any, response: Any) -> Any:
    return msgpack.unpackb(response.content)


@schemathesis.hook
def before_call(context: Any, case: Any, kwargs: dict[str, Any]) -> None:
    if case.path == "/worker/claim" and isinstance(case.body, dict):
        wait = case.body.get("wait_seconds")
        if isinstance(wait, int | float) and WAIT_SECONDS < wait <= 60:
            case.body["wait_seconds"] = WAIT_SECONDS
    if str((case.query or {}).get("wait", "")).isdecimal() and is_positive(case):
        case.query["wait"] = 0
    if case.path.endswith("/logs") and (case.query or {}).get("follow") == "1":
        case.query["follow"] = "0"
    if case.method == "POST" and case.path in ("/jobs", "/schedules") and is_positive(case):
        _make_possible(case.body)
    if case.method == "POST" and case.path == "/definition" and is_positive(case):
        case.query = {"dry_run": "1"}
    if is_positive(case) and KEY.fullmatch(str((case.headers or {}).get("Idempotency-Key", ""))):
        case.headers["Idempotency-Key"] += f"-{next(_keys)}"


def _make_possible(body: Any) -> None:
    """In half of the jobs, remove the fields that are validated beyond the schema."""
    for job in (
        (*body.get("jobs", ()), *([body["job"]] if "job" in body else ()), body) if isinstance(body, dict) else ()
    ):
        if len(job) % 2 and isinstance(job, dict) and "jobs" not in job and "job" not in job:
            for name in (
                "params", "depends_on", "array", "not_before", "no_retry_exit_codes", "requires", "cwd", "inputs",
            ):  # fmt: skip
                job.pop(name, None)
            job.update(kind="command", command=["true"])


def is_positive(case: Any) -> bool:
    return case.meta is not None and case.meta.generation.mode.is_positive


@schemathesis.check
def refused_for_a_declared_reason(ctx: Any, response: Any, case: Any) -> None:
    """A request that matches its schema gets 422 only for a field listed in ``x-checked-beyond``."""
    if response.status_code == 422 and is_positive(case):
        named = json.loads(response.content)["field"]
        bare = re.sub(r"^(jobs|items)\[\d+\]\.?|\[\d+\]", "", named) or "(body)"
        declared = case.operation.definition.raw.get("x-checked-beyond", {})
        if bare.partition(".")[0] not in declared:
            raise AssertionError(
                f"{named!r} is refused: {response.content[:500]!r}; beyond the schema: {list(declared)}"
            )
