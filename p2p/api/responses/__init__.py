"""The types of the API's responses, one module per topic.

They only feed the OpenAPI description, and a running node does not validate against them.
`tests/cluster/api/test_responses.py` checks every type against the responses of a real node. A field needs no
description if its name, which ends with the unit, explains it.
"""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.responses import says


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
