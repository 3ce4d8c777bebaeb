"""The response of ``/audit``."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.responses import AsOf, says


class AuditEntry(TypedDict):
    """One write."""

    at: Annotated[float, says("unix seconds, by the clock of `node`")]
    user: Annotated[str | None, says("with the cluster token, the name that the client reported")]
    via: Annotated[str, says("the credential: `token`, `job` or `cluster`")]
    address: Annotated[str, says("the client's IP address")]
    node: Annotated[str, says("the node that received the request")]
    action: Annotated[str, says("the request's method and path")]
    target: Annotated[str, says("the ids of new jobs, or the objects that the request named")]
    status: Annotated[int, says("the response's status; 504 means that the write may have been done")]


class AuditPage(TypedDict):
    """Audit records, newest first."""

    records: list[AuditEntry]
    cursor: Annotated[int | None, says("pass it as `cursor` for older records; null on the last page")]
    enabled: Annotated[bool, says("false on a cluster without a token, which records nothing")]
    as_of: AsOf
