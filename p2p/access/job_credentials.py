"""The credentials that jobs get in ``P2P_TOKEN``, with which they act as their submitters.

A credential names an attempt and its submitter, and is signed (HMAC-SHA256) with a key that only this node has. It is
valid on this node while the attempt runs here, and only for the accounts that the attempt runs as. Nothing but the key
is stored, so issuing a credential needs no write, and a credential survives a restart of the node and a rotation of the
cluster token.
"""

from __future__ import annotations

import base64
import hmac
import json
import logging
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config.access import JOB_TOKEN_PREFIX
from config.atomic_files import write_private
from coordination.errors import Refused

log = logging.getLogger(__name__)

VARIABLE = "P2P_TOKEN"
KEY_FILE, KEY_BYTES = "job-credentials.key", 32


class CredentialClaim(NamedTuple):
    """What a credential states. The fencing token tells apart two jobs that had the same id."""

    job: str
    attempt: int
    fence: int
    user: str | None
    is_barred: bool = False  # its code may not be its user's, and could submit or enter an unconfined job


class JobCredentials:
    """`running` returns the claim of an attempt that runs on this node, or None. It raises Refused (503) while
    the node does not know its attempts yet. `runs_as` returns whether a uid is one of a running attempt's."""

    def __init__(
        self,
        key: bytes,
        running: Callable[[str, int], CredentialClaim | None],
        runs_as: Callable[[CredentialClaim, int], Awaitable[bool]],
    ) -> None:
        self._key, self._running, self.runs_as = key, running, runs_as

    def issue(self, claim: CredentialClaim) -> str:
        return self._signed(_encoded(json.dumps(claim, separators=(",", ":")).encode()))

    def verify(self, credential: str) -> CredentialClaim | None:
        """The claim of a valid credential, or None. Raises Refused (403) for one that is barred."""
        if not credential.isascii() or not hmac.compare_digest(credential, self._signed(_body(credential))):
            return None
        claim = claim_in(credential)
        if claim.is_barred:
            raise Refused(403, f"this attempt is confined and cannot use the cluster; see p2pctl why {claim.job}")
        return claim if self._running(claim.job, claim.attempt) == claim else None

    def _signed(self, body: str) -> str:
        return f"{JOB_TOKEN_PREFIX}{body}.{_encoded(hmac.digest(self._key, body.encode(), 'sha256'))}"


def claim_in(credential: str) -> CredentialClaim:
    """What a credential states, after its signature has been checked."""
    return CredentialClaim(*json.loads(base64.urlsafe_b64decode(_body(credential) + "==")))


def _body(credential: str) -> str:
    return credential.removeprefix(JOB_TOKEN_PREFIX).partition(".")[0]


def _encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def load_key(data_dir: Path) -> bytes:
    """Reads this node's key, or creates it. A node with a full disk must still start. Blocks."""
    path = data_dir / KEY_FILE
    with suppress(FileNotFoundError):
        if len(key := path.read_bytes()) == KEY_BYTES:
            return key
        log.warning("%s is corrupt and is replaced; the credentials of running jobs are invalid", path)
    key = secrets.token_bytes(KEY_BYTES)
    try:
        write_private(path, key)
    except OSError as error:
        log.warning("cannot write %s (%s); the credentials of jobs will not survive a restart", path, error.strerror)
    return key
