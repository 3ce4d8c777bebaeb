"""What the leader needs from the store of secrets (`p2p.access.secrets`), and which worker may have the values."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from coordination.errors import InvalidInput, Refused
from coordination.jobs.records import JobRecord
from coordination.jobs.sealing import named_secrets
from coordination.jobs.states import IN_PROGRESS

Wanted = Mapping[tuple[str | None, str], str]  # (a job's user, the name of a secret) -> a field that names it


@dataclass(frozen=True, slots=True)
class SecretValues:
    """The secrets of one attempt, by variable. `version` reveals nothing, and differs for other secrets or values."""

    values: Mapping[str, str] = field(repr=False)
    version: str = ""
    credentials: Mapping[str, str] = field(default_factory=dict, repr=False)  # by their sealed values


class SecretStore(Protocol):
    async def check(self, wanted: Wanted) -> None: ...
    async def for_attempt(
        self, user: str | None, names: Mapping[str, str], node: str | None = None
    ) -> SecretValues: ...
    async def maintain(self) -> None: ...


class NoSecrets:
    """The store of a dispatcher that is not part of a node."""

    async def check(self, wanted: Wanted) -> None:
        for (_, name), where in wanted.items():
            raise InvalidInput(where, f"there is no secret {name}")

    async def for_attempt(self, user: str | None, names: Mapping[str, str], node: str | None = None) -> SecretValues:
        raise Refused(404, "there are no secrets")

    async def maintain(self) -> None:
        pass


async def for_worker(store: SecretStore, job: JobRecord | None, attempt: int, worker: str) -> SecretValues:
    """The values for the job with this record. Raises Refused: 409 unless that worker holds that attempt and may have
    the secrets, and 404 if one is missing or unreadable."""
    if job is None or job["attempt"] != attempt or job["state"] not in IN_PROGRESS:
        raise Refused(409, "the attempt is over")
    if worker not in {job["worker"], *(member["worker"] for member in job.get("members") or ())}:
        raise Refused(409, f"the attempt does not run on {worker[:80]}")
    return await store.for_attempt(job["user"], named_secrets(job["secrets"]), worker)
