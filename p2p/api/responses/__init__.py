"""The types of the API's responses, one module per topic.

They only feed the OpenAPI description, and a running node does not validate against them.
`tests/cluster/api/test_responses.py` checks every type against the responses of a real node. A field needs no
description if its name, which ends with the unit, explains it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, NotRequired, TypeVar, get_type_hints

from typing_extensions import TypedDict

from coordination.jobs.fields import stored_type
from coordination.responses import says

Shape = TypeVar("Shape")


def with_job_fields(keys: Iterable[str], *, defaults: Mapping[str, Any]) -> Callable[[Shape], Shape]:
    """Adds these fields of a job's spec to a response type, unless the type describes them itself.
    A field is always present if it is in `defaults`, and otherwise only if the job sets it."""

    def type_of(key: str) -> Any:
        if key not in defaults:
            return NotRequired[stored_type(key)]
        return stored_type(key) | None if defaults[key] is None else stored_type(key)

    def extend(shape: Any) -> Any:
        own = get_type_hints(shape, include_extras=True)
        items, at = list(own.items()), list(own).index("timeout_seconds") + 1
        items[at:at] = [(key, type_of(key)) for key in keys if key not in own]
        extended = TypedDict(shape.__name__, dict(items))  # type: ignore[misc]  # noqa: UP013
        extended.__doc__, extended.__module__ = shape.__doc__, shape.__module__
        return extended

    return extend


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
