"""The exceptions of `coordination`. Their messages are written for users."""

from __future__ import annotations


class CoordinationError(Exception):
    """Base of every error this package raises on purpose."""


class InvalidInput(CoordinationError):
    """The input was rejected, and nothing was changed. `field` names the invalid part: ``jobs[3].requires.gpus``."""

    def __init__(self, field: str, detail: str, *, status: int = 422) -> None:
        super().__init__(f"{field}: {detail}" if field else detail)
        self.field, self.detail, self.status = field, detail, status


class Refused(CoordinationError):
    """The command was rejected, and nothing was changed.

    `status` is the HTTP status: 403 not permitted, 404 not found, 409 not allowed in the current state, 422 not
    acceptable, 429 queue full, 503 no leader, 507 disk full.
    """

    def __init__(self, status: int, detail: str, *, field: str = "") -> None:
        super().__init__(detail)
        self.status, self.detail, self.field = status, detail, field


class NodeUnreachable(CoordinationError, ConnectionError):
    """No node responded. If the request was a write, it was not sent."""

    tls_faults: frozenset[str] = frozenset()  # the codes from `coordination.http.endpoint`, for any node that had one


class OutcomeUnknown(CoordinationError):
    """The command may or may not have been committed. If `idempotency_key` is set, sending the same command with that
    key is safe: it takes effect at most once."""

    idempotency_key: str | None = None


def not_shared(job: str, shared_port: int) -> Refused:
    return Refused(403, f"job {job} shares only its port {shared_port}", field="port")


def not_owner(what: str, owner: str | None, *, field: str) -> Refused:
    """The rejection of a member's request about another user's job, file or schedule."""
    if owner:
        return Refused(403, f"{what} belongs to {owner}; only its owner or an admin may do this", field=field)
    return Refused(403, f"{what} has no owner; only an admin may do this", field=field)


def in_words(error: BaseException) -> str:
    """Formats an error as ``Type: message``. For an exception group, uses the first error inside it."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"
